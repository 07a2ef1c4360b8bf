//! Sends a request to an actor's host once.

use std::{convert::Infallible, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{FutureExt, StreamExt, future::BoxFuture};
use http::HeaderValue;
use tokio::{sync::Notify, time::sleep};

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
    net::{CallError, wire::Rejection},
    provider::Replies,
    request::{Undelivered, direct_call::DirectCall},
    route_error::AttemptError,
    runtime::context::CalledType,
};

/// For this long, an attempt only waits for its reply. It does not yet watch for the death of a node or for a deadlock.
const QUICK_REPLY: Duration = Duration::from_millis(50);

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
    pub(super) called: Arc<CalledType>,
    pub(super) node: NodeName,
    pub(super) key: &'a Key,
    pub(super) id: CallId,
    pub(super) order: Bytes,
    pub(super) is_repeatable: bool,
    /// Notified when the handler has returned without a reply.
    pub(super) deferred: Notify,
}

impl Delivery<'_> {
    /// Sends the request, if that is possible without waiting.
    pub(super) fn start(&self) -> Option<Replies<CallError>> {
        self.call().start_if_connected(self.client.shared(), &self.node)
    }

    /// Returns the outcome of a [started](Self::start) attempt, if it arrives soon.
    pub(super) async fn quick_outcome(&self, replies: &mut Replies<CallError>) -> Option<Sent> {
        let is_local = self.node == self.client.shared().context.name;
        let expired = async {
            if is_local {
                // The actor usually runs next, and then no timer is needed.
                tokio::task::yield_now().await;
            }
            sleep(QUICK_REPLY).await;
        };
        tokio::select! {
            biased;
            sent = self.outcome(replies) => Some(sent),
            () = expired => None,
        }
    }

    /// Returns the outcome of the attempt. It first sends the request, unless the attempt has been [`started`](Self::start).
    pub(super) async fn finish(&self, mut started: Option<Replies<CallError>>) -> Sent {
        let shared = self.client.shared();
        if started.is_none() {
            started = self.call().start(shared, &self.node).await;
        }
        let Some(mut replies) = started else { return self.send_as_message().boxed().await };
        tokio::select! {
            biased;
            sent = self.outcome(&mut replies) => sent,
            _ = shared.lookup.view.wait_for(|view| !view.is_alive(&self.node)), if self.is_repeatable => Err(broken()),
        }
    }

    fn call(&self) -> DirectCall<'_> {
        DirectCall { path: &self.called.path, key: self.key, body: &self.order }
    }

    /// Cancel safe.
    async fn outcome(&self, replies: &mut Replies<CallError>) -> Sent {
        let node = || self.node.clone();
        loop {
            let line = match replies.next().await {
                Some(Ok(line)) => line,
                Some(Err(CallError::Refused(rejection))) => return refused(self.protocol, node(), rejection),
                Some(Err(_)) | None => return Err(broken()),
            };
            match self.protocol.orders.reply(&line) {
                Ok(Ok(Outcome::Delivered)) => {}
                Ok(Ok(Outcome::Deferred)) => self.deferred.notify_one(),
                Ok(Ok(outcome)) => return Ok(Ok(outcome)),
                Ok(Err(reason)) => return Ok(Err(of_host(MessageError::Handler { node: node(), reason }))),
                Err(reason) => return Ok(Err(of_host(MessageError::Reply { node: node(), reason }))),
            }
        }
    }

    /// Keeps asking the host to withdraw the call, which may not have arrived yet. The call's own outcome shows the result.
    pub(super) fn withdraw(&self) -> BoxFuture<'_, Infallible> {
        Box::pin(async move {
            let shared = self.client.shared();
            let service = self.protocol.service_id();
            let to = Address { node: &self.node, service: &service.name, version: service.version };
            let limit = shared.context.config.profile.idle_timeout;
            let mut retry = Retry::default();
            loop {
                let _ = calls::send(shared, to, self.key, &Withdraw(self.id), limit, WhenFull::Wait).await;
                retry.pause_long(shared).await;
            }
        })
    }

    async fn send_as_message(&self) -> Sent {
        if group(self.protocol, self.client).hosts(self.key).next() != Some(&self.node) {
            return Ok(Ok(Outcome::Elsewhere));
        }
        let mut outcomes = self
            .client
            .stream_at(&self.protocol.orders, &self.node, self.key, self.order.clone(), Some(ACTORS))
            .await?;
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
        group(self.protocol, self.client).on(&self.node) == self.called.group.on(&self.node)
            && self.client.shared().peers.is_connected(&self.node)
    }
}

/// Returns the current group of an actor type, which this node need not host.
pub(crate) fn group(protocol: &Protocol, client: &Client) -> Arc<Group> {
    called_type(protocol, client).group.clone()
}

pub(super) fn called_type(protocol: &Protocol, client: &Client) -> Arc<CalledType> {
    let shared = client.shared();
    let id = (protocol.name(), protocol.version());
    let view = shared.lookup.view.load();
    let types = shared.context.services.called_types.pin();
    if let Some(called) = types.get(&id).filter(|called| Arc::ptr_eq(&called.group.view, &view)) {
        return called.clone();
    }
    let group = Arc::new(Group::new(view.clone(), &protocol.service_id()));
    let called = Arc::new(CalledType { group, path: protocol.orders.path() });
    types.insert(id, called.clone());
    called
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
