//! The health of each peer as seen from this node: latency, requests in flight, and a circuit breaker (Nygard, "Release
//! It!", 2007). Every request updates it, so it uses atomics. The router actor aggregates it periodically.
//!
//! ```text
//!            a request fails                the pause is over           the probe succeeds
//!   closed ------------------> open ------------------------> probing ------------------> closed
//!                                ^        the probe fails        |
//!                                +-------------------------------+
//! ```
//!
//! No request is refused because of a breaker: peers that are avoided are tried last, because what
//! one node sees may be wrong, and a request without another holder has nothing to lose.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
    time::Duration,
};

use serde::Serialize;

use super::{
    choose::{Candidate, order},
    latencies::Latencies,
};
use crate::key::NodeName;

/// Weight of the newest measurement in the moving average: 1/8, as TCP does for its round-trip time (RFC 6298).
const EWMA_SHIFT: u32 = 3;
/// How long a failed attempt opens a peer's breaker, doubled with every further failure in a row.
const OPEN_MIN: Duration = Duration::from_millis(500);
const OPEN_MAX: Duration = Duration::from_secs(10);
/// Observed latencies can shorten the profile's hedge delay to a tenth; below that, network jitter dominates. They
/// never lengthen it, because a request pays the delay for each silent holder.
const HEDGE_MIN_DIVISOR: u32 = 10;

/// The health of one peer.
#[derive(Debug, Default)]
pub(crate) struct PeerHealth {
    latency_us: AtomicU32,
    in_flight: AtomicU32,
    failures: AtomicU32,
    open_until_ms: AtomicU64,
    latencies: Latencies,
}

impl PeerHealth {
    /// Counts a request as in flight until the guard is dropped.
    pub(crate) fn begin(self: &Arc<Self>) -> InFlight {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        InFlight(self.clone())
    }

    pub(crate) fn succeeded(&self, took: Duration) {
        let sample = u32::try_from(took.as_micros()).unwrap_or(u32::MAX);
        let old = self.latency_us.load(Ordering::Relaxed);
        let new = if old == 0 { sample } else { old - (old >> EWMA_SHIFT) + (sample >> EWMA_SHIFT) };
        self.latency_us.store(new.max(1), Ordering::Relaxed);
        self.latencies.record(took);
        self.answered();
    }

    /// Records a response without a latency sample.
    pub(crate) fn answered(&self) {
        self.failures.store(0, Ordering::Relaxed);
        self.open_until_ms.store(0, Ordering::Relaxed);
    }

    pub(crate) fn failed(&self, now: Duration) {
        let failures = self.failures.fetch_add(1, Ordering::Relaxed);
        let pause = OPEN_MIN.saturating_mul(1 << failures.min(8)).min(OPEN_MAX);
        self.open_until_ms.store(millis(now + pause), Ordering::Relaxed);
    }

    /// Whether requests go to other peers first: while the breaker is open, and then while a probe,
    /// the first request after that, has no response.
    fn is_avoided(&self, now_ms: u64) -> bool {
        let failing = self.failures.load(Ordering::Relaxed) > 0;
        let probed = self.in_flight.load(Ordering::Relaxed) > 0;
        failing && (probed || now_ms < self.open_until_ms.load(Ordering::Relaxed))
    }

    /// Records a cancelled request. It counts against the peer only if it was unusually slow: clients disconnect at any
    /// time, and one of two hedged attempts always loses.
    pub(crate) fn given_up(&self, now: Duration, waited: Duration, unusual: Duration) {
        if waited >= unusual {
            self.failed(now);
        }
    }
}

/// A request that has not been answered yet.
#[derive(Debug)]
pub(crate) struct InFlight(Arc<PeerHealth>);

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A peer whose circuit breaker is open, so that requests try others first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct AvoidedPeer {
    /// The peer.
    pub node: NodeName,
    /// Consecutive failed requests.
    pub failures: u32,
}

/// The health of all peers, and a source of draws for choosing among them.
#[derive(Debug, Default)]
pub(crate) struct PeerStats {
    peers: BTreeMap<NodeName, Arc<PeerHealth>>,
    draws: Arc<AtomicU64>,
    /// What was last observed; `None` while too few requests were answered.
    usual_max: Option<Duration>,
}

impl PeerStats {
    /// Statistics for these members; those of members that stayed are kept.
    pub(crate) fn renewed<'a>(&self, names: impl Iterator<Item = &'a NodeName>, seed: Option<u64>) -> Self {
        let peers = names.map(|name| (name.clone(), self.peers.get(name).cloned().unwrap_or_default())).collect();
        let draws = seed.map_or_else(|| self.draws.clone(), |seed| Arc::new(AtomicU64::new(seed)));
        Self { peers, draws, usual_max: self.usual_max }
    }

    /// Recomputes the hedge delay as the median of the peers' 95th percentiles, so that a few slow peers do not raise
    /// it. Returns `None` if it is unchanged.
    pub(crate) fn summed_up(&self) -> Option<Self> {
        let mut p95s: Vec<Duration> = self.peers.values().filter_map(|health| health.latencies.p95()).collect();
        p95s.sort_unstable();
        let median = p95s.get(p95s.len().saturating_sub(1) / 2).copied();
        (median.is_some() && median != self.usual_max).then(|| Self {
            peers: self.peers.clone(),
            draws: self.draws.clone(),
            usual_max: median,
        })
    }

    /// Returns the hedge delay: the 95th percentile of the latency (Dean and Barroso, "The tail at scale", 2013), or
    /// `assumed` without samples.
    pub(crate) fn hedge_after(&self, assumed: Duration) -> Duration {
        self.usual_max.map_or(assumed, |observed| observed.clamp(assumed / HEDGE_MIN_DIVISOR, assumed))
    }

    /// The peers that requests avoid at `now`.
    pub(crate) fn avoided(&self, now: Duration) -> Vec<AvoidedPeer> {
        let avoided = self.peers.iter().filter(|(_, health)| health.is_avoided(millis(now)));
        let failures = |health: &PeerHealth| health.failures.load(Ordering::Relaxed);
        avoided.map(|(node, health)| AvoidedPeer { node: node.clone(), failures: failures(health) }).collect()
    }

    pub(crate) fn health(&self, name: &NodeName) -> Option<&Arc<PeerHealth>> {
        self.peers.get(name)
    }

    /// Sorts nodes into the order in which to try them.
    pub(crate) fn ranked(
        &self,
        names: Vec<NodeName>,
        now: Duration,
        is_near: impl Fn(&NodeName) -> bool,
    ) -> Vec<NodeName> {
        if names.len() < 2 {
            return names;
        }
        let now = millis(now);
        let candidate = |name: NodeName| {
            let health = self.peers.get(&name);
            let read = |field: fn(&PeerHealth) -> &AtomicU32| health.map_or(0, |h| field(h).load(Ordering::Relaxed));
            Candidate {
                avoided: health.is_some_and(|health| health.is_avoided(now)),
                is_near: is_near(&name),
                latency_us: read(|health| &health.latency_us),
                in_flight: read(|health| &health.in_flight),
                name,
            }
        };
        order(names.into_iter().map(candidate).collect(), self.draw())
    }

    /// A pseudo-random number (splitmix64, Steele et al., 2014) without a lock and without the system's generator.
    fn draw(&self) -> u64 {
        let mut z = self.draws.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn two_peers() -> ([NodeName; 2], PeerStats) {
        let names = [NodeName::new("a").unwrap(), NodeName::new("b").unwrap()];
        let stats = PeerStats::default().renewed(names.iter(), Some(1));
        (names, stats)
    }

    #[test]
    fn a_failure_opens_the_breaker_for_a_while_and_a_success_closes_it() {
        let (names, stats) = two_peers();
        let a = stats.health(&names[0]).unwrap();
        a.failed(Duration::from_secs(1));
        let first = |at| stats.ranked(names.to_vec(), Duration::from_millis(at), |_| false)[0].clone();
        assert!((0..20).all(|_| first(1_100) == names[1]));
        let avoided = AvoidedPeer { node: names[0].clone(), failures: 1 };
        assert_eq!(stats.avoided(Duration::from_millis(1_100)), [avoided]);
        assert!((0..20).any(|_| first(1_600) == names[0]), "the pause ends");
        a.succeeded(Duration::from_millis(3));
        assert_eq!(stats.avoided(Duration::from_millis(1_100)), []);
    }

    #[test]
    fn one_request_probes_a_peer_that_has_failed_and_the_others_avoid_it_meanwhile() {
        let (names, stats) = two_peers();
        let a = stats.health(&names[0]).unwrap();
        a.failed(Duration::from_secs(1));
        let first = || stats.ranked(names.to_vec(), Duration::from_secs(2), |_| false)[0].clone();
        let probe = a.begin();
        assert!((0..20).all(|_| first() == names[1]), "while the probe has no response");
        a.succeeded(Duration::from_millis(3));
        drop(probe);
        assert_eq!(stats.avoided(Duration::from_secs(2)), []);
    }

    #[test]
    fn pauses_grow_with_failures_in_a_row_to_ten_seconds() {
        let (names, stats) = two_peers();
        let a = stats.health(&names[0]).unwrap();
        let is_open = |millis| a.is_avoided(millis);
        a.failed(Duration::ZERO);
        assert!(is_open(499) && !is_open(500));
        a.failed(Duration::ZERO);
        assert!(is_open(999) && !is_open(1_000));
        for _ in 0..40 {
            a.failed(Duration::ZERO);
        }
        assert!(is_open(9_999) && !is_open(10_000));
    }

    #[test]
    fn a_second_holder_is_asked_after_the_latency_that_few_requests_exceed() {
        let (names, stats) = two_peers();
        let assumed = Duration::from_millis(300);
        let hedge_after = |stats: &PeerStats| stats.summed_up().map(|stats| stats.hedge_after(assumed));
        assert_eq!((hedge_after(&stats), stats.hedge_after(assumed)), (None, assumed), "nothing is known");
        let answer = |name: &NodeName, millis| {
            for _ in 0..100 {
                stats.health(name).unwrap().succeeded(Duration::from_millis(millis));
            }
        };
        answer(&names[0], 40);
        let known = stats.summed_up().unwrap();
        assert_eq!(known.hedge_after(assumed), Duration::from_millis(40));
        assert_eq!(known.renewed(names.iter(), None).hedge_after(assumed), Duration::from_millis(40));
        answer(&names[1], 5_000);
        assert_eq!(hedge_after(&stats), Some(Duration::from_millis(40)), "one of two is slow");
        answer(&names[0], 5_000);
        assert_eq!(hedge_after(&stats), Some(assumed), "and no more than that");
        for _ in 0..2 {
            for name in names.iter() {
                answer(name, 1);
            }
        }
        assert_eq!(hedge_after(&stats), Some(assumed / 10), "and no less");
    }

    #[test]
    fn clients_that_leave_at_once_do_not_open_a_breaker() {
        let health = PeerHealth::default();
        let now = Duration::from_secs(1);
        let unusual = Duration::from_millis(300);
        health.given_up(now, Duration::from_millis(299), unusual);
        assert_eq!(health.failures.load(Ordering::Relaxed), 0);
        health.given_up(now, unusual, unusual);
        assert_eq!(health.failures.load(Ordering::Relaxed), 1);
    }

    #[test]
    fn a_request_counts_until_its_guard_is_dropped() {
        let health = Arc::new(PeerHealth::default());
        let guard = health.begin();
        assert_eq!(health.in_flight.load(Ordering::Relaxed), 1);
        drop(guard);
        assert_eq!(health.in_flight.load(Ordering::Relaxed), 0);
    }
}
