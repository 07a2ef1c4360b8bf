//! Which queues a host delivers at a time, and when it retries a message (pure).
//!
//! All of this may be forgotten, because the poll finds each queue again.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use super::change::QueueId;
use crate::key::Key;

/// Each running queue has a task and its oldest messages in memory. So many handlers can hang before other actors wait.
const RUNNING_MAX: usize = 10_000;
/// Enough for the messages to one actor to share its saves.
const RUNNING_PER_ACTOR_MAX: usize = 64;
const QUEUES_MAX: usize = 100_000;
const WAITING_PER_ACTOR_MAX: usize = 10_000;
const BACKOFF_MIN: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// The queues of one type that may have a due message.
#[derive(Debug, Default)]
pub(crate) struct Deliveries {
    actors: BTreeMap<Key, Queues>,
    /// The actors that can start a queue. They take turns.
    ready: VecDeque<Key>,
    running: usize,
    total: usize,
}

#[derive(Debug, Default)]
struct Queues {
    /// Those that wait or run.
    names: BTreeSet<String>,
    /// These start first, because a backlog of messages would make them late.
    waiting_timers: VecDeque<String>,
    waiting_messages: VecDeque<String>,
    /// Those that were woken since they last started.
    woken: BTreeSet<String>,
}

impl Queues {
    fn is_ready(&self) -> bool {
        let waiting = self.waiting_timers.len() + self.waiting_messages.len();
        waiting > 0 && self.names.len() - waiting < RUNNING_PER_ACTOR_MAX
    }

    fn waiting(&mut self, name: &str) -> &mut VecDeque<String> {
        if name.starts_with(QueueId::TIMER_PREFIX) { &mut self.waiting_timers } else { &mut self.waiting_messages }
    }
}

impl Deliveries {
    /// Notes that a queue may have a due message. If it is running, it runs again.
    pub(crate) fn wake(&mut self, key: &Key, name: String) {
        let has_room = self.total < QUEUES_MAX;
        self.update(key, |queues| {
            if queues.names.contains(&name) {
                queues.woken.insert(name);
            } else if has_room && queues.waiting(&name).len() < WAITING_PER_ACTOR_MAX {
                queues.names.insert(name.clone());
                queues.waiting(&name).push_back(name);
            }
        });
    }

    /// Returns the next queue to deliver. Report its end to [`Deliveries::finished`].
    pub(crate) fn start(&mut self) -> Option<(Key, String)> {
        if self.running == RUNNING_MAX {
            return None;
        }
        let key = self.ready.pop_front()?;
        let queues = self.actors.get_mut(&key).expect("a ready actor is listed");
        let name = queues.waiting_timers.pop_front().or_else(|| queues.waiting_messages.pop_front());
        let name = name.expect("a ready actor has a waiting queue");
        queues.woken.remove(&name);
        if queues.is_ready() {
            self.ready.push_back(key.clone());
        }
        self.running += 1;
        Some((key, name))
    }

    pub(crate) fn finished(&mut self, key: &Key, name: String) {
        self.running -= 1;
        self.update(key, |queues| {
            if queues.woken.remove(&name) {
                queues.waiting(&name).push_back(name);
            } else {
                queues.names.remove(&name);
            }
        });
    }

    /// Returns whether a queue waits or runs.
    pub(crate) fn contains(&self, key: &Key, name: &str) -> bool {
        self.actors.get(key).is_some_and(|queues| queues.names.contains(name))
    }

    /// Counts the queues of one actor that have not started.
    pub(crate) fn waiting(&self, key: &Key) -> usize {
        self.actors.get(key).map_or(0, |queues| queues.waiting_timers.len() + queues.waiting_messages.len())
    }

    /// Returns whether the poll should pause, so that wake-ups still find room.
    pub(crate) fn is_crowded(&self) -> bool {
        self.total > QUEUES_MAX * 9 / 10
    }

    fn update(&mut self, key: &Key, change: impl FnOnce(&mut Queues)) {
        let queues = self.actors.entry(key.clone()).or_default();
        let was_ready = queues.is_ready();
        self.total -= queues.names.len();
        change(queues);
        self.total += queues.names.len();
        if queues.is_ready() && !was_ready {
            self.ready.push_back(key.clone());
        }
        if queues.names.is_empty() {
            self.actors.remove(key);
        }
    }
}

/// Returns the pause after a failure that `earlier` others have preceded. `jitter` is between 0 and 1.
///
/// It is at least what the attempt `took`, so that a hanging handler leaves its actor time for other calls.
pub(crate) fn retry_delay(earlier: u32, took: Duration, jitter: f64) -> Duration {
    let backoff = BACKOFF_MIN.saturating_mul(2u32.saturating_pow(earlier)).min(BACKOFF_MAX);
    backoff.mul_f64(0.75 + jitter / 4.0).max(took).min(BACKOFF_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_runs_once_at_a_time_and_again_after_a_wake_up() {
        let key = Key::new("a").unwrap();
        let mut deliveries = Deliveries::default();
        for wakes_again in [true, false] {
            deliveries.wake(&key, "q".to_owned());
            let (_, name) = deliveries.start().unwrap();
            if wakes_again {
                deliveries.wake(&key, name.clone());
            }
            assert_eq!(deliveries.start(), None);
            deliveries.finished(&key, name);
            assert_eq!(deliveries.actors.len(), usize::from(wakes_again));
        }
    }

    #[test]
    fn a_blocked_actor_leaves_room_for_others_and_for_its_timers() {
        let [blocked, other] = ["a", "b"].map(|key| Key::new(key).unwrap());
        let mut deliveries = Deliveries::default();
        for number in 0..QUEUES_MAX {
            deliveries.wake(&blocked, number.to_string());
        }
        assert_eq!(std::iter::from_fn(|| deliveries.start()).count(), RUNNING_PER_ACTOR_MAX);
        assert!(!deliveries.is_crowded());
        deliveries.wake(&other, "q".to_owned());
        assert_eq!(deliveries.start(), Some((other, "q".to_owned())));
        deliveries.wake(&blocked, "timer:t".to_owned());
        deliveries.finished(&blocked, "0".to_owned());
        assert_eq!(deliveries.start(), Some((blocked.clone(), "timer:t".to_owned())));
        deliveries.finished(&blocked, "1".to_owned());
        assert_eq!(deliveries.start(), Some((blocked, RUNNING_PER_ACTOR_MAX.to_string())));
    }

    #[test]
    fn the_backoff_doubles_up_to_a_minute() {
        let delays = [0, 1, 2, u32::MAX].map(|earlier| retry_delay(earlier, Duration::ZERO, 1.0).as_millis());
        assert_eq!(delays, [250, 500, 1_000, 60_000]);
        assert_eq!(retry_delay(0, Duration::from_secs(9), 0.0).as_secs(), 9);
    }
}
