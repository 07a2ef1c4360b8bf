//! A model of messages, timers and idempotency keys. Rival instances of two actors share a store, which delays, loses and reorders
//! their requests, and applies writes long after their senders have given up.
//!
//! An actor's state is the list of its saved events, so the guarantees are properties of two lists and the rows that remain.

use std::collections::{BTreeSet, VecDeque};

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::*;
use crate::core::app::{
    change::{MessageId, NewMessage, NewOutcome, QueueId, StateChange},
    message_tables::MessageTables,
};

const ACTOR: &str = "a";
const TIMER: &str = "timer:t";
const PEER: &str = "a/peer";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Event {
    Sent(MessageId),
    Received(MessageId),
    Set(MessageId),
    Cancelled,
    Fired(MessageId),
    Once(u64),
}

/// A rule that the model leaves out, to show that it needs it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Omission {
    ReadValidation,
    VersionCheck,
}

#[derive(Default)]
struct Database {
    states: [(u64, Vec<Event>); 2],
    tables: MessageTables,
    /// What each write would save, by the number in its state.
    drafts: Vec<Vec<Event>>,
    omission: Option<Omission>,
}

struct Instance {
    actor: usize,
    commits: Commits<()>,
    state: Option<(Vec<Event>, Epoch)>,
    round: Option<Round<()>>,
    /// The store's answer to the round, on its way.
    reply: Option<Option<u64>>,
    /// Each with the events that it allows, once the store has answered.
    reads: Vec<(RowRead, Option<VecDeque<Event>>)>,
    /// A running handler.
    handler: Option<(Event, Option<RowRead>)>,
}

fn queue(actor: usize, name: &str) -> QueueId {
    QueueId { actor: ACTOR, id: actor.to_string(), name: name.to_owned() }
}

impl Database {
    fn write(&mut self, actor: usize, round: &Round<()>) -> Option<u64> {
        let (version, events) = &mut self.states[actor];
        if *version != round.expected && self.omission != Some(Omission::VersionCheck) {
            return None;
        }
        let Some(change) = &round.change else { return Some(*version) };
        self.tables.commit(ACTOR, &actor.to_string(), change, 0)?;
        let StateChange::Save(draft) = &change.state else { panic!("each change has an event") };
        events.clone_from(&self.drafts[serde_json::from_slice::<usize>(draft).unwrap()]);
        *version += 1;
        Some(*version)
    }

    fn ids(&self, actor: usize, name: &str) -> Vec<MessageId> {
        self.tables.head(&queue(actor, name), usize::MAX, 0).messages.iter().map(|row| row.id).collect()
    }

    fn read(&self, actor: usize, rows: &RowSet) -> VecDeque<Event> {
        match rows {
            RowSet::Queue(name) if name == TIMER => self.ids(actor, name).into_iter().map(Event::Fired).collect(),
            RowSet::Queue(name) => self.ids(actor, name).into_iter().map(Event::Received).collect(),
            RowSet::Outcome(key) if self.tables.outcome(ACTOR, &actor.to_string(), key, 0).is_some() => VecDeque::new(),
            RowSet::Outcome(key) => [Event::Once(key.parse().unwrap())].into(),
        }
    }

    fn check(&self, actor: usize) -> Result<(), &'static str> {
        let mut received = Vec::new();
        let mut timer = None;
        let mut keys = BTreeSet::new();
        for event in &self.states[actor].1 {
            match *event {
                Event::Received(id) => received.push(id),
                Event::Set(id) => timer = Some(id),
                Event::Fired(id) if timer != Some(id) => return Err("a timer fired that was not set"),
                Event::Fired(_) | Event::Cancelled => timer = None,
                Event::Once(key) if !keys.insert(key) => return Err("a key took effect twice"),
                Event::Once(_) | Event::Sent(_) => {}
            }
        }
        if self.ids(actor, TIMER) != Vec::from_iter(timer) {
            return Err("the timer's row differs from its last setting");
        }
        received.extend(self.ids(actor, PEER));
        let sent = self.states[1 - actor].1.iter().copied().filter(|event| matches!(event, Event::Sent(_)));
        if sent.ne(received.into_iter().map(Event::Sent)) {
            return Err("the received and pending messages differ from those that were sent");
        }
        Ok(())
    }
}

impl Instance {
    fn new(actor: usize) -> Self {
        Self { actor, commits: Commits::new(), state: None, round: None, reply: None, reads: Vec::new(), handler: None }
    }

    fn step_read(&mut self, database: &Database, rng: &mut StdRng, key: u64) {
        let index = rng.random_range(0..3);
        match self.reads.get_mut(index) {
            Some((read, result @ None)) => *result = Some(database.read(self.actor, &read.rows)),
            Some((_, Some(events))) if events.is_empty() => drop(self.reads.remove(index)),
            Some(_) => {}
            None => {
                let rows = match rng.random_range(0..3) {
                    0 => RowSet::Queue(TIMER.to_owned()),
                    1 => RowSet::Queue(PEER.to_owned()),
                    _ => RowSet::Outcome(key.to_string()),
                };
                self.reads.extend(self.commits.begin_read(rows).map(|read| (read, None)));
            }
        }
    }

    fn start_handler(&mut self, database: &Database, rng: &mut StdRng) {
        if self.state.as_ref().is_none_or(|(_, epoch)| *epoch != self.commits.epoch()) {
            let (version, events) = database.states[self.actor].clone();
            self.state = Some((events, self.commits.loaded(version)));
        }
        let id = MessageId(rng.random());
        let choice = rng.random_range(0..12);
        self.handler = match (choice, self.reads.get_mut(choice % 3)) {
            (0, _) => Some((Event::Sent(id), None)),
            (1, _) => Some((Event::Set(id), None)),
            (2, _) => Some((Event::Cancelled, None)),
            (_, Some((read, Some(events)))) => {
                if !self.commits.is_valid(read) && database.omission != Some(Omission::ReadValidation) {
                    events.clear();
                }
                events.pop_front().map(|event| (event, Some(read.clone())))
            }
            _ => None,
        };
    }

    fn finish_handler(&mut self, database: &mut Database, rng: &mut StdRng) {
        let (event, read) = self.handler.take().unwrap();
        let mut change = self.change(event, rng);
        let (events, epoch) = self.state.as_mut().unwrap();
        let succeeds = rng.random_bool(0.9);
        if succeeds {
            events.push(event);
        }
        change.state = StateChange::Save(database.drafts.len().to_string().into());
        database.drafts.push(events.clone());
        if let Admitted::Start(round) = self.commits.handled(*epoch, (), succeeds.then_some(change), read.as_ref()) {
            self.round = Some(round);
        }
    }

    fn change(&self, event: Event, rng: &mut StdRng) -> Change {
        let message = |queue, id| NewMessage { queue, id, delay_ms: None, at_ms: None, body: "".into() };
        let mut change = Change::default();
        match event {
            Event::Sent(id) => change.sent.push(message(queue(1 - self.actor, PEER), id)),
            Event::Received(id) => change.consumed = [(PEER.to_owned(), vec![id])].into(),
            Event::Fired(id) => change.consumed = [(TIMER.to_owned(), vec![id])].into(),
            Event::Set(id) => change.timers = [(TIMER.to_owned(), Some(message(queue(self.actor, TIMER), id)))].into(),
            Event::Cancelled if rng.random() => change.cancel_all_timers(),
            Event::Cancelled => change.timers = [(TIMER.to_owned(), None)].into(),
            Event::Once(key) => {
                change.outcomes = [(key.to_string(), NewOutcome { retention_ms: 1, record: "".into() })].into()
            }
        }
        change
    }

    fn step_round(&mut self, database: &mut Database) {
        match self.reply.take() {
            Some(Some(version)) => self.round = self.commits.succeeded(version),
            Some(None) => drop(self.commits.failed()),
            None => self.reply = self.round.take().map(|round| database.write(self.actor, &round)),
        }
    }
}

/// Returns all saved events.
fn run(seed: u64, omission: Option<Omission>) -> Result<Vec<Event>, &'static str> {
    let rng = &mut StdRng::seed_from_u64(seed);
    let mut database = Database { omission, ..Database::default() };
    let mut instances: Vec<_> = (0..rng.random_range(2..=5)).map(|number| Instance::new(number % 2)).collect();
    let mut late = Vec::new();
    for step in 0..1_500 {
        let index = rng.random_range(0..instances.len());
        let instance = &mut instances[index];
        match rng.random_range(0..100) {
            0 => {
                late.extend(instance.round.take().map(|round| (instance.actor, round)));
                *instance = Instance::new(instance.actor);
            }
            1..3 if instance.round.is_some() || instance.reply.is_some() => {
                late.extend(instance.round.take().map(|round| (instance.actor, round)));
                instance.reply = Some(None);
            }
            3..7 if !late.is_empty() => {
                let (actor, round) = late.swap_remove(rng.random_range(0..late.len()));
                database.write(actor, &round);
            }
            7..30 => instance.step_round(&mut database),
            30..65 => instance.step_read(&database, rng, step / 100),
            _ if instance.handler.is_some() => instance.finish_handler(&mut database, rng),
            _ => instance.start_handler(&database, rng),
        }
    }
    database.check(0)?;
    database.check(1)?;
    Ok(database.states.into_iter().flat_map(|(_, events)| events).collect())
}

#[test]
fn any_interleaving_applies_messages_timers_and_keys_once() {
    let mut counts = [0; 3];
    for seed in 0..1_000 {
        for event in run(seed, None).unwrap_or_else(|error| panic!("seed {seed}: {error}")) {
            match event {
                Event::Received(_) => counts[0] += 1,
                Event::Fired(_) => counts[1] += 1,
                Event::Once(_) => counts[2] += 1,
                _ => {}
            }
        }
    }
    assert!(counts.iter().all(|count| *count > 500), "{counts:?}");
}

#[test]
fn the_model_fails_without_either_rule() {
    for omission in [Omission::ReadValidation, Omission::VersionCheck] {
        let errors: BTreeSet<_> = (0..100).filter_map(|seed| run(seed, Some(omission)).err()).collect();
        assert!(errors.len() >= 2, "{omission:?}: {errors:?}");
    }
}
