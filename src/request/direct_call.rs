//! The direct path of calls to actors and caches. Where there is none, they travel as [messages](super::deliver_to), which can be relayed.

use bytes::Bytes;
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};

use crate::{
    key::NodeName,
    net::{
        CallError,
        wire::{Rejection, multiplex::ServiceCall},
    },
    provider::Unhandled,
    runtime::Shared,
};

/// Starts a call at `node`. Returns `None` if there is no connection.
pub(crate) async fn start(
    shared: &Shared,
    node: &NodeName,
    call: ServiceCall,
) -> Option<BoxStream<'static, Result<Bytes, CallError>>> {
    if *node != shared.context.name {
        return Some(Box::pin(shared.peers.peer_unless_cut(node)).await.ok()?.call_service(call).boxed());
    }
    Some(match start_here(shared, call) {
        Ok(replies) => replies.map(Ok).boxed(),
        Err(rejection) => stream::iter([Err(CallError::Refused(rejection))]).boxed(),
    })
}

/// Starts a call at this node.
///
/// # Errors
/// [`Rejection::NotHeld`] means that the node lacks the service.
pub(crate) fn start_here(shared: &Shared, call: ServiceCall) -> Result<BoxStream<'static, Bytes>, Rejection> {
    let handlers = &shared.context.handlers;
    if !handlers.is_service(&call.path) {
        return Err(Rejection::NotHeld);
    }
    handlers.start(&call.path, call.key, &call.body).map_err(|unhandled| match unhandled {
        Unhandled::Unknown => Rejection::NotHeld,
        Unhandled::Unreadable(reason) => Rejection::Malformed(reason),
        Unhandled::Panicked => Rejection::Malformed("its serde implementation panicked".to_owned()),
    })
}
