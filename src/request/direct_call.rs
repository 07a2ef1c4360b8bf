//! Sends calls to actors and caches over a direct connection. Without one, they travel as
//! [messages](super::deliver_to), which can be relayed.

use bytes::Bytes;

use crate::{
    key::{Key, NodeName},
    net::{
        CallError,
        wire::{
            Rejection,
            multiplex::{ReceivedCall, ServiceCall},
        },
    },
    provider::{Accepted, Replies, ReturnAddress, Unhandled},
    runtime::Shared,
};

/// A call that has not been sent.
#[derive(Clone, Copy)]
pub(crate) struct DirectCall<'a> {
    pub(crate) path: &'a str,
    pub(crate) key: &'a Key,
    pub(crate) body: &'a Bytes,
}

impl DirectCall<'_> {
    /// Starts the call at `node`. Returns `None` if no connection can be made.
    pub(crate) async fn start(self, shared: &Shared, node: &NodeName) -> Option<Replies<CallError>> {
        if let Some(replies) = self.start_if_connected(shared, node) {
            return Some(replies);
        }
        Some(Box::pin(shared.peers.peer_unless_cut(node)).await.ok()?.call_service(self.to_wire()))
    }

    /// Starts the call at `node`, if that needs no wait.
    pub(crate) fn start_if_connected(self, shared: &Shared, node: &NodeName) -> Option<Replies<CallError>> {
        if *node != shared.context.name {
            return Some(shared.peers.for_calls(node)?.call_service(self.to_wire()));
        }
        let call = ReceivedCall { path: self.path, key: self.key.clone(), body: self.body };
        let started = Replies::of_local(|address| start_here(shared, call, address));
        Some(started.unwrap_or_else(|rejection| Replies::failed(CallError::Refused(rejection))))
    }

    fn to_wire(self) -> ServiceCall {
        ServiceCall { path: self.path.to_owned(), key: self.key.clone(), body: self.body.clone() }
    }
}

/// Hands a call to a service of this node.
///
/// # Errors
/// [`Rejection::NotHeld`] means that the node lacks the service.
pub(crate) fn start_here(
    shared: &Shared,
    call: ReceivedCall<'_>,
    address: ReturnAddress,
) -> Result<Accepted, Rejection> {
    let started = shared.context.handlers.start_service(call.path, call.key, call.body, address);
    started.map_err(|unhandled| match unhandled {
        Unhandled::Unknown => Rejection::NotHeld,
        Unhandled::Unreadable(reason) => Rejection::Malformed(reason),
        Unhandled::Panicked => Rejection::Malformed("its serde implementation panicked".to_owned()),
    })
}

impl<'a> From<&'a ServiceCall> for DirectCall<'a> {
    fn from(ServiceCall { path, key, body }: &'a ServiceCall) -> Self {
        Self { path, key, body }
    }
}
