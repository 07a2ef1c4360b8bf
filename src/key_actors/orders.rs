//! The [messages](Message) that callers and other nodes send to an instance's host.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::KeyActor;
use crate::{
    core::membership::{MemberState, View},
    key::{Key, NodeName},
    provider::Message,
};

/// A message to the node that has an instance, or should have it.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(super) enum Order<A: KeyActor> {
    /// A request for the instance.
    Ask(A::Request),
    /// The named node is starting an instance: stop the local one and return its state.
    GiveUp(NodeName),
    /// The previous host has stopped its instance and sends the state.
    TakeOver(Handoff),
}

/// The state that an instance passes to its successor.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Handoff {
    /// The fencing token.
    pub(super) fence: u64,
    /// The actor's own state, if any.
    pub(super) memory: Option<Value>,
}

/// The reply to an [`Order`].
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(super) enum Outcome<A: KeyActor> {
    /// To `Ask`: the instance's reply.
    Reply(A::Reply),
    /// To `Ask`: the instance belongs on another node.
    Elsewhere,
    /// To `GiveUp`: the state, if there was an instance.
    GaveUp(Option<Handoff>),
    /// To `TakeOver`.
    TakenOver,
}

impl<A: KeyActor> Message for Order<A> {
    type Reply = Outcome<A>;
    const NAME: &'static str = A::NAME;
    const VERSION: u16 = A::VERSION;
    const REPEATABLE: bool = A::REPEATABLE;
}

/// Returns the first serving node for `key`, or `None` if there is none or this node is still joining.
pub(super) fn host_of(view: &View, key: &Key) -> Option<NodeName> {
    let is_joining = view.member(view.me()).is_some_and(|me| me.state == MemberState::Joining);
    if is_joining { None } else { candidates(view, key).next().cloned() }
}

/// Lists the serving nodes in order of preference for `key`.
pub(super) fn candidates<'a>(view: &'a View, key: &Key) -> impl Iterator<Item = &'a NodeName> {
    let serves = |name: &&NodeName| view.member(name).is_some_and(|member| member.state == MemberState::Serving);
    view.ring().walk(key).filter(serves)
}
