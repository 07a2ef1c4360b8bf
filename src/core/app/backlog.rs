//! What a host knows of the messages and timers that should have taken effect by now (pure). Times are uptimes.
//!
//! The poll sees only those that are due. One that waits for its retry is not, so the host remembers its last failure. A new host
//! learns of it at the next retry.

use std::{collections::BTreeMap, time::Duration};

use super::{
    attempts::unended,
    change::{Change, MessageId, QueueId},
    message_tables::StoredMessage,
    report::{DurableReport, Incident, StuckMessage, Waiting},
    statistics::ERROR_CHARACTERS_MAX,
};
use crate::{key::Key, syntax::printable::shortened};

/// A message that has failed, and is this old, counts as stuck. So does a poll.
const STUCK_AFTER: Duration = Duration::from_secs(5);
/// The most failing queues that are remembered. Each takes about a kilobyte.
const FAILING_MAX: usize = 10_000;
/// A retry that has not begun this long after its time never will, because another node has deleted the message.
const RETRY_GRACE: Duration = Duration::from_secs(10);

/// The late messages of one type on one host.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    /// The age of the oldest due message and its receiver, according to the latest poll.
    oldest_due: Option<(Duration, Key)>,
    /// Since when the poll has had no answer from the store.
    unanswered_since: Option<Duration>,
    poll_error: Option<String>,
    /// By receiver and queue.
    failing: BTreeMap<(Key, String), Failing>,
}

/// An age that may exceed the uptime.
#[derive(Debug, Clone, Copy)]
struct Age {
    then: Duration,
    measured_at: Duration,
}

#[derive(Debug)]
struct Failing {
    message: MessageId,
    age: Age,
    failures: u32,
    error: String,
    retry_at: Duration,
    /// How many of its latest attempts have ended with their process.
    unended: u32,
}

/// A failed delivery.
pub(crate) struct FailedAttempt<'a> {
    pub(crate) row: &'a StoredMessage,
    pub(crate) error: &'a str,
    pub(crate) took: Duration,
    pub(crate) retry_in: Duration,
}

impl Age {
    fn at(self, now: Duration) -> Duration {
        self.then + now.saturating_sub(self.measured_at)
    }
}

impl Backlog {
    /// Records the oldest due message that a poll has found, and its age.
    pub(crate) fn polled(&mut self, oldest: Option<(Duration, Key)>) {
        self.oldest_due = oldest;
    }

    pub(crate) fn poll_sent(&mut self, now: Duration) {
        self.unanswered_since.get_or_insert(now);
    }

    /// Records that the store has answered a poll, or that this node needs none.
    pub(crate) fn poll_answered(&mut self) {
        self.unanswered_since = None;
        self.poll_error = None;
    }

    pub(crate) fn poll_failed(&mut self, now: Duration, error: &str) {
        self.poll_sent(now);
        self.poll_error = Some(shortened(error, ERROR_CHARACTERS_MAX));
    }

    pub(crate) fn failed(&mut self, now: Duration, key: &Key, queue: &str, attempt: &FailedAttempt<'_>) {
        let row = attempt.row;
        let place = (key.clone(), queue.to_owned());
        let known = self.failing.remove(&place).filter(|known| known.message == row.id);
        if self.failing.len() >= FAILING_MAX {
            return;
        }
        let first_age = Age { then: wait_until_due(queue, row) + attempt.took, measured_at: now };
        let failing = Failing {
            message: row.id,
            age: known.map_or(first_age, |known| known.age),
            failures: row.failures.saturating_add(1),
            error: shortened(attempt.error, ERROR_CHARACTERS_MAX),
            retry_at: now + attempt.retry_in,
            unended: 0,
        };
        self.failing.insert(place, failing);
    }

    /// Records a row whose last attempt has not ended. Returns whether that is news. Other failures cannot crowd these out.
    pub(crate) fn suspected(
        &mut self,
        now: Duration,
        key: &Key,
        queue: &str,
        row: &StoredMessage,
        retry_in: Duration,
    ) -> bool {
        let place = (key.clone(), queue.to_owned());
        if let Some(known) =
            self.failing.get_mut(&place).filter(|known| known.message == row.id && known.unended == unended(row))
        {
            known.retry_at = now + retry_in;
            return false;
        }
        if self.failing.len() >= 2 * FAILING_MAX {
            return false;
        }
        let failing = Failing {
            message: row.id,
            age: Age { then: wait_until_due(queue, row).saturating_sub(retry_in), measured_at: now },
            failures: row.failures,
            error: shortened(row.error.as_deref().unwrap_or_default(), ERROR_CHARACTERS_MAX),
            retry_at: now + retry_in,
            unended: unended(row),
        };
        self.failing.insert(place, failing);
        true
    }

    /// Forgets the failures of the messages and timers that the actor of `key` has consumed, replaced or cancelled.
    pub(crate) fn saved(&mut self, key: &Key, change: &Change) {
        let is_gone = |queue: &str, _: &Failing| {
            change.consumed.contains_key(queue)
                || change.timers.contains_key(queue)
                || (change.cancels_all_timers && is_timer(queue))
        };
        self.forget(key, is_gone);
    }

    pub(crate) fn discarded(&mut self, key: &Key, message: MessageId) {
        self.forget(key, |_, failing| failing.message == message);
    }

    pub(crate) fn discarded_all(&mut self, key: &Key) {
        self.forget(key, |_, _| true);
    }

    /// Forgets the failures of actors that have moved, and of messages whose retry has not come.
    pub(crate) fn prune(
        &mut self,
        now: Duration,
        is_here: impl Fn(&Key) -> bool,
        is_being_delivered: impl Fn(&Key, &str) -> bool,
    ) {
        self.failing.retain(|(key, queue), failing| {
            is_here(key) && (now < failing.retry_at + RETRY_GRACE || is_being_delivered(key, queue))
        });
    }

    /// Returns a report that has only the late messages.
    pub(crate) fn report(&self, now: Duration) -> DurableReport {
        let failing = self.failing.iter().map(|((key, _), failing)| (failing.age.at(now), key, failing));
        let stuck = failing.clone().filter(|(age, ..)| *age >= STUCK_AFTER);
        let suspects = failing.clone().filter(|(.., failing)| failing.unended > 0);
        let due = self.oldest_due.iter().map(|(age, key)| (*age, key));
        let oldest = failing.map(|(age, key, _)| (age, key)).chain(due).max();
        DurableReport {
            oldest_due: oldest.map(|(age, key)| Waiting { age, id: Some(key.unescape().into_owned()) }),
            failing_poll: self.failing_poll(now),
            stuck_messages: stuck.clone().count() as u64,
            stuck: stuck.filter(|(.., failing)| failing.unended == 0).max_by_key(|(age, ..)| *age).map(describe),
            suspects: suspects.clone().count() as u64,
            suspect: suspects.max_by_key(|(age, _, failing)| (failing.unended, *age)).map(describe),
            ..DurableReport::default()
        }
    }

    fn failing_poll(&self, now: Duration) -> Option<Incident> {
        let ago = now.saturating_sub(self.unanswered_since?);
        let error = self.poll_error.clone().unwrap_or_else(|| "the query has not returned".to_owned());
        (ago >= STUCK_AFTER).then_some(Incident { ago, is_current: true, id: None, error: Some(error) })
    }

    fn forget(&mut self, key: &Key, is_gone: impl Fn(&str, &Failing) -> bool) {
        if self.failing.is_empty() {
            return;
        }
        let of_actor = self.failing.range((key.clone(), String::new())..).take_while(|((other, _), _)| other == key);
        let gone = of_actor.filter(|((_, queue), failing)| is_gone(queue, failing));
        for place in Vec::from_iter(gone.map(|(place, _)| place.clone())) {
            self.failing.remove(&place);
        }
    }
}

fn describe((age, key, failing): (Duration, &Key, &Failing)) -> StuckMessage {
    StuckMessage {
        age,
        failures: failing.failures,
        unended: failing.unended,
        message_id: Some(failing.message.to_string()),
        id: Some(key.unescape().into_owned()),
        error: Some(failing.error.clone()),
    }
}

/// A retry replaces a row's due time, so a timer's delay cannot be told from its lateness.
fn wait_until_due(queue: &str, row: &StoredMessage) -> Duration {
    Duration::from_millis(if is_timer(queue) { 0 } else { row.due_ms.saturating_sub(row.created_ms) })
}

fn is_timer(queue: &str) -> bool {
    queue.starts_with(QueueId::TIMER_PREFIX)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn key() -> Key {
        Key::new("7").unwrap()
    }

    /// Fails a row that was saved an hour before it was due.
    fn fail(backlog: &mut Backlog, now: Duration, queue: &str) {
        let row = StoredMessage {
            id: MessageId(1),
            position: 1,
            created_ms: 0,
            due_ms: 3_600_000,
            failures: 2,
            error: None,
            body: Bytes::new(),
        };
        let attempt = FailedAttempt { row: &row, error: "no", took: Duration::ZERO, retry_in: SECOND };
        backlog.failed(now, &key(), queue, &attempt);
    }

    #[test]
    fn a_new_host_knows_the_age_of_a_failing_message() {
        let mut backlog = Backlog::default();
        fail(&mut backlog, SECOND, "account/1");
        let report = backlog.report(2 * SECOND);
        assert_eq!(report.oldest_due.unwrap().age, 3_601 * SECOND);
        assert_eq!(report.stuck.unwrap().failures, 3);
        backlog.discarded(&key(), MessageId(1));
        assert!(backlog.report(2 * SECOND).oldest_due.is_none());
    }

    #[test]
    fn a_timer_is_stuck_from_its_first_failure_until_it_is_cancelled() {
        let mut backlog = Backlog::default();
        fail(&mut backlog, SECOND, "timer:a");
        fail(&mut backlog, 4 * SECOND, "timer:a");
        assert_eq!([5, 6].map(|seconds| backlog.report(seconds * SECOND).stuck_messages), [0, 1]);
        backlog.saved(&key(), &Change::default());
        assert_eq!(backlog.report(6 * SECOND).stuck_messages, 1);
        backlog.saved(&key(), &Change { cancels_all_timers: true, ..Change::default() });
        assert_eq!(backlog.report(6 * SECOND).stuck_messages, 0);
    }

    #[test]
    fn a_failure_is_forgotten_if_its_actor_moves_or_its_retry_never_comes() {
        for (seconds, is_here, is_running, kept) in
            [(2, true, false, 1), (2, false, false, 0), (60, true, true, 1), (60, true, false, 0)]
        {
            let mut backlog = Backlog::default();
            fail(&mut backlog, SECOND, "account/1");
            backlog.prune(seconds * SECOND, |_| is_here, |_, _| is_running);
            assert_eq!(backlog.report(seconds * SECOND).stuck_messages, kept);
        }
    }
}
