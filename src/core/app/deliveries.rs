//! Which queues a host delivers at a time, and when it retries a message (pure).
//!
//! Actors take turns. Each runs one delivery at a time, and has a small share of the table, until its handlers have shown that they
//! succeed quickly. Timers, messages and retries have a [`Lane`] each, both at an actor and at its host.
//!
//! All of this may be forgotten, because the poll finds each queue again.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use super::change::QueueId;
use crate::key::Key;

/// An actor is slow once a delivery has held it for this long. It then gains nothing from shared saves.
pub(crate) const SLOW_AFTER: Duration = Duration::from_secs(1);

/// Each running queue has a task and its oldest messages in memory. So many actors can hang in messages before others wait, and as many
/// in timers.
const RUNNING_MAX: usize = 10_000;
/// The part of that for the deliveries beside each actor's first.
const FURTHER_MAX: usize = RUNNING_MAX / 4;
/// Enough for the messages to one actor to share its saves.
const RUNNING_PER_ACTOR_MAX: usize = 64;
/// The actors that may wait in each lane of the host.
const WAITING_ACTORS_MAX: usize = 50_000;
const REMEMBERED_MAX: usize = 100_000;
/// How long an actor's pace is remembered beyond the time at which its next queue is expected.
const REMEMBERED_FOR: Duration = Duration::from_secs(60);
const BACKOFF_MIN: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(60);
const NAMED_DELAY_MAX: Duration = Duration::from_secs(24 * 3_600);

/// A kind of work. A backlog in one lane holds up no other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lane {
    Timers,
    Messages,
    /// At the host, this also has all other work of the actors whose last attempt has failed. It gets at most [half](failing_share) of each limit.
    Retries,
}

/// What an actor's latest attempt has shown.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Pace {
    #[default]
    Unknown,
    Quick,
    Slow,
    Failing,
}

/// The limit that a running delivery counts towards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Pool {
    First(Lane),
    Further,
}

/// A running delivery. Return it to [`Deliveries::finished`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Delivery {
    pub(crate) key: Key,
    pub(crate) queue: String,
    pub(crate) lane: Lane,
    pool: Pool,
    /// The turn of its lane that it has used.
    ticket: u64,
}

/// The queues of one type that may have a due message.
#[derive(Debug, Default)]
pub(crate) struct Deliveries {
    actors: BTreeMap<Key, Actor>,
    /// The paces of actors that have no queue here, but soon will. Each has the time until which it is kept.
    remembered: BTreeMap<Key, (Pace, Duration)>,
    /// For each pool, the lanes of actors that can start a queue, by their tickets.
    ready: [BTreeMap<u64, (Key, Lane)>; 4],
    running: [usize; 4],
    /// Whether handlers need permits. An actor runs one handler at a time, so only one of its deliveries may then ask for a permit.
    has_permits: bool,
    room: Room,
}

/// The use of the table.
#[derive(Debug, Default)]
struct Room {
    /// For each lane of the host, the lanes of actors that have a waiting queue.
    firsts: [usize; 3],
    /// The queues that wait behind those.
    extras: usize,
    last_ticket: u64,
}

#[derive(Debug, Default)]
struct Actor {
    /// The queues that wait or run.
    names: BTreeSet<String>,
    lanes: [Waiting; 3],
    /// The running queues that were woken since they started.
    woken: BTreeMap<String, Lane>,
    running: BTreeSet<String>,
    /// The running queue that has a permit, or waits for one.
    needs_permit: Option<String>,
    pace: Pace,
    remembered_until: Option<Duration>,
}

#[derive(Debug, Default)]
struct Waiting {
    names: VecDeque<String>,
    /// Its place in the order of turns.
    ticket: u64,
}

impl Lane {
    const ALL: [Self; 3] = [Self::Timers, Self::Messages, Self::Retries];

    /// Returns the lane of an entry of the poll. That cannot tell the retry of a timer, or of a message with others behind it.
    pub(crate) fn of(queue: &str, due_ms: u64) -> Self {
        if QueueId::is_timed(queue) {
            Self::Timers
        } else if due_ms == 0 {
            Self::Messages
        } else {
            Self::Retries
        }
    }
}

impl Pace {
    /// Returns the host's lane for the work in an actor's `lane`.
    fn at_host(self, lane: Lane) -> Lane {
        if self == Self::Failing { Lane::Retries } else { lane }
    }
}

impl Pool {
    const ALL: [Self; 4] =
        [Self::First(Lane::Timers), Self::First(Lane::Messages), Self::First(Lane::Retries), Self::Further];

    fn index(self) -> usize {
        match self {
            Self::First(lane) => lane as usize,
            Self::Further => Lane::ALL.len(),
        }
    }
}

impl Deliveries {
    pub(crate) fn new(has_permits: bool) -> Self {
        Self { has_permits, ..Self::default() }
    }

    /// Notes that a queue may have a due message. If it is running, it runs again.
    pub(crate) fn wake(&mut self, now: Duration, key: &Key, queue: String, lane: Lane) {
        self.update(key, |actor, room| {
            if actor.running.contains(&queue) {
                actor.woken.insert(queue, lane);
            } else if !actor.names.contains(&queue) {
                actor.admit(now, queue, lane, room);
            }
        });
    }

    /// Returns the next queue to deliver.
    pub(crate) fn start(&mut self) -> Option<Delivery> {
        let open = Pool::ALL.into_iter().filter(|pool| self.is_open(*pool));
        let candidates = open.filter_map(|pool| Some((self.ready[pool.index()].first_key_value()?, pool)));
        let ((&ticket, (key, lane)), pool) = candidates.min_by_key(|((ticket, _), _)| **ticket)?;
        let key = key.clone();
        let lane = *lane;
        self.running[pool.index()] += 1;
        let has_permits = self.has_permits;
        let queue = self.update(&key, |actor, room| actor.start(lane, has_permits, room));
        Some(Delivery { key, queue, lane, pool, ticket })
    }

    /// Moves a queue that has turned out to be a retry to that lane, and gives its turn to the next queue of its former one.
    /// Returns false if it should run now, because it holds up none there, or because the retries are full.
    pub(crate) fn move_to_retries(&mut self, delivery: &Delivery) -> bool {
        let Delivery { key, queue, lane, ticket, .. } = delivery;
        if *lane == Lane::Retries || self.is_full(key, Lane::Retries) {
            return false;
        }
        self.update(key, |actor, _| {
            let waiting = &mut actor.lanes[*lane as usize];
            if waiting.names.is_empty() {
                return false;
            }
            waiting.ticket = *ticket;
            actor.woken.insert(queue.clone(), Lane::Retries);
            true
        })
    }

    pub(crate) fn finished(&mut self, now: Duration, delivery: Delivery) {
        let Delivery { key, queue, pool, .. } = delivery;
        self.running[pool.index()] -= 1;
        self.update(&key, |actor, room| {
            actor.needs_permit.take_if(|name| *name == queue);
            actor.running.remove(&queue);
            actor.names.remove(&queue);
            if let Some(lane) = actor.woken.remove(&queue) {
                actor.admit(now, queue, lane, room);
            }
        });
    }

    /// Records that a delivery only waits for its saves, and needs no permit any more.
    pub(crate) fn handled(&mut self, delivery: &Delivery) {
        if self.has_permits {
            self.update(&delivery.key, |actor, _| actor.needs_permit.take_if(|queue| *queue == delivery.queue));
        }
    }

    /// Records that a handler has succeeded after this time.
    pub(crate) fn succeeded(&mut self, key: &Key, took: Duration) {
        let pace = if took < SLOW_AFTER { Pace::Quick } else { Pace::Slow };
        if self.pace(key) != pace {
            self.update(key, |actor, room| actor.set_pace(pace, room));
        }
    }

    /// Records that a delivery has held its actor for [`SLOW_AFTER`].
    pub(crate) fn slowed(&mut self, key: &Key) {
        if self.pace(key) != Pace::Failing {
            self.update(key, |actor, room| actor.set_pace(Pace::Slow, room));
        }
    }

    /// Records that an attempt has failed, and when it is retried. The wake-ups during the attempt are void.
    pub(crate) fn failed(&mut self, key: &Key, queue: &str, retry_at: Duration) {
        self.update(key, |actor, _| actor.woken.remove(queue));
        self.set_failing(key, retry_at);
    }

    fn set_failing(&mut self, key: &Key, retry_at: Duration) {
        self.update(key, |actor, room| {
            actor.set_pace(Pace::Failing, room);
            actor.remember(retry_at);
        });
    }

    /// Records that the store has a failed message for an actor. That decides only if this host has seen no attempt of it lately.
    pub(crate) fn presume_failing(&mut self, now: Duration, key: &Key) {
        let remembered = self.remembered.get(key).map(|(pace, _)| *pace);
        if remembered.unwrap_or_else(|| self.pace(key)) == Pace::Unknown {
            self.set_failing(key, now);
        }
    }

    /// Returns whether an actor may keep more than one running delivery.
    pub(crate) fn is_quick(&self, key: &Key) -> bool {
        self.pace(key) == Pace::Quick
    }

    /// Returns the host's lane for the work in an actor's `lane`.
    pub(crate) fn lane_at_host(&self, key: &Key, lane: Lane) -> Lane {
        self.pace(key).at_host(lane)
    }

    /// Returns whether a queue waits or runs.
    pub(crate) fn contains(&self, key: &Key, queue: &str) -> bool {
        self.actors.get(key).is_some_and(|actor| actor.names.contains(queue))
    }

    /// Counts the queues of one actor that have not started.
    pub(crate) fn waiting(&self, key: &Key) -> usize {
        self.actors.get(key).map_or(0, |actor| actor.names.len() - actor.running.len())
    }

    /// Returns whether an actor has used up its share of a lane.
    pub(crate) fn is_full(&self, key: &Key, lane: Lane) -> bool {
        let Some(actor) = self.actors.get(key) else { return false };
        let length = actor.lanes[lane as usize].names.len();
        length > 0 && !self.room.admits_extra(actor.pace, length, 0)
    }

    /// Returns whether the poll for this lane should pause, so that wake-ups still find room.
    pub(crate) fn is_crowded(&self, lane: Lane) -> bool {
        self.room.firsts[lane as usize] > WAITING_ACTORS_MAX * 9 / 10
    }

    /// Forgets the paces of the actors whose queues have not come back.
    pub(crate) fn prune(&mut self, now: Duration) {
        self.remembered.retain(|_, (_, until)| now < *until);
    }

    fn pace(&self, key: &Key) -> Pace {
        self.actors.get(key).map_or(Pace::Unknown, |actor| actor.pace)
    }

    fn is_open(&self, pool: Pool) -> bool {
        let own = self.running[pool.index()];
        let timers = self.running[Pool::First(Lane::Timers).index()];
        let has_room = self.running.iter().sum::<usize>() - timers < RUNNING_MAX;
        match pool {
            Pool::First(Lane::Timers) => own < RUNNING_MAX,
            Pool::First(Lane::Messages) => has_room,
            Pool::First(Lane::Retries) => has_room && own < failing_share(RUNNING_MAX),
            Pool::Further => has_room && own < FURTHER_MAX,
        }
    }

    /// Changes an actor. Its own queues are not counted in the room that `change` sees.
    fn update<T>(&mut self, key: &Key, change: impl FnOnce(&mut Actor, &mut Room) -> T) -> T {
        let actor = self.actors.entry(key.clone()).or_insert_with(|| Actor::new(self.remembered.remove(key)));
        for (lane, waiting) in actor.waiting() {
            self.room.firsts[actor.pace.at_host(lane) as usize] -= 1;
            self.room.extras -= waiting.names.len() - 1;
            if let Some(pool) = actor.pool(lane) {
                self.ready[pool.index()].remove(&waiting.ticket);
            }
        }
        let result = change(actor, &mut self.room);
        for (lane, waiting) in actor.waiting() {
            self.room.firsts[actor.pace.at_host(lane) as usize] += 1;
            self.room.extras += waiting.names.len() - 1;
            if let Some(pool) = actor.pool(lane) {
                self.ready[pool.index()].insert(waiting.ticket, (key.clone(), lane));
            }
        }
        if actor.names.is_empty() {
            if let Some(until) = actor.remembered_until.filter(|_| self.remembered.len() < REMEMBERED_MAX) {
                self.remembered.insert(key.clone(), (actor.pace, until));
            }
            self.actors.remove(key);
        }
        result
    }
}

impl Room {
    /// Returns whether a queue may wait behind `length` others of its lane, if `uncounted` further ones are in the table.
    fn admits_extra(&self, pace: Pace, length: usize, uncounted: usize) -> bool {
        let (length_max, extras_max) = match pace {
            Pace::Quick => (10_000, 50_000),
            Pace::Unknown => (1_000, 25_000),
            Pace::Slow | Pace::Failing => (250, 12_500),
        };
        length < length_max && self.extras + uncounted < extras_max
    }

    fn next_ticket(&mut self) -> u64 {
        self.last_ticket += 1;
        self.last_ticket
    }
}

impl Actor {
    fn new(remembered: Option<(Pace, Duration)>) -> Self {
        let (pace, remembered_until) = remembered.unzip();
        Self { pace: pace.unwrap_or_default(), remembered_until, ..Self::default() }
    }

    fn waiting(&self) -> impl Iterator<Item = (Lane, &Waiting)> {
        Lane::ALL.into_iter().zip(&self.lanes).filter(|(_, waiting)| !waiting.names.is_empty())
    }

    /// Returns the pool in which the next queue of `lane` would run, unless the actor has all the deliveries that it may.
    fn pool(&self, lane: Lane) -> Option<Pool> {
        match self.running.len() {
            0 => Some(Pool::First(self.pace.at_host(lane))),
            1..RUNNING_PER_ACTOR_MAX if self.pace == Pace::Quick && self.needs_permit.is_none() => Some(Pool::Further),
            _ => None,
        }
    }

    fn admit(&mut self, now: Duration, queue: String, lane: Lane, room: &mut Room) {
        let waiting = &mut self.lanes[lane as usize];
        let has_room = match waiting.names.len() {
            0 => room.firsts[self.pace.at_host(lane) as usize] < WAITING_ACTORS_MAX,
            length => room.admits_extra(self.pace, length, length - 1),
        };
        if !has_room {
            self.remember(now);
            return;
        }
        if waiting.names.is_empty() {
            waiting.ticket = room.next_ticket();
        }
        waiting.names.push_back(queue.clone());
        self.names.insert(queue);
    }

    fn start(&mut self, lane: Lane, has_permits: bool, room: &mut Room) -> String {
        let waiting = &mut self.lanes[lane as usize];
        let queue = waiting.names.pop_front().expect("a ready lane has a waiting queue");
        waiting.ticket = room.next_ticket();
        self.running.insert(queue.clone());
        self.needs_permit = has_permits.then(|| queue.clone());
        queue
    }

    /// Sets the pace, and drops the queues beyond its share.
    fn set_pace(&mut self, pace: Pace, room: &Room) {
        self.pace = pace;
        for waiting in &mut self.lanes {
            while let length @ 2.. = waiting.names.len()
                && !room.admits_extra(pace, length - 1, length - 2)
                && let Some(queue) = waiting.names.pop_back()
            {
                self.names.remove(&queue);
            }
        }
    }

    fn remember(&mut self, expected_at: Duration) {
        self.remembered_until = self.remembered_until.max(Some(expected_at + REMEMBERED_FOR));
    }
}

/// Returns the part of a limit that the actors whose last attempt has failed may use.
pub(crate) fn failing_share(limit: usize) -> usize {
    (limit / 2).max(1)
}

/// Returns the pause after a failure that `earlier` others have preceded, unless its handler has `named` one. `jitter` is between 0 and 1.
///
/// It is at least what the attempt `took`, so that a hanging handler leaves its actor time for other calls.
pub(crate) fn retry_delay(earlier: u32, took: Duration, named: Option<Duration>, jitter: f64) -> Duration {
    if let Some(delay) = named {
        return delay.clamp(BACKOFF_MIN, NAMED_DELAY_MAX);
    }
    let backoff = BACKOFF_MIN.saturating_mul(2u32.saturating_pow(earlier)).min(BACKOFF_MAX);
    backoff.mul_f64(0.75 + jitter / 4.0).max(took).min(BACKOFF_MAX)
}
