//! The messages to an actor's host: requests from callers, and the calls of the handoff protocol.

use serde::{Deserialize, Serialize};

use super::payload::Payload;
use crate::{
    app::common::calls::Call,
    core::app::{
        Participant, Testimony,
        handoff::{Verdict, Vote},
        statistics::ActorLoad,
    },
    key::Key,
};

/// The start of the error for a call that a host refuses, because too many wait.
pub(crate) const TOO_MANY_CALLS: &str = "too many calls wait for this node's actors";

/// The start of the error for a call to a new actor, if its host has reached the limit of the type.
pub(super) const TOO_MANY_INSTANCES: &str = "this node runs too many actors of the type to start another";

/// The most keys in the reply to [`ListKeys`].
pub(crate) const KEYS_LISTED: usize = 1_000;

/// A request to an actor's host. Its message type has the name of the actor type.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Order<R = Payload> {
    /// A request for the instance.
    Call(Terms, R),
    /// Like `Call`, for a durable actor and with an idempotency key.
    Once(Terms, String, R),
    /// Like `Call`, for a durable actor, which refuses it if it would change anything.
    Read(Terms, R),
}

/// What a caller sends beside its request. Do not add a field: a host would mistake it for a field of the request that its type drops.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Terms {
    pub(crate) id: CallId,
    /// Only hosts of release 0.7.0 read it. See [`Terms::STRICT_VERSION`].
    pub(crate) version: u16,
    /// Whether the caller needs [`Outcome::Deferred`].
    pub(crate) confirms: bool,
}

impl Terms {
    /// A durable host of release 0.7.0 refuses a request with an unknown field only if the caller's version is above its own.
    pub(super) const STRICT_VERSION: u16 = u16::MAX;
}

/// Tells the attempts of all callers of one actor apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct CallId(pub(crate) u64);

/// Ends a call with [`Outcome::Withdrawn`] if it still waits for its actor.
#[derive(Serialize, Deserialize)]
pub(crate) struct Withdraw(pub(crate) CallId);

impl Call for Withdraw {
    type Reply = ();
    const METHOD: &'static str = "withdraw";
}

/// Asks a host of either kind what one actor is doing.
#[derive(Serialize, Deserialize)]
pub(crate) struct Describe;

impl Call for Describe {
    type Reply = Description;
    const METHOD: &'static str = "describe";
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Description {
    pub(crate) is_durable: bool,
    pub(crate) is_in_memory: bool,
    pub(crate) load: ActorLoad,
}

/// Asks a host for the keys of its running actors, in order.
#[derive(Serialize, Deserialize)]
pub(crate) struct ListKeys {
    pub(crate) after: Option<String>,
}

impl Call for ListKeys {
    type Reply = Vec<Key>;
    const METHOD: &'static str = "keys";
}

/// The reply to an [`Order`].
#[derive(Serialize, Deserialize)]
pub(crate) enum Outcome<R = Payload> {
    /// The instance's reply.
    Reply(R),
    /// The instance is not here, and the request can be sent again.
    Elsewhere,
    /// Only hosts of release 0.7.0 send it, when the request has left the queue. Another outcome follows.
    Delivered,
    /// The handler has returned without a reply, so the caller no longer waits for the mailbox. Another outcome follows.
    Deferred,
    /// The actor has not got the request, and never will.
    Withdrawn,
}

impl<R> Order<R> {
    pub(crate) fn map<T>(self, convert: fn(R) -> T) -> Order<T> {
        match self {
            Self::Call(terms, request) => Order::Call(terms, convert(request)),
            Self::Once(terms, key, request) => Order::Once(terms, key, convert(request)),
            Self::Read(terms, request) => Order::Read(terms, convert(request)),
        }
    }

    pub(crate) fn request(&self) -> &R {
        let (Self::Call(_, request) | Self::Once(_, _, request) | Self::Read(_, request)) = self;
        request
    }

    pub(crate) fn with_borrowed_request(&self) -> Order<&R> {
        match self {
            Self::Call(terms, request) => Order::Call(*terms, request),
            Self::Once(terms, key, request) => Order::Once(*terms, key.clone(), request),
            Self::Read(terms, request) => Order::Read(*terms, request),
        }
    }
}

impl<R> Outcome<R> {
    pub(crate) fn map<T>(self, convert: fn(R) -> T) -> Outcome<T> {
        match self {
            Self::Reply(reply) => Outcome::Reply(convert(reply)),
            Self::Elsewhere => Outcome::Elsewhere,
            Self::Delivered => Outcome::Delivered,
            Self::Deferred => Outcome::Deferred,
            Self::Withdrawn => Outcome::Withdrawn,
        }
    }
}

/// Asks for permission to start an instance.
#[derive(Serialize, Deserialize)]
pub(crate) struct Claim {
    /// The digest of the claimant's group. If it differs, the claimant may not be asking the node that has the state.
    pub(crate) group: u64,
    pub(crate) version: u16,
    /// The claimant, and the number of this claim. A durable host sends none, and neither does one that is left out of the group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) from: Option<(Participant, u64)>,
}

impl Call for Claim {
    type Reply = Vote;
    const METHOD: &'static str = "claim";
}

/// Asks the host to claim parked state.
#[derive(Serialize, Deserialize)]
pub(crate) struct Offer {
    pub(crate) fence: u64,
}

impl Call for Offer {
    type Reply = Verdict;
    const METHOD: &'static str = "offer";
}

/// Confirms that the sender has taken over parked state.
#[derive(Serialize, Deserialize)]
pub(crate) struct Release {
    pub(crate) fence: u64,
}

impl Call for Release {
    type Reply = ();
    const METHOD: &'static str = "release";
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{app::common::calls::encode, core::app::handoff::Handoff};

    #[test]
    fn requests_and_replies_are_pinned() {
        let outcomes = [Outcome::Reply(7), Outcome::Elsewhere, Outcome::Delivered, Outcome::Deferred];
        assert_eq!(serde_json::to_string(&outcomes).unwrap(), r#"[{"Reply":7},"Elsewhere","Delivered","Deferred"]"#);
        let call = Order::Call(Terms { id: CallId(1), version: 2, confirms: true }, 7);
        assert_eq!(serde_json::to_string(&call).unwrap(), r#"{"Call":[{"id":1,"version":2,"confirms":true},7]}"#);
        assert_eq!(serde_json::to_string(&Outcome::<u8>::Withdrawn).unwrap(), r#""Withdrawn""#);
        let once = Order::Once(Terms { id: CallId(1), version: 2, confirms: true }, "k".to_owned(), 7);
        assert_eq!(serde_json::to_string(&once).unwrap(), r#"{"Once":[{"id":1,"version":2,"confirms":true},"k",7]}"#);
        let read = Order::Read(Terms { id: CallId(1), version: 2, confirms: true }, 7);
        assert_eq!(serde_json::to_string(&read).unwrap(), r#"{"Read":[{"id":1,"version":2,"confirms":true},7]}"#);
        assert_eq!(encode(&Withdraw(CallId(7))), &b"\x07"[..]);
    }

    #[test]
    fn the_wire_form_is_pinned() {
        assert_eq!(encode(&Claim { group: 7, version: 1, from: None }), &b"\xa2egroup\x07gversion\x01"[..]);
        assert_eq!(encode(&(Offer { fence: 7 }, Release { fence: 7 })), &b"\x82\xa1efence\x07\xa1efence\x07"[..]);
        let parked = Vote::Parked(Handoff { fence: 7, version: 1, is_blank: false, memory: Some("x".into()) });
        assert_eq!(encode(&parked), &b"\xa1fParked\xa3efence\x07gversion\x01fmemoryAx"[..]);
        assert_eq!(encode(&[Vote::Vacant, Vote::Busy, Vote::OtherVersion]), &b"\x83fVacantdBusylOtherVersion"[..]);
        assert_eq!(encode(&[Verdict::Keep, Verdict::Taken, Verdict::Superseded]), &b"\x83dKeepeTakenjSuperseded"[..]);
    }
}

/// Passes on a silence that a stopping node has witnessed, or only asks whether the receiver lives. The reply says whether it stays.
#[derive(Serialize, Deserialize)]
pub(crate) struct Inherit(pub(crate) Option<Testimony>);

impl Call for Inherit {
    type Reply = bool;
    const METHOD: &'static str = "inherit";
}
