//! What a host counts of an actor type, and how its actors add up to a [report](super::report) (pure). Times are uptimes.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::report::{ActorReport, Incident, QUEUES_LISTED, Queue, Waiting};
use crate::{
    core::served::Latencies,
    key::{Key, NodeName},
    syntax::printable::shortened,
};

/// A handler or a loader that has run for this long counts as blocked.
pub(crate) const BLOCKED_AFTER: Duration = Duration::from_secs(5);
/// Recent latencies are those of the running period and the one before.
const PERIOD: Duration = Duration::from_secs(300);
/// How much of an error a report keeps.
pub(super) const ERROR_CHARACTERS_MAX: usize = 500;

/// Counts one kind of failure, and keeps the latest.
#[derive(Debug, Default)]
pub(crate) struct Failures {
    pub(crate) count: u64,
    latest: Option<(Duration, Incident)>,
}

/// The counters of one actor type.
#[derive(Debug, Default)]
pub(crate) struct ActorStatistics {
    latencies: Latencies,
    latency_sum: Duration,
    /// The end of the running period.
    period_end: Duration,
    /// `latencies` at the start of the previous and of the running period.
    marks: [Latencies; 2],
    pub(crate) errors: Failures,
    pub(crate) starts: Failures,
    pub(crate) losses: Failures,
    dead_hosts: u64,
    dead_host: Option<(NodeName, Duration)>,
}

/// What one actor is doing. This is a wire type.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ActorLoad {
    /// The calls and messages that wait for it.
    pub(crate) queued: u64,
    /// How long the last call has waited.
    pub(crate) wait: Duration,
    /// How long its handler has been running.
    pub(crate) busy_for: Option<Duration>,
}

impl Failures {
    pub(crate) fn record(&mut self, now: Duration, count: u64, id: &str, error: &str) {
        self.count += count;
        let id = Some(id.to_owned());
        let error = Some(shortened(error, ERROR_CHARACTERS_MAX));
        self.latest = Some((now, Incident { ago: Duration::ZERO, is_current: true, id, error }));
    }

    /// Notes that the operation works again.
    pub(crate) fn succeeded(&mut self) {
        if let Some((_, incident)) = &mut self.latest {
            incident.is_current = false;
        }
    }

    pub(crate) fn latest(&self, now: Duration) -> Option<Incident> {
        let (at, incident) = self.latest.as_ref()?;
        Some(Incident { ago: now.saturating_sub(*at), ..incident.clone() })
    }
}

impl ActorStatistics {
    /// Counts a call that has ended, with or without an error.
    pub(crate) fn record_call(&mut self, now: Duration, latency: Duration) {
        self.advance(now);
        self.latencies.0[Latencies::bucket(latency)] += 1;
        self.latency_sum += latency;
    }

    pub(crate) fn record_dead_host(&mut self, now: Duration, node: NodeName) {
        self.dead_hosts += 1;
        self.dead_host = Some((node, now));
    }

    /// Returns a report that has the counters, and no actors yet.
    pub(crate) fn report(&mut self, now: Duration, name: &str, version: u16) -> ActorReport {
        self.advance(now);
        ActorReport {
            name: name.to_owned(),
            version,
            latencies: self.latencies,
            latency_sum: self.latency_sum,
            recent_latencies: self.latencies.combine(self.marks[0], u64::saturating_sub),
            errors: self.errors.count,
            error: self.errors.latest(now),
            start_error: self.starts.latest(now),
            losses: self.losses.count,
            loss: self.losses.latest(now),
            dead_hosts: self.dead_hosts,
            dead_host: self.dead_host.clone().map(|(node, at)| (node, now.saturating_sub(at))),
            ..ActorReport::default()
        }
    }

    fn advance(&mut self, now: Duration) {
        if now < self.period_end {
            return;
        }
        if now < self.period_end + PERIOD {
            self.marks = [self.marks[1], self.latencies];
            self.period_end += PERIOD;
        } else {
            self.marks = [self.latencies; 2];
            self.period_end = now + PERIOD;
        }
    }
}

impl ActorReport {
    /// Adds the queue and the handler of one actor.
    pub(crate) fn add_load(&mut self, key: &Key, load: ActorLoad) {
        let id = || Some(key.unescape().into_owned());
        let is_blocked = load.busy_for >= Some(BLOCKED_AFTER);
        self.blocked_handlers += u64::from(is_blocked);
        if load.busy_for > self.oldest_handler.as_ref().map(|oldest| oldest.age) {
            self.oldest_handler = load.busy_for.map(|age| Waiting { age, id: id() });
        }
        self.queued += load.queued;
        let place = self.longest_queues.partition_point(|queue| queue.length >= load.queued);
        if load.queued > 0 && place < QUEUES_LISTED {
            self.longest_queues.insert(place, Queue { id: id(), length: load.queued, wait: load.wait, is_blocked });
            self.longest_queues.truncate(QUEUES_LISTED);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn recent_latencies_cover_one_to_two_periods() {
        let mut statistics = ActorStatistics::default();
        statistics.record_call(SECOND, SECOND);
        statistics.record_call(PERIOD + SECOND, SECOND);
        let mut counts = |now| {
            let report = statistics.report(now, "a", 1);
            (report.latencies.count(), report.recent_latencies.count())
        };
        assert_eq!(counts(2 * PERIOD - SECOND), (2, 2));
        assert_eq!(counts(2 * PERIOD), (2, 1));
        assert_eq!(counts(10 * PERIOD), (2, 0));
    }

    #[test]
    fn a_report_keeps_the_longest_queues_and_the_oldest_handler() {
        let mut report = ActorReport::default();
        for (id, queued, busy_seconds) in [("a", 2, 1), ("b", 9, 6), ("c", 0, 7), ("d", 1, 0), ("e", 5, 0)] {
            let load = ActorLoad { queued, wait: SECOND, busy_for: Some(SECOND * busy_seconds) };
            report.add_load(&Key::new(id).unwrap(), load);
        }
        let queues = report.longest_queues.iter().map(|queue| (queue.id.as_deref().unwrap(), queue.is_blocked));
        assert_eq!(Vec::from_iter(queues), [("b", true), ("e", false), ("a", false)]);
        assert_eq!((report.queued, report.blocked_handlers), (17, 2));
        assert_eq!(report.oldest_handler.unwrap().id.unwrap(), "c");
    }
}
