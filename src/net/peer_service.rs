//! The interface through which the network calls the rest of the node.

use std::net::SocketAddr;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use http::{Request, Response};

use super::{
    peer::Peer,
    wire::{
        Call, Delta, Hello, HelloRefusal, MemberNews, Position, Rejection, Reply, RequestHead, multiplex::ReceivedCall,
    },
};
use crate::{
    key::NodeName,
    provider::{Accepted, Body, ReturnAddress},
    util::fair_semaphore::Permit,
};

/// What a connection keeps of a call to an actor or a cache, until it has sent the reply.
#[derive(Default)]
pub(crate) struct StartedCall {
    pub(crate) accepted: Accepted,
    pub(crate) _permit: Option<Permit<NodeName>>,
}

impl StartedCall {
    pub(super) fn cancel(self) {
        if let Some(cancel) = self.accepted.cancel {
            cancel();
        }
    }
}

/// Handles the calls and requests of peers.
#[async_trait]
pub(crate) trait PeerService: Send + Sync + 'static {
    /// Whether a peer that proved its name is accepted. `connected` is the address of another start
    /// with that name that has an open connection, if that is a different address.
    fn admit(&self, hello: &Hello, connected: Option<SocketAddr>) -> Result<(), HelloRefusal>;

    /// A gossip message came in. Must not block.
    fn gossip(&self, from: SocketAddr, message: Bytes);

    /// Handles a call. The future is dropped when the caller cancels.
    async fn call(&self, from: &Peer, call: Call) -> Reply;

    /// This node's own ledger from `position` on, live.
    fn feed(&self, from: &NodeName, position: Position) -> BoxStream<'static, Delta>;

    /// The members, live, for an observer; `None` if there are too many observers.
    fn watch(&self, from: &NodeName) -> Option<BoxStream<'static, MemberNews>>;

    /// Hands a call to an actor or a cache, which replies to `address`. Must not block.
    fn service(
        &self,
        from: &NodeName,
        call: ReceivedCall<'_>,
        address: ReturnAddress,
    ) -> Result<StartedCall, Rejection>;

    /// Handles a request for data. The future is dropped when the peer cancels.
    async fn exchange(
        &self,
        from: &NodeName,
        head: RequestHead,
        request: Request<Body>,
    ) -> Result<Response<Body>, Rejection>;
}
