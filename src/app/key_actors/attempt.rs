//! Sends a request to an actor's host once.

use std::{convert::Infallible, sync::Arc};

use bytes::Bytes;
use futures::{FutureExt, StreamExt, future::BoxFuture};
use http::HeaderValue;
use tokio::sync::Notify;

use super::{
    messages::{CallId, Outcome, TOO_MANY_CALLS, TOO_MANY_INSTANCES, Withdraw},
    protocol::Protocol,
};
use crate::{
    app::common::{
        Retry,
        calls::{self, Address, WhenFull},
    },
    client::{Client, MessageError, UNREADABLE},
    core::app::Group,
    key::{Key, NodeName},
    net::{
        CallError,
        wire::{Rejection, multiplex::ServiceCall},
    },
    request::{Undelivered, direct_call},
    route_error::AttemptError,
};

/// The client that requests to actors count as if each takes a stream, so that they cannot take all streams to a peer.
const ACTORS: HeaderValue = HeaderValue::from_static("actors");

/// A call without a reply.
pub(crate) struct Unanswered {
    pub(crate) error: MessageError,
    /// Whether the actor may have got the request, or may still get it.
    pub(crate) may_have_acted: bool,
}

impl Unanswered {
    pub(super) fn into_error(self) -> MessageError {
        self.error.with_outcome(self.may_have_acted)
    }
}

/// The host's outcome or error, or why it has sent none.
pub(super) type Sent = Result<Result<Outcome, Unanswered>, Undelivered>;

/// One attempt.
pub(super) struct Delivery<'a> {
    pub(super) protocol: &'static Protocol,
    pub(super) client: &'a Client,
    pub(super) group: &'a Group,
    pub(super) node: &'a NodeName,
    pub(super) key: &'a Key,
    pub(super) is_repeatable: bool,
    /// Notified when the handler has returned without a reply.
    pub(super) deferred: Notify,
}

impl Delivery<'_> {
    pub(super) async fn send(&self, order: Bytes) -> Sent {
        let shared = self.client.shared();
        let call = ServiceCall { path: self.protocol.orders.path(), key: self.key.clone(), body: order.clone() };
        let Some(mut replies) = direct_call::start(shared, self.node, call).await else {
            return self.send_as_message(order).boxed().await;
        };
        loop {
            let reply = tokio::select! {
                biased;
                reply = replies.next() => reply,
                _ = shared.lookup.view.wait_for(|view| !view.is_alive(self.node)), if self.is_repeatable => None,
            };
            let node = self.node.clone();
            let line = match reply {
                Some(Ok(line)) => line,
                Some(Err(CallError::Refused(rejection))) => return refused(self.protocol, node, rejection),
                Some(Err(_)) | None => return Err(broken()),
            };
            match self.protocol.orders.reply(&line) {
                Ok(Ok(Outcome::Delivered)) => {}
                Ok(Ok(Outcome::Deferred)) => self.deferred.notify_one(),
                Ok(outcome) => return Ok(outcome.map_err(|reason| of_host(MessageError::Handler { node, reason }))),
                Err(reason) => return Ok(Err(of_host(MessageError::Reply { node, reason }))),
            }
        }
    }

    /// Keeps asking the host to withdraw the call `id`, which may not have arrived yet. The call's own outcome shows the result.
    pub(super) fn withdraw(&self, id: CallId) -> BoxFuture<'_, Infallible> {
        Box::pin(async move {
            let shared = self.client.shared();
            let service = self.protocol.service_id();
            let to = Address { node: self.node, service: &service.name, version: service.version };
            let limit = shared.context.config.profile.idle_timeout;
            let mut retry = Retry::default();
            loop {
                let _ = calls::send(shared, to, self.key, &Withdraw(id), limit, WhenFull::Wait).await;
                retry.pause_long(shared).await;
            }
        })
    }

    async fn send_as_message(&self, order: Bytes) -> Sent {
        if group(self.protocol, self.client).hosts(self.key).next() != Some(self.node) {
            return Ok(Ok(Outcome::Elsewhere));
        }
        let mut outcomes =
            self.client.stream_at(&self.protocol.orders, self.node, self.key, order, Some(ACTORS)).await?;
        while let Some(outcome) = outcomes.next().await {
            match outcome {
                Ok(Outcome::Delivered) => {}
                Ok(Outcome::Deferred) => self.deferred.notify_one(),
                Err(MessageError::Reply { .. }) if !self.is_connected() => break,
                outcome => return Ok(outcome.map_err(of_host)),
            }
        }
        Err(broken())
    }

    /// Returns whether the same incarnation of the host can still be reached.
    fn is_connected(&self) -> bool {
        group(self.protocol, self.client).on(self.node) == self.group.on(self.node)
            && self.client.shared().peers.is_connected(self.node)
    }
}

/// Returns the current group of an actor type, which this node need not host.
pub(crate) fn group(protocol: &Protocol, client: &Client) -> Arc<Group> {
    let id = (protocol.name(), protocol.version());
    let view = client.view();
    let mut groups = client.shared().context.services.actor_groups.lock().expect("no panic under this lock");
    if let Some(group) = groups.get(&id).filter(|group| Arc::ptr_eq(&group.view, &view)) {
        return group.clone();
    }
    let group = Arc::new(Group::new(view, &protocol.service_id()));
    groups.insert(id, group.clone());
    group
}

fn of_host(error: MessageError) -> Unanswered {
    let refusals = [TOO_MANY_CALLS, TOO_MANY_INSTANCES, UNREADABLE];
    let is_refusal = matches!(&error, MessageError::Handler { reason, .. } if refusals.iter().any(|start| reason.starts_with(start)));
    Unanswered { error, may_have_acted: !is_refusal }
}

fn refused(protocol: &Protocol, node: NodeName, rejection: Rejection) -> Sent {
    let error = match rejection {
        Rejection::Malformed(reason) => MessageError::Handler { node, reason: format!("{UNREADABLE}: {reason}") },
        Rejection::NotHeld => {
            MessageError::Unknown { node, message: protocol.orders.path(), known: "other types".to_owned() }
        }
        rejection => return Err(Undelivered { error: rejection.into(), may_have_acted: false }),
    };
    Ok(Err(Unanswered { error, may_have_acted: false }))
}

fn broken() -> Undelivered {
    Undelivered { error: AttemptError::Unreachable("the connection broke".to_owned()), may_have_acted: true }
}
