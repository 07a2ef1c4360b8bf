//! The long polls that a host keeps for the watchers of one durable type (pure). Times are uptimes.
//!
//! A poll names the version that its node has, and is answered only with a state that cannot be older:
//!
//! 1. A read answers only the polls that came before it. If a round ends meanwhile, what it has found does not count as current.
//! 2. A version is current only after a round or a read during all of which the host was [settled and without rivals](Trust).
//!    A failed round and a change of the hosts void that.
//! 3. A saved record is passed on only to a poll whose version has led to it by this host's own rounds. Versions are never ordered.
//! 4. A version is checked every 20 s, which answers its polls. One that is not current is checked every 2 s.

mod history;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use self::history::History;
use super::change::StateChange;
use crate::key::Key;

pub(crate) const ANSWER_INTERVAL: Duration = Duration::from_secs(20);
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(2);
pub(crate) const ACTORS_MAX: usize = 100_000;
pub(crate) const POLLS_MAX: usize = 500_000;
/// So few reads run at once that a call never queues behind many.
const READS_MAX: usize = 32;
/// 5,000 reads a second, of which 50 may start together.
const READ_SPACING: Duration = Duration::from_micros(200);
const READ_BURST: Duration = Duration::from_millis(10);
/// How long an actor without polls is remembered, because its watchers poll again after each answer.
const LINGER: Duration = Duration::from_secs(1);
/// The records that are kept for those polls.
const RECORD_BYTES_MAX: usize = 64 << 20;

/// A wire type: what a node asks.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Question {
    /// The version that the node has.
    pub(crate) version: Option<u64>,
    /// Whether it needs a read that starts from now on. Such a poll is not parked.
    pub(crate) is_fresh: bool,
    /// The streams that share the poll.
    pub(crate) streams: u32,
}

/// A wire type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Answer {
    State {
        version: u64,
        record: Option<Bytes>,
    },
    /// The node has the state of this version.
    Unchanged {
        version: u64,
    },
    Failed(String),
    Full,
    Departing,
}

/// Whether the host was settled, and expected no rival, during all of a round or a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trust {
    Sole,
    Doubtful,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PollId(u64);

/// A running read of the store.
#[derive(Debug)]
pub(crate) struct WatchRead {
    pub(crate) key: Key,
    /// If the store has this version, the record is not needed.
    pub(crate) likely: Option<u64>,
    last_poll: PollId,
    wake_ups: u64,
    /// Whether it answers its polls also if nothing has changed.
    confirms: bool,
}

/// What a read has found.
#[derive(Debug)]
pub(crate) enum Found {
    /// The likely one.
    Version(u64),
    State {
        version: u64,
        record: Option<Bytes>,
    },
}

/// The answers to send, each with its poll's port.
pub(crate) type Answers<P> = Vec<(P, Answer)>;

/// The watched actors of one type.
#[derive(Debug)]
pub(crate) struct Watches<P> {
    actors: BTreeMap<Key, Watched<P>>,
    /// What each actor needs next, for each [`Urgency`].
    agenda: [BTreeSet<(Duration, Key)>; 2],
    last_poll: PollId,
    polls: usize,
    streams: u64,
    record_bytes: usize,
    reads: usize,
    next_read: Duration,
}

#[derive(Debug)]
struct Watched<P> {
    polls: BTreeMap<PollId, Parked<P>>,
    history: History,
    knowledge: Knowledge,
    /// Until then, a write whose outcome is unknown may still arrive at the store.
    late_write_until: Duration,
    is_reading: bool,
    wake_ups: u64,
    appointment: Option<(Urgency, Duration)>,
}

#[derive(Debug)]
struct Parked<P> {
    port: P,
    question: Question,
    since: Duration,
}

/// What a host knows about the latest version of its history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Knowledge {
    Void,
    /// It was the store's at this time, but another host may have written since.
    Checked(Duration),
    Current,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Urgency {
    /// A watcher waits for an item.
    Awaited,
    Routine,
}

impl<P> Watches<P> {
    pub(crate) fn new() -> Self {
        Self {
            actors: BTreeMap::new(),
            agenda: Default::default(),
            last_poll: PollId(0),
            polls: 0,
            streams: 0,
            record_bytes: 0,
            reads: 0,
            next_read: Duration::ZERO,
        }
    }

    pub(crate) fn register(&mut self, now: Duration, key: &Key, question: Question, port: P) -> (PollId, Answers<P>) {
        self.last_poll.0 += 1;
        let id = self.last_poll;
        if self.polls >= POLLS_MAX || (self.actors.len() >= ACTORS_MAX && !self.actors.contains_key(key)) {
            return (id, vec![(port, Answer::Full)]);
        }
        self.actors.entry(key.clone()).or_insert_with(Watched::new);
        let answers = self.update(now, key, |actor| {
            actor.polls.insert(id, Parked { port, question, since: now });
            actor.follow_history()
        });
        (id, answers)
    }

    /// Removes a poll, unless it has been answered.
    pub(crate) fn cancel(&mut self, now: Duration, key: &Key, poll: PollId) {
        self.update(now, key, |actor| {
            actor.polls.remove(&poll);
            Vec::new()
        });
    }

    /// Takes in a round that has written.
    pub(crate) fn saved(
        &mut self,
        now: Duration,
        key: &Key,
        versions: (u64, u64),
        state: &StateChange,
        trust: Trust,
    ) -> Answers<P> {
        let has_room = self.record_bytes < RECORD_BYTES_MAX;
        self.update(now, key, |actor| {
            actor.wake_ups += 1;
            actor.history.advance(versions, state);
            // An earlier write can no longer have its expected version.
            actor.late_write_until = Duration::ZERO;
            actor.learn(now, trust);
            let answers = actor.follow_history();
            if !has_room {
                actor.history.forget_record();
            }
            answers
        })
    }

    /// Takes in a round that has failed. Its write `may_be_late` if the store has not confirmed the failure.
    pub(crate) fn failed(&mut self, now: Duration, key: &Key, may_be_late: bool) {
        self.update(now, key, |actor| {
            actor.void();
            if may_be_late {
                actor.late_write_until = now + ANSWER_INTERVAL;
            }
            Vec::new()
        });
    }

    /// Takes in that other hosts may have written, or no longer do.
    pub(crate) fn void_all(&mut self, now: Duration) {
        for key in Vec::from_iter(self.actors.keys().cloned()) {
            self.failed(now, &key, false);
        }
    }

    /// Returns the next read. Without one, returns when to ask again unless something happens.
    pub(crate) fn begin_read(&mut self, now: Duration) -> Result<WatchRead, Option<Duration>> {
        loop {
            let firsts = self.agenda.iter().filter_map(BTreeSet::first);
            let Some((_, key)) = firsts.clone().find(|(at, _)| *at <= now).cloned() else {
                return Err(firsts.map(|(at, _)| *at).min());
            };
            if self.actors[&key].polls.is_empty() {
                self.remove(&key);
                continue;
            }
            if self.reads == READS_MAX {
                return Err(None);
            }
            if self.next_read > now + READ_BURST {
                return Err(Some(self.next_read - READ_BURST));
            }
            self.next_read = self.next_read.max(now) + READ_SPACING;
            self.reads += 1;
            let read = self.actors[&key].plan_read(now, key.clone(), self.last_poll);
            self.update(now, &key, |actor| {
                actor.is_reading = true;
                Vec::new()
            });
            return Ok(read);
        }
    }

    pub(crate) fn end_read(
        &mut self,
        now: Duration,
        read: &WatchRead,
        found: &Result<Found, String>,
        trust: Trust,
    ) -> Answers<P> {
        self.reads -= 1;
        self.update(now, &read.key, |actor| {
            actor.is_reading = false;
            let mut answers = actor.answer_each(|id, question, history| {
                if id <= read.last_poll { answer_by_read(question, history, read, found) } else { None }
            });
            match found {
                Ok(found) if actor.wake_ups == read.wake_ups => {
                    actor.history.observe(found.version());
                    actor.learn(now, trust);
                }
                Ok(_) => {}
                Err(_) => actor.void(),
            }
            answers.extend(actor.follow_history());
            answers
        })
    }

    pub(crate) fn contains(&self, key: &Key) -> bool {
        self.actors.contains_key(key)
    }

    pub(crate) fn actors(&self) -> usize {
        self.actors.len()
    }

    pub(crate) fn streams(&self) -> u64 {
        self.streams
    }

    /// Changes an actor, if it is watched, and plans what it needs next.
    fn update(&mut self, now: Duration, key: &Key, change: impl FnOnce(&mut Watched<P>) -> Answers<P>) -> Answers<P> {
        let Some(actor) = self.actors.get_mut(key) else { return Vec::new() };
        let was_unwatched = actor.polls.is_empty();
        self.polls -= actor.polls.len();
        self.streams -= actor.streams();
        self.record_bytes -= actor.history.record_bytes();
        let answers = change(actor);
        self.polls += actor.polls.len();
        self.streams += actor.streams();
        self.record_bytes += actor.history.record_bytes();
        let before = actor.appointment.take();
        if let Some((urgency, at)) = before {
            self.agenda[urgency as usize].remove(&(at, key.clone()));
        }
        actor.appointment = match (before, actor.next_appointment(now)) {
            (Some(kept), _) if was_unwatched && actor.polls.is_empty() && answers.is_empty() => Some(kept),
            // An actor keeps its place in the queue of reads.
            (Some((was, since)), Some((urgency, at))) if was == urgency && at <= now => Some((urgency, since.min(at))),
            (_, next) => next,
        };
        if let Some((urgency, at)) = actor.appointment {
            self.agenda[urgency as usize].insert((at, key.clone()));
        }
        answers
    }

    fn remove(&mut self, key: &Key) {
        let Some(actor) = self.actors.remove(key) else { return };
        self.record_bytes -= actor.history.record_bytes();
        if let Some((urgency, at)) = actor.appointment {
            self.agenda[urgency as usize].remove(&(at, key.clone()));
        }
    }
}

impl<P> Watched<P> {
    fn new() -> Self {
        Self {
            polls: BTreeMap::new(),
            history: History::default(),
            knowledge: Knowledge::Void,
            late_write_until: Duration::ZERO,
            is_reading: false,
            wake_ups: 0,
            appointment: None,
        }
    }

    fn streams(&self) -> u64 {
        self.polls.values().map(|poll| u64::from(poll.question.streams)).sum()
    }

    fn void(&mut self) {
        self.wake_ups += 1;
        self.knowledge = Knowledge::Void;
    }

    fn learn(&mut self, now: Duration, trust: Trust) {
        let is_current = trust == Trust::Sole && now >= self.late_write_until;
        self.knowledge = if is_current { Knowledge::Current } else { Knowledge::Checked(now) };
    }

    /// Passes on the latest record, and moves the polls that have that state to its latest version.
    fn follow_history(&mut self) -> Answers<P> {
        self.answer_each(|_, question, history| {
            let version = question.version.filter(|_| !question.is_fresh)?;
            if history.has_state_of(version) {
                question.version = history.latest();
            }
            history.state_after(version).map(|(version, record)| Answer::State { version, record })
        })
    }

    /// Removes the polls for which `answer` has one.
    fn answer_each(&mut self, answer: impl Fn(PollId, &mut Question, &History) -> Option<Answer>) -> Answers<P> {
        let mut found = Vec::new();
        for (id, poll) in &mut self.polls {
            found.extend(answer(*id, &mut poll.question, &self.history).map(|answer| (*id, answer)));
        }
        found.into_iter().filter_map(|(id, answer)| Some((self.polls.remove(&id)?.port, answer))).collect()
    }

    fn plan_read(&self, now: Duration, key: Key, last_poll: PollId) -> WatchRead {
        let mut versions = self.polls.values().map(|poll| poll.question.version);
        let likely = versions.next().flatten().filter(|first| versions.all(|other| other == Some(*first)));
        let confirms = self.answer_at().is_some_and(|at| at <= now);
        WatchRead { key, likely, last_poll, wake_ups: self.wake_ups, confirms }
    }

    fn answer_at(&self) -> Option<Duration> {
        self.polls.first_key_value().map(|(_, oldest)| oldest.since + ANSWER_INTERVAL)
    }

    /// Returns when to read the store, or to forget an actor without polls.
    fn next_appointment(&self, now: Duration) -> Option<(Urgency, Duration)> {
        if self.is_reading {
            return None;
        }
        let Some(answer_at) = self.answer_at() else { return Some((Urgency::Routine, now + LINGER)) };
        let is_known = |question: Question| question.version.is_some() && question.version == self.history.latest();
        if self.polls.values().any(|poll| poll.question.is_fresh) {
            return Some((Urgency::Awaited, now));
        }
        match self.knowledge {
            Knowledge::Void => Some((Urgency::Routine, now)),
            _ if !self.polls.values().all(|poll| is_known(poll.question)) => Some((Urgency::Awaited, now)),
            Knowledge::Checked(at) => Some((Urgency::Routine, answer_at.min(at + CHECK_INTERVAL))),
            Knowledge::Current => Some((Urgency::Routine, answer_at)),
        }
    }
}

impl Found {
    fn version(&self) -> u64 {
        match self {
            Self::Version(version) | Self::State { version, .. } => *version,
        }
    }
}

/// Returns the answer to a poll that came before `read`, unless it has to wait.
fn answer_by_read(
    question: &Question,
    history: &History,
    read: &WatchRead,
    found: &Result<Found, String>,
) -> Option<Answer> {
    let found = match found {
        Ok(found) => found,
        Err(error) => return Some(Answer::Failed(error.clone())),
    };
    let has_state =
        |own: &u64| *own == found.version() || (history.has_state_of(*own) && history.has_state_of(found.version()));
    match (question.version.filter(has_state), found) {
        (Some(version), _) => (question.is_fresh || read.confirms).then_some(Answer::Unchanged { version }),
        (None, Found::State { version, record }) => Some(Answer::State { version: *version, record: record.clone() }),
        (None, Found::Version(_)) => None,
    }
}
