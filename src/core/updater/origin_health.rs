//! Decides whether failed requests to an origin are this node's problem or the origin's (pure).
//!
//! A node cannot tell by itself, so it goes by what happened when other nodes took over:
//!
//! | the other nodes | reported as | after two such keys |
//! | --- | --- | --- |
//! | succeeded | unreachable from this node | this node lets the others go first |
//! | failed, too | unavailable | this node stops failing over |
//!
//! Any response from the origin resets its state.
//!
//! After a failed failover, a node stops failing over for 10 s: for that key, or after two such keys for the whole
//! origin. After two successful ones it lets the others go first, and probes the origin every 10 s. Where packets are
//! dropped silently, the first keys wait for the connect timeout.

use std::{collections::BTreeSet, time::Duration};

use super::failing_keys::truncate;
use crate::{
    core::membership::{OriginProblem, OriginProblemKind},
    key::{Key, NodeName},
    provider::UpdateError,
    util::ttl_map::TtlMap,
};

const ORIGINS_MAX: usize = 256;
/// Failed keys that are counted for each origin.
const KEYS_MAX: usize = 100;
/// Problems that a member announces and probes.
const PROBLEMS_MAX: usize = 4;
/// How long an origin is reported after the last failed fetch or validation.
const REPORT_TTL: Duration = Duration::from_secs(600);
/// How long an origin counts as down for all nodes, before a failover tests that again.
const DOWN_TTL: Duration = Duration::from_secs(10);
/// How long other nodes go first after this node's last failure. It spans a probe that times out.
const CUT_OFF_TTL: Duration = Duration::from_secs(40);

/// A failure that another node may not have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NodeFault {
    /// The origin gave no usable response.
    Route,
    /// The disk, its free space, or anything else on this machine.
    Local,
}

impl NodeFault {
    /// Classifies an error. Returns `None` for a verdict of the origin or the operator.
    pub(crate) fn of(error: &UpdateError) -> Option<Self> {
        match error {
            UpdateError::Unavailable(_) | UpdateError::Loop(_) => Some(Self::Route),
            UpdateError::NoRoom(_) | UpdateError::NodeFull | UpdateError::Failed(_) => Some(Self::Local),
            UpdateError::NotFound | UpdateError::NoStore | UpdateError::Unusable(_) | UpdateError::Later { .. } => None,
            UpdateError::Forbidden(_) | UpdateError::Denied(_) | UpdateError::Refused(_) => None,
        }
    }
}

/// The result of a failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Elsewhere {
    Responded,
    Failed,
}

/// Consecutive failovers with the same result.
#[derive(Debug)]
struct Streak {
    result: Elsewhere,
    last_key: Key,
    /// One broken key says nothing about its origin.
    has_several_keys: bool,
    at: Duration,
}

/// The failures since an origin's last response.
#[derive(Debug)]
struct Outage {
    keys: BTreeSet<Key>,
    example: Key,
    reason: String,
    failed_at: Duration,
    log_from: Duration,
    streak: Option<Streak>,
}

/// The origins that fail on this node. Times are uptimes.
#[derive(Debug)]
pub(crate) struct OriginHealth(TtlMap<String, Outage>);

impl Default for OriginHealth {
    fn default() -> Self {
        Self(TtlMap::new(ORIGINS_MAX))
    }
}

impl OriginHealth {
    pub(crate) fn record_response(&mut self, origin: &str) {
        self.0.remove(&origin.to_owned());
    }

    /// Returns whether to log it: the second failure in a row, and then one in each [`REPORT_TTL`].
    pub(crate) fn record_failure(&mut self, now: Duration, origin: &str, key: &Key, reason: &str) -> bool {
        let last = self.0.get_mut(&origin.to_owned(), now);
        let is_logged = last.as_ref().is_some_and(|last| last.log_from <= now);
        let log_from = if is_logged { now + REPORT_TTL } else { last.as_ref().map_or(now, |last| last.log_from) };
        let (mut keys, streak) =
            last.map(|last| (std::mem::take(&mut last.keys), last.streak.take())).unwrap_or_default();
        if keys.len() < KEYS_MAX {
            keys.insert(key.clone());
        }
        let outage = Outage { keys, example: key.clone(), reason: truncate(reason), failed_at: now, log_from, streak };
        self.0.insert(origin.to_owned(), outage, now, REPORT_TTL);
        is_logged
    }

    /// Confirms an outage without extending its report, so that the probes of an unused origin end.
    pub(crate) fn record_failed_probe(&mut self, now: Duration, origin: &str) {
        if let Some(outage) = self.0.get_mut(&origin.to_owned(), now) {
            outage.failed_at = now;
        }
    }

    pub(crate) fn record_failover(&mut self, now: Duration, origin: &str, key: &Key, result: Elsewhere) {
        let Some(outage) = self.0.get_mut(&origin.to_owned(), now) else { return };
        let last = outage.streak.take().filter(|last| last.result == result);
        let has_several_keys = last.is_some_and(|last| last.has_several_keys || last.last_key != *key);
        outage.streak = Some(Streak { result, last_key: key.clone(), has_several_keys, at: now });
    }

    /// Returns whether the latest request to `origin` has failed, and no other node is known to reach it.
    pub(crate) fn is_failing(&self, now: Duration, origin: &str) -> bool {
        self.0.get(&origin.to_owned(), now).is_some() && self.streak(now, origin, Elsewhere::Responded).is_none()
    }

    /// Returns whether other nodes are known to fail for `key`, too.
    pub(crate) fn is_down_for_all(&self, now: Duration, origin: &str, key: &Key) -> bool {
        self.streak(now, origin, Elsewhere::Failed).is_some_and(|(_, streak)| {
            now < streak.at + DOWN_TTL && (streak.has_several_keys || streak.last_key == *key)
        })
    }

    /// Returns whether this node keeps failing where others succeed.
    pub(crate) fn is_cut_off(&self, now: Duration, origin: &str) -> bool {
        self.streak(now, origin, Elsewhere::Responded)
            .is_some_and(|(outage, streak)| streak.has_several_keys && now < outage.failed_at + CUT_OFF_TTL)
    }

    /// Returns the problems to announce, the largest first.
    pub(crate) fn problems(
        &self,
        now: Duration,
        node: &NodeName,
        is_held: impl Fn(&Key) -> bool,
    ) -> Vec<OriginProblem> {
        let mut outages: Vec<_> = self.0.keys().filter_map(|origin| Some((origin, self.0.get(origin, now)?))).collect();
        outages.sort_by_key(|(_, outage)| std::cmp::Reverse(outage.keys.len()));
        let problem = |(origin, outage): (&String, &Outage)| OriginProblem {
            node: node.clone(),
            origin: origin.clone(),
            kind: match outage.streak {
                Some(Streak { result: Elsewhere::Responded, .. }) => OriginProblemKind::Unreachable,
                _ => OriginProblemKind::Unavailable,
            },
            keys: outage.keys.len(),
            held: outage.keys.iter().filter(|key| is_held(key)).count(),
            example: outage.example.clone(),
            reason: outage.reason.clone(),
        };
        outages.into_iter().take(PROBLEMS_MAX).map(problem).collect()
    }

    fn streak(&self, now: Duration, origin: &str, result: Elsewhere) -> Option<(&Outage, &Streak)> {
        let outage = self.0.get(&origin.to_owned(), now)?;
        Some((outage, outage.streak.as_ref().filter(|streak| streak.result == result)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Duration = Duration::ZERO;

    fn key(text: &str) -> Key {
        Key::new(text).unwrap()
    }

    fn after(keys: &[&str], result: Elsewhere) -> OriginHealth {
        let mut health = OriginHealth::default();
        for text in keys {
            health.record_failure(START, "origin", &key(text), "refused");
            health.record_failover(START, "origin", &key(text), result);
        }
        health
    }

    fn kinds(health: &OriginHealth) -> Vec<OriginProblemKind> {
        health.problems(START, &NodeName::new("n1").unwrap(), |_| false).iter().map(|problem| problem.kind).collect()
    }

    #[test]
    fn one_broken_key_does_not_stop_the_failover_of_others() {
        let health = after(&["a", "a"], Elsewhere::Failed);
        assert!(health.is_down_for_all(START, "origin", &key("a")));
        assert!(!health.is_down_for_all(START, "origin", &key("b")));
    }

    #[test]
    fn an_origin_that_fails_everywhere_stops_failover_for_a_while_and_blames_no_node() {
        let health = after(&["a", "b"], Elsewhere::Failed);
        assert!(health.is_down_for_all(START, "origin", &key("c")) && !health.is_cut_off(START, "origin"));
        assert!(!health.is_down_for_all(DOWN_TTL, "origin", &key("c")));
        assert_eq!(kinds(&health), [OriginProblemKind::Unavailable]);
    }

    #[test]
    fn success_elsewhere_counts_against_this_node_for_that_origin_until_it_responds() {
        let mut health = after(&["a", "b"], Elsewhere::Responded);
        assert!(health.is_cut_off(START, "origin") && !health.is_cut_off(START, "other"));
        assert_eq!(kinds(&health), [OriginProblemKind::Unreachable]);
        assert!(!health.is_cut_off(CUT_OFF_TTL, "origin"));
        health.record_failed_probe(CUT_OFF_TTL, "origin");
        assert!(health.is_cut_off(CUT_OFF_TTL, "origin"));
        health.record_response("origin");
        assert_eq!(kinds(&health), []);
    }
}
