//! Counts the attempts that end with their process (pure), as by a stack overflow or the OOM killer.
//!
//! Such an attempt cannot report its failure, so that is recorded beforehand, and taken back if the attempt ends. A message that has
//! killed a host is due when the next one takes over. So only such *inherited* work is recorded, and ordinary work costs no write.
//!
//! A row that still has its record is a *suspect*. It may be innocent, since one crash ends all attempts, and since handlers run ahead of
//! their saves. Suspects are therefore retried at random times, and their queues run one message for each save.

use std::{collections::VecDeque, fmt::Display, sync::Arc, time::Duration};

use super::{
    change::whole_ms,
    group::Group,
    message_tables::{Attempt, StoredMessage},
};
use crate::key::Key;

/// The first backoff is between this and [`GROWTH`] times as much.
const BACKOFF_MIN: Duration = Duration::from_secs(5);
const GROWTH: u32 = 4;
pub(crate) const BACKOFF_MAX: Duration = Duration::from_secs(3_600);
/// The time over which a host spreads the suspects that are all due, because it was down for longer than their backoffs.
const SPREAD: Duration = Duration::from_secs(15);
/// An actor that a host has had for more changes of the hosts counts as taken over at the oldest of these.
const PLACEMENTS_MAX: usize = 8;

/// Since when this host has had its actors. Times are uptimes.
#[derive(Debug, Default)]
pub(crate) struct Tenures {
    /// The latest changes of the hosts, the oldest first.
    placements: VecDeque<(Duration, Arc<Group>)>,
}

/// The store's clock at one uptime.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StoreTime {
    pub(crate) unix_ms: u64,
    pub(crate) uptime: Duration,
}

/// How a host runs the rows that it has read from a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Caution {
    None,
    /// It records the attempt of the first.
    Record,
    /// It records and saves each by itself.
    Isolate,
    /// It reads them again after this time.
    Wait(Duration),
}

impl Attempt {
    /// Plans the record for an attempt of `row` by the process `host`. `jitter` is between 0 and 1.
    pub(crate) fn new(row: &StoredMessage, host: impl Display, jitter: f64) -> Self {
        let earlier = unended(row);
        let shortest = BACKOFF_MIN.saturating_mul(GROWTH.saturating_pow(earlier)).min(BACKOFF_MAX / GROWTH);
        let delay = shortest.mul_f64(1.0 + f64::from(GROWTH - 1) * jitter);
        let number = earlier.saturating_add(1);
        Self {
            message: row.id,
            failures: row.failures,
            error: row.error.clone(),
            due_ms: row.due_ms,
            note: format!(
                "{}{number}: the process has died, or the handler is still running{}",
                Self::NOTE_PREFIX,
                at(host)
            ),
            delay_ms: whole_ms(delay),
        }
    }
}

impl Tenures {
    /// Records a change of the hosts.
    pub(crate) fn changed(&mut self, now: Duration, group: Arc<Group>) {
        if self.placements.len() == PLACEMENTS_MAX {
            self.placements.pop_front();
        }
        self.placements.push_back((now, group));
    }

    /// Returns when this host has taken over the actor of `key`, if `row` was due by then.
    pub(crate) fn inherited_at(&self, key: &Key, row: &StoredMessage, clock: StoreTime) -> Option<Duration> {
        let due_ms = row.due_ms.max(row.created_ms);
        let mut since = None;
        for (changed, group) in self.placements.iter().rev() {
            if since.is_some() && group.hosts(key).next() != Some(group.view.me()) {
                break;
            }
            if clock.at(*changed) < due_ms {
                return None;
            }
            since = Some(*changed);
        }
        since
    }
}

impl StoreTime {
    /// Returns the store's time at an earlier uptime.
    fn at(self, uptime: Duration) -> u64 {
        self.unix_ms.saturating_sub(self.uptime.saturating_sub(uptime).as_millis() as u64)
    }
}

impl Caution {
    /// Decides for the queue whose oldest row is `row`.
    pub(crate) fn of(now: Duration, row: &StoredMessage, inherited_at: Option<Duration>) -> Self {
        match (unended(row), inherited_at) {
            (0, None) => Self::None,
            (0, Some(_)) => Self::Record,
            (_, None) => Self::Isolate,
            (count, Some(since)) => {
                // An id is random, so each count takes other bits of it.
                let bits = row.id.0.rotate_right(count % 8 * 16) as u16;
                let offset = SPREAD * u32::from(bits) / u32::from(u16::MAX);
                let wait = (since + offset).saturating_sub(now);
                if wait.is_zero() { Self::Isolate } else { Self::Wait(wait) }
            }
        }
    }
}

/// Returns how many attempts of `row` in a row have never ended.
pub(crate) fn unended(row: &StoredMessage) -> u32 {
    let count = || row.error.as_deref()?.strip_prefix(Attempt::NOTE_PREFIX)?.split_once(':')?.0.parse().ok();
    count().unwrap_or(0)
}

/// Returns whether the process `host` has written the note of `row`.
pub(crate) fn is_noted_by(row: &StoredMessage, host: impl Display) -> bool {
    row.error.as_deref().is_some_and(|note| note.ends_with(&at(host)))
}

/// Makes a handler's error differ from every note.
pub(crate) fn unlike_a_note(error: String) -> String {
    if error.starts_with(Attempt::NOTE_PREFIX) { format!("error: {error}") } else { error }
}

fn at(host: impl Display) -> String {
    format!(", on {host}")
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::core::app::change::MessageId;
    use crate::core::membership::{
        MemberState::{self, Dead, Serving},
        ServiceId, View,
    };

    const SECOND: Duration = Duration::from_secs(1);

    fn row(created_ms: u64) -> StoredMessage {
        let id = MessageId(u128::MAX / 3);
        StoredMessage { id, position: 1, created_ms, due_ms: 0, failures: 7, error: None, body: Bytes::new() }
    }

    fn suspect(row: &StoredMessage) -> StoredMessage {
        StoredMessage { error: Some(Attempt::new(row, "n1", 0.0).note), ..row.clone() }
    }

    fn group(peer: MemberState) -> Arc<Group> {
        let view = View::example(&[(Serving, "actor/a/1"), (peer, "actor/a/1")]);
        Arc::new(Group::new(view.into(), &ServiceId { name: "actor/a".to_owned(), version: 1 }))
    }

    #[test]
    fn the_backoff_grows_up_to_an_hour_and_only_with_unended_attempts() {
        let mut row = row(0);
        for expected in [[5, 20], [20, 80], [80, 320], [320, 1_280], [900, 3_600], [900, 3_600]] {
            assert_eq!([0.0, 1.0].map(|jitter| Attempt::new(&row, "n1", jitter).delay_ms / 1_000), expected);
            row = suspect(&row);
        }
        assert!(is_noted_by(&row, "n1") && !is_noted_by(&row, "1"));
        row.error = row.error.map(unlike_a_note);
        assert_eq!(unended(&row), 0);
    }

    #[test]
    fn work_is_inherited_only_if_it_was_due_when_its_own_actor_came_here() {
        let both = group(Serving);
        let keys = (0..).map(|number| Key::new(number.to_string()).unwrap());
        let [kept, taken] = [true, false]
            .map(|is_own| keys.clone().find(|key| (both.hosts(key).next() == Some(both.view.me())) == is_own).unwrap());
        let mut tenures = Tenures::default();
        tenures.changed(10 * SECOND, both);
        tenures.changed(20 * SECOND, group(Dead));
        let clock = StoreTime { unix_ms: 130_000, uptime: 30 * SECOND };
        let inherited = |key| [110_000, 120_000, 120_001].map(|saved| tenures.inherited_at(key, &row(saved), clock));
        assert_eq!(inherited(&kept), [Some(10 * SECOND), None, None]);
        assert_eq!(inherited(&taken), [Some(20 * SECOND), Some(20 * SECOND), None]);
    }

    #[test]
    fn an_inherited_suspect_waits_for_its_random_time_and_then_runs_alone() {
        assert_eq!(Caution::of(SECOND, &row(0), None), Caution::None);
        assert_eq!(Caution::of(SECOND, &row(0), Some(SECOND)), Caution::Record);
        let suspect = suspect(&row(0));
        assert_eq!(Caution::of(SECOND, &suspect, None), Caution::Isolate);
        assert_eq!(Caution::of(SECOND, &suspect, Some(SECOND)), Caution::Wait(5 * SECOND));
        assert_eq!(Caution::of(6 * SECOND, &suspect, Some(SECOND)), Caution::Isolate);
    }
}
