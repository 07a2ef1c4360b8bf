//! Fetches a key that no node holds, once for the whole cluster.
//!
//! ```text
//!   X (asked)                     L (first live owner)                  origin
//!    |-- Ensure{key, hops 2} ------->|                                     |
//!    |                               |-- updater: one flight a key ------->|
//!    |   (all other callers wait     |<------------------------------------|
//!    |<-- Ready[L] ------------------|   claim Ready, then answer all
//! ```
//!
//! Nodes may disagree about the leader while a membership change spreads. A node that does not lead therefore forwards
//! the call, at most `hops` times: to a node that is already fetching, or else to its own leader. A full leader
//! forwards to the next one. If the leader dies, its callers notice in the member view and call the next one.

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;
use tracing::debug;

use super::{absence, failover::Failover, relay::relays};
use crate::{
    core::{
        registry::HolderState,
        updater::{NodeFault, OriginAccess},
    },
    key::{Key, NodeName},
    net::{
        CallError,
        wire::{
            Ensured, Rejection,
            calls::{self, FetchKind, FetchState},
        },
    },
    provider::SPARSE_READ,
    route_error::FailureKind,
    runtime::{Shared, free_space::members_with_space, ports::updater::Interest},
};

/// The hops of an `Ensure` call: to the leader, and from there to the node that *it* considers the leader.
pub(crate) const HOPS: u8 = 2;
/// The retry interval while no node can be asked.
pub(crate) const RETRY: Duration = Duration::from_millis(100);

/// A node that gives up after at least this long counts as having worked on the key.
const SEEN_TO_MIN: Duration = Duration::from_secs(5);
/// How long a request waits for an eviction while all nodes are full.
const ROOM_TIMEOUT: Duration = Duration::from_secs(10);
/// `Retry-After` for a key that no node has space for.
const NO_ROOM_RETRY_MS: u32 = 5_000;

/// The key to fetch, and the limits of the search.
#[derive(Debug, Clone)]
pub(crate) struct Wanted<'a> {
    pub(crate) key: &'a Key,
    /// The caller's deadline.
    pub(crate) deadline: Instant,
    /// How often the call may still be forwarded.
    pub(crate) hops: u8,
    /// Nodes that do not count as holders, until they have withdrawn their claim and made a new one.
    pub(crate) apart_from: &'a [NodeName],
    /// Whether the leader may use cached failures of the origin.
    pub(crate) origin: OriginAccess,
    pub(crate) interest: Interest,
}

impl<'a> Wanted<'a> {
    /// Describes the fetch for a client's request, with a timeout in milliseconds.
    pub(crate) fn for_request(key: &'a Key, timeout_ms: u32) -> Self {
        let deadline = Instant::now() + Duration::from_millis(timeout_ms.into());
        Self { key, deadline, hops: HOPS, apart_from: &[], origin: OriginAccess::Cached, interest: Interest::default() }
    }

    fn failover(&self, shared: &'a Shared) -> Failover<'a> {
        let kind = if self.origin == OriginAccess::Bypass { FetchKind::Refresh } else { FetchKind::Miss };
        Failover::new(shared, self.key, kind, self.deadline)
    }
}

/// Whether a key was already held or had to be fetched.
#[derive(Debug)]
pub(crate) enum Found {
    /// These nodes hold it.
    Held(Vec<NodeName>),
    /// The outcome of the fetch.
    Fetched(Ensured),
}

/// Waits until a node holds the key, or until the deadline. If no node works on it, the request timeout applies.
///
/// # Errors
/// The hop limit is reached.
pub(crate) async fn ensure(shared: &Arc<Shared>, wanted: &Wanted<'_>) -> Result<Ensured, Rejection> {
    Ok(match find_or_fetch(shared, wanted).await? {
        Found::Held(nodes) => Ensured::Ready(nodes),
        Found::Fetched(ensured) => ensured,
    })
}

/// As [`ensure`], and reports whether the key had to be fetched.
pub(crate) async fn find_or_fetch(shared: &Arc<Shared>, wanted: &Wanted<'_>) -> Result<Found, Rejection> {
    let fetched = |ensured| Ok(Found::Fetched(ensured));
    let Wanted { key, deadline, hops, .. } = *wanted;
    let apart_from = &mut wanted.apart_from.to_vec();
    let started = Instant::now();
    let can_bypass = wanted.interest.demand.can_bypass;
    // When a node was last known to work on it.
    let mut seen_to = started;
    loop {
        let ready = ready_holders(shared, key, apart_from);
        if !ready.is_empty() {
            return Ok(Found::Held(ready));
        }
        let asked_at = Instant::now();
        let mut declined = None;
        let answer = match whom_to_ask(shared, key) {
            None => {
                no_taker(shared).filter(|_| can_bypass && all_are_full(shared) || started.elapsed() >= ROOM_TIMEOUT)
            }
            Some(name) if name == shared.context.name => {
                match ensure_here(shared, wanted, apart_from).await {
                    None => continue,
                    // This node is full or draining. Another one leads as soon as gossip has spread that.
                    // If it has made space meanwhile, it fetches the key after the backoff.
                    Some(Ensured::Failed { reason, kind, .. }) if is_declined(shared, kind) => {
                        debug!(%key, %reason, "this node declined the fetch");
                        declined = Some(Ensured::Later { node: name, reason, retry_after_ms: NO_ROOM_RETRY_MS, kind });
                        seen_to = seen_to_until(seen_to, asked_at, Instant::now());
                        declined
                            .clone()
                            .filter(|_| can_bypass && matches!(kind, FailureKind::NoRoom | FailureKind::NodeFull))
                    }
                    Some(ensured) => return fetched(ensured),
                }
            }
            Some(_) if hops == 0 => return Err(elsewhere(shared)),
            Some(name) => {
                tokio::select! {
                    answer = ask_somehow(shared, wanted, &name, &mut seen_to) => answer,
                    // A claim may arrive before the reply.
                    () = until_ready(shared, key, apart_from), if wanted.origin != OriginAccess::Bypass => continue,
                }
            }
        };
        if let Some(answer) = answer {
            return fetched(answer);
        }
        // The leader is alive but unreachable. An owner fetches the key itself, and another node asks the next ones.
        if started.elapsed() > shared.context.config.profile.idle_timeout {
            if is_owner(shared, key) {
                let Some(ensured) = ensure_here(shared, wanted, apart_from).await else { continue };
                return fetched(ensured);
            }
            if whom_to_ask(shared, key).is_some_and(|name| !shared.peers.is_connected(&name)) {
                let failover = wanted.failover(shared);
                tokio::select! {
                    ensured = Box::pin(failover.fetch(NodeFault::Local)) => if let Some(ensured) = ensured {
                        return fetched(ensured);
                    },
                    () = until_ready(shared, key, apart_from), if wanted.origin != OriginAccess::Bypass => continue,
                }
            }
        }
        if Instant::now() + RETRY >= deadline.min(seen_to + shared.context.config.request_timeout) {
            let untaken = if whom_to_ask(shared, key).is_none() { no_taker(shared) } else { declined };
            return fetched(untaken.unwrap_or(Ensured::Pending));
        }
        tokio::time::sleep(RETRY).await;
    }
}

fn is_declined(shared: &Shared, kind: FailureKind) -> bool {
    kind == FailureKind::NodeFull || !shared.disk.accepts() || shared.lookup.view.load().is_draining()
}

/// Returns when a node last worked on a key, given that it was asked at `asked_at` and gave up at `now`. An immediate
/// refusal does not count, or repeated refusals would extend the wait forever.
fn seen_to_until(before: Instant, asked_at: Instant, now: Instant) -> Instant {
    if now.saturating_duration_since(asked_at) >= SEEN_TO_MIN { now } else { before }
}

/// Returns the holders that are not excluded. A node that withdraws its claim stops being excluded.
fn ready_holders(shared: &Shared, key: &Key, apart_from: &mut Vec<NodeName>) -> Vec<NodeName> {
    apart_from.retain(|name| shared.lookup.index.state(key, name).is_some_and(HolderState::is_there));
    let holders = shared.lookup.live_holders(key).into_iter();
    let ready = holders.filter(|(name, state)| state.is_there() && !apart_from.contains(name));
    ready.map(|(name, _)| name).collect()
}

async fn until_ready(shared: &Shared, key: &Key, apart_from: &mut Vec<NodeName>) {
    while ready_holders(shared, key, apart_from).is_empty() {
        // A holder that has refused may withdraw its claim and make a new one within a moment.
        let pause = if apart_from.is_empty() { shared.context.config.profile.hedge_after } else { RETRY / 4 };
        tokio::time::sleep(pause).await;
    }
}

fn is_owner(shared: &Arc<Shared>, key: &Key) -> bool {
    shared.lookup.live_owners(&shared.lookup.view.load(), key).contains(&shared.context.name)
}

fn elsewhere(shared: &Shared) -> Rejection {
    Rejection::Elsewhere { ring: shared.lookup.view.load().ring().fingerprint() }
}

/// Returns the failure to report if no live member accepts keys.
fn no_taker(shared: &Shared) -> Option<Ensured> {
    let not_joined = shared.lifecycle.why_not_joined(&shared.lookup.view.load());
    let why = if no_node_keeps_keys(shared) {
        not_joined
            .as_deref()
            .unwrap_or("no live member stores keys: each is an observer or has weight 0 or no provider")
    } else if all_are_full(shared) {
        if shared.lookup.view.load().alive().any(|member| member.degraded.is_some()) {
            "all nodes are full or cannot write to their disks: none takes new keys"
        } else {
            "all nodes are full: none takes new keys"
        }
    } else {
        return None;
    };
    let node = shared.context.name.clone();
    let reason = why.to_owned();
    // A misconfigured cluster must not look like a slow cache.
    let kind = if no_node_keeps_keys(shared) { FailureKind::Other } else { FailureKind::NoRoom };
    Some(Ensured::Later { node, reason, retry_after_ms: NO_ROOM_RETRY_MS, kind })
}

/// Returns whether all live members on the ring are full.
fn all_are_full(shared: &Shared) -> bool {
    let view = shared.lookup.view.load();
    view.accepting().next().is_none() && view.ring().nodes().iter().any(|name| view.is_alive(name))
}

/// Returns whether all live members are observers or have weight 0.
fn no_node_keeps_keys(shared: &Shared) -> bool {
    shared.lookup.view.load().alive().all(|member| !member.is_eligible() || member.has_no_data())
}

/// Returns the node that is fetching the key already, else the leader.
pub(super) fn whom_to_ask(shared: &Shared, key: &Key) -> Option<NodeName> {
    fetching(shared, key).or_else(|| shared.lookup.leader(key))
}

/// The live node that claims to fetch the key; the first by name if there are several.
pub(crate) fn fetching(shared: &Shared, key: &Key) -> Option<NodeName> {
    let holders = shared.lookup.live_holders(key).into_iter();
    holders.filter(|(_, state)| *state == HolderState::Fetching).map(|(name, _)| name).min()
}

/// Fetches the key on this node, with failover. Returns `None` if another holder becomes ready first.
async fn ensure_here(shared: &Arc<Shared>, wanted: &Wanted<'_>, apart_from: &mut Vec<NodeName>) -> Option<Ensured> {
    let provider = shared.context.provider.as_ref().filter(|_| wanted.interest.demand.is_sparse);
    let source = provider.and_then(|provider| provider.block_source(wanted.key));
    let _want = source.and_then(|_| shared.routing.wanted_parts.register(wanted.key, SPARSE_READ));
    let local = || async move {
        if wanted.origin == OriginAccess::Cached {
            Box::pin(absence::recheck_key(shared, wanted.key)).await;
        }
        let ensured = shared.ports.updater.ensure_for(wanted.key.clone(), wanted.origin, wanted.interest.clone()).await;
        ensured.map(|ensured| match ensured {
            // `Later` does not fail over, which would only delay a caller that can read from the origin.
            Ensured::Failed {
                node,
                reason,
                retry_after_ms,
                kind: kind @ (FailureKind::NoRoom | FailureKind::NodeFull),
            } if wanted.interest.demand.can_bypass
                && members_with_space(&shared.context, &shared.lookup, &shared.gossip).is_empty() =>
            {
                Ensured::Later { node, reason, retry_after_ms, kind }
            }
            other => other,
        })
    };
    let failover = wanted.failover(shared);
    let ensured = tokio::select! {
        ensured = tokio::time::timeout_at(wanted.deadline, Box::pin(failover.run(local))) => ensured,
        () = until_ready(shared, wanted.key, apart_from), if wanted.origin != OriginAccess::Bypass => return None,
    };
    Some(match ensured {
        Ok(Ok(ensured)) => ensured,
        Ok(Err(gone)) => {
            let node = shared.context.name.clone();
            Ensured::Failed { node, reason: gone.to_string(), retry_after_ms: 1_000, kind: FailureKind::Other }
        }
        Err(_) => Ensured::Pending,
    })
}

/// Asks `name` to fetch the key, through another member if necessary, and updates `seen_to`. Returns `None` if it
/// refuses or is unreachable.
async fn ask_somehow(
    shared: &Arc<Shared>,
    wanted: &Wanted<'_>,
    name: &NodeName,
    seen_to: &mut Instant,
) -> Option<Ensured> {
    let key = wanted.key;
    let asked_at = Instant::now();
    match ask(shared, wanted, name).await {
        Ok(ensured) => Some(ensured),
        Err(error) if error.was_answered() => {
            debug!(%key, %name, %error, "the node declined the fetch");
            *seen_to = seen_to_until(*seen_to, asked_at, Instant::now());
            None
        }
        Err(error) => {
            debug!(%key, %name, %error, "the fetch request failed");
            if !matches!(error, CallError::Dial(_)) {
                *seen_to = Instant::now();
            }
            ask_through_another(shared, wanted, name, &error).await
        }
    }
}

/// Asks a connected member to forward the call to `leader`, if `error` shows that it is unreachable from here.
async fn ask_through_another(
    shared: &Arc<Shared>,
    wanted: &Wanted<'_>,
    leader: &NodeName,
    error: &CallError,
) -> Option<Ensured> {
    if wanted.hops <= 1 || !matches!(error, CallError::Dial(_)) {
        return None;
    }
    let other = relays(shared, leader).await.into_iter().next()?;
    ask(shared, wanted, &other).await.ok()
}

async fn ask(shared: &Arc<Shared>, wanted: &Wanted<'_>, name: &NodeName) -> Result<Ensured, CallError> {
    let hops = wanted.hops - 1;
    let ring = shared.lookup.view.load().ring().fingerprint();
    let interest = &wanted.interest;
    let is_create = wanted.origin == OriginAccess::Bypass;
    let answer = async {
        let peer = shared.peers.peer(name).await?;
        let mut until_readable = interest.readable.is_some();
        loop {
            let timeout = wanted.deadline.saturating_duration_since(Instant::now());
            let timeout_ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
            let call = calls::Ensure { key: wanted.key.clone(), timeout_ms, hops, ring };
            let call = calls::EnsureFor { call, is_create, demand: interest.demand.clone(), until_readable };
            // Leave time for the peer's "pending" reply, which it sends at the same deadline.
            match peer.call(call, timeout + RETRY).await? {
                FetchState::Readable(node) if std::mem::take(&mut until_readable) => interest.notify_readable(&node),
                FetchState::Readable(_) => return Err(CallError::Unexpected),
                FetchState::Ended(ensured) => return Ok(ensured),
            }
        }
    };
    tokio::select! {
        answer = answer => answer,
        _ = shared.lookup.view.wait_for(|view| !view.is_alive(name)) => {
            Err(CallError::Broken(format!("{name} died")))
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::node::fixtures::{any_value, config, nodes};

    const TIMEOUT: Duration = Duration::from_secs(20);

    #[test]
    fn a_node_that_gives_up_late_has_worked_on_the_key_and_one_that_refuses_at_once_has_not() {
        let begun = Instant::now();
        let later = |seconds| begun + Duration::from_secs(seconds);
        assert_eq!(seen_to_until(begun, later(1), later(600)), later(600));
        assert_eq!(seen_to_until(begun, later(600), later(601)), begun);
    }

    #[tokio::test]
    async fn a_node_that_neither_has_nor_owns_a_key_refuses_when_no_hops_are_left() {
        let [a, b] = nodes(config(1), [any_value(), any_value()]).await;
        let shared = a.shared();
        let theirs = b.name().clone();
        let key = (0..).map(|number| Key::new(format!("k{number}")).unwrap());
        let key = { key }.find(|key| shared.lookup.leader(key).as_ref() == Some(&theirs)).unwrap();
        let ring = shared.lookup.view.load().ring().fingerprint();
        let wanted = Wanted { hops: 0, ..Wanted::for_request(&key, 20_000) };
        assert_eq!(ensure(shared, &wanted).await, Err(Rejection::Elsewhere { ring }));
        let request = |hops| calls::EnsureFor {
            call: calls::Ensure { key: key.clone(), timeout_ms: 10_000, hops, ring },
            is_create: false,
            demand: wanted.interest.demand.clone(),
            until_readable: false,
        };
        let to_a = b.shared().peers.peer(a.name()).await.unwrap();
        let refused = to_a.call(request(0), TIMEOUT).await.unwrap_err();
        let elsewhere = Rejection::Elsewhere { ring };
        assert!(matches!(refused, CallError::Refused(refusal) if refusal == elsewhere), "also over the wire");
        let state = to_a.call(request(1), TIMEOUT).await.unwrap();
        assert!(matches!(state, calls::FetchState::Ended(Ensured::Ready(nodes)) if nodes == [theirs]));
    }
}
