//! Requests to the updater pool.

use std::time::Duration;

use tokio::sync::{oneshot, watch};
use tracing::Span;

use crate::{
    core::updater::{Backlog, Bottleneck, Demand, LaneStatus, OriginAccess},
    key::{Key, NodeName},
    net::wire::Ensured,
    provider::UpdateReason,
    runtime::mailbox::{Gone, Mailbox},
};

pub(crate) enum Request {
    /// Fetch or copy the key unless it is held, and reply with the result.
    Ensure { key: Key, origin: OriginAccess, reason: UpdateReason, reply: Option<Waiter> },
    /// Refresh a held key, and reply with the result.
    Refresh { key: Key, from: Vec<NodeName>, reason: UpdateReason, reply: Option<Waiter> },
    /// Refresh a held key from its origin for a waiting client, regardless of any backoff.
    RefreshChanged { key: Key, reply: Waiter },
    /// A key or pattern was pinned.
    Pinned(Key),
    /// Delete a key whose claim is withdrawn.
    Remove { key: Key },
    /// Like `Remove`, without waiting for an updater. The caller limits the concurrency.
    Evict { key: Key },
    /// Reply when the origin's limits allow the download with this ticket, which bypasses the cache.
    Acquire { ticket: Key, reply: oneshot::Sender<()> },
    /// That download has ended, or no longer waits.
    Release { ticket: Key },
    /// The limits for origins have changed.
    LimitsChanged,
    /// The update of this key waits for another key, and needs no slot until then.
    Lend { key: Key },
    /// That wait has ended. `reply` is dropped when the update may continue.
    Reclaim { key: Key, reply: oneshot::Sender<()> },
    /// The running update of this repository lacks space. The callers that can read from the origin stop waiting for it.
    LacksSpace { key: Key },
    /// Asks how long the updates ahead of this key have been idle, if it is queued.
    IdleAhead { key: Key, reply: oneshot::Sender<Option<Duration>> },
    /// Asks for the queued and the running work.
    Queues(oneshot::Sender<Queues>),
}

/// The load of the updater.
#[derive(Debug, Default)]
pub(crate) struct Queues {
    /// Queued and running updates.
    pub(crate) backlog: [Backlog; 2],
    pub(crate) lanes: Vec<LaneStatus>,
    pub(crate) bottlenecks: Vec<Bottleneck>,
}

/// Who waits for a key, and whether it can read a running update.
#[derive(Debug, Clone, Default)]
pub(crate) struct Interest {
    pub(crate) demand: Demand,
    /// Receives the node whose update of the key has become readable.
    pub(crate) readable: Option<watch::Sender<Option<NodeName>>>,
}

impl Interest {
    pub(crate) const BACKGROUND: Self = Self { demand: Demand::BACKGROUND, readable: None };

    /// Returns the interest of a caller that would rather fail than wait for an eviction.
    pub(crate) fn bypassing() -> Self {
        Self { demand: Demand { can_bypass: true, ..Demand::default() }, readable: None }
    }

    pub(crate) fn notify_readable(&self, node: &NodeName) {
        if let Some(readable) = &self.readable {
            readable.send_replace(Some(node.clone()));
        }
    }
}

/// A caller that waits for an update.
#[derive(Debug)]
pub(crate) struct Waiter {
    pub(crate) reply: oneshot::Sender<Ensured>,
    /// The span of the caller, for traces.
    pub(crate) cause: Span,
    pub(crate) interest: Interest,
}

impl Waiter {
    fn new(reply: oneshot::Sender<Ensured>) -> Self {
        Self { reply, cause: Span::current(), interest: Interest::default() }
    }
}

/// Counts against an origin's concurrency limit until it is dropped.
pub(crate) struct OriginPermit {
    updater: Mailbox<Request>,
    ticket: Key,
}

impl Drop for OriginPermit {
    fn drop(&mut self) {
        let _ = self.updater.send(Request::Release { ticket: self.ticket.clone() });
    }
}

impl Mailbox<Request> {
    /// Fetches or copies `key` unless it is held. If the caller gives up, the fetch continues for a while.
    pub(crate) async fn ensure(&self, key: Key, origin: OriginAccess, reason: UpdateReason) -> Result<Ensured, Gone> {
        self.ask(|reply| Request::Ensure { key, origin, reason, reply: Some(Waiter::new(reply)) }).await
    }

    /// Like [`ensure`](Self::ensure), for a request.
    pub(crate) async fn ensure_for(&self, key: Key, origin: OriginAccess, interest: Interest) -> Result<Ensured, Gone> {
        let waiter = |reply| Some(Waiter { interest, ..Waiter::new(reply) });
        self.ask(|reply| Request::Ensure { key, origin, reason: UpdateReason::Request, reply: waiter(reply) }).await
    }

    /// Like [`ensure`](Self::ensure), and returns at once. The caller counts as waiting until it drops the receiver.
    pub(crate) fn join(&self, key: Key, interest: Interest) -> oneshot::Receiver<Ensured> {
        let (reply, waiter) = oneshot::channel();
        let reply = Some(Waiter { interest, ..Waiter::new(reply) });
        let _ = self.send(Request::Ensure { key, origin: OriginAccess::Cached, reason: UpdateReason::Request, reply });
        waiter
    }

    /// Like [`ensure`](Self::ensure), without waiting.
    pub(crate) fn note_ensure(&self, key: Key, origin: OriginAccess, reason: UpdateReason) {
        let _ = self.send(Request::Ensure { key, origin, reason, reply: None });
    }

    /// Queues a download that bypasses the cache with the updates of its origin. Cancel safe.
    pub(crate) async fn acquire(&self, ticket: Key) -> Result<OriginPermit, Gone> {
        let permit = OriginPermit { updater: self.clone(), ticket: ticket.clone() };
        self.ask(|reply| Request::Acquire { ticket, reply }).await?;
        Ok(permit)
    }

    /// Reports that the limits for origins have changed.
    pub(crate) fn limits_changed(&self) {
        let _ = self.send(Request::LimitsChanged);
    }

    /// Brings a held key up to date, from the first of these nodes that has it, or from the origin
    /// if there are none.
    pub(crate) async fn refresh(&self, key: Key, from: Vec<NodeName>) -> Result<Ensured, Gone> {
        self.ask(|reply| Request::Refresh { key, from, reason: UpdateReason::Refresh, reply: Some(Waiter::new(reply)) })
            .await
    }

    /// Refreshes a held key from its origin for a waiting client, unless a backoff applies.
    pub(crate) async fn renew(&self, key: Key) -> Result<Ensured, Gone> {
        self.ask(|reply| Request::Refresh {
            key,
            from: Vec::new(),
            reason: UpdateReason::Request,
            reply: Some(Waiter::new(reply)),
        })
        .await
    }

    /// Like [`refresh`](Self::refresh), without waiting.
    pub(crate) fn note_refresh(&self, key: Key, from: Vec<NodeName>) {
        let _ = self.send(Request::Refresh { key, from, reason: UpdateReason::Refresh, reply: None });
    }

    /// Like [`refresh`](Self::refresh), and returns at once. The caller counts as waiting until it drops the receiver.
    #[cfg(feature = "etcd-coordination")]
    pub(crate) fn join_refresh(&self, key: Key, from: Vec<NodeName>) -> oneshot::Receiver<Ensured> {
        let (reply, waiter) = oneshot::channel();
        let _ =
            self.send(Request::Refresh { key, from, reason: UpdateReason::Refresh, reply: Some(Waiter::new(reply)) });
        waiter
    }

    /// Deletes a key whose claim is withdrawn.
    pub(crate) fn remove(&self, key: Key) {
        let _ = self.send(Request::Remove { key });
    }

    /// Like [`remove`](Self::remove), without waiting for an updater.
    pub(crate) fn evict(&self, key: Key) {
        let _ = self.send(Request::Evict { key });
    }

    /// Refreshes a held key after a validation has found it changed. Earlier failures do not delay it.
    pub(crate) async fn refresh_changed(&self, key: Key) -> Result<Ensured, Gone> {
        self.ask(|reply| Request::RefreshChanged { key, reply: Waiter::new(reply) }).await
    }

    /// Reports a new pin of a key or pattern, which ends the backoff of the matching keys.
    pub(crate) fn pinned(&self, pin: Key) {
        let _ = self.send(Request::Pinned(pin));
    }

    /// Reports that the running update of a repository lacks space.
    pub(crate) fn lacks_space(&self, key: Key) {
        let _ = self.send(Request::LacksSpace { key });
    }

    /// Returns how long the updates ahead of `key` have been idle, if it is queued.
    pub(crate) async fn idle_ahead(&self, key: Key) -> Result<Option<Duration>, Gone> {
        self.ask(|reply| Request::IdleAhead { key, reply }).await
    }

    /// Returns the queued and the running work.
    pub(crate) async fn queues(&self) -> Result<Queues, Gone> {
        self.ask(Request::Queues).await
    }
}
