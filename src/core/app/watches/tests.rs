use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn key() -> Key {
    Key::new("1").unwrap()
}

fn parked(version: u64) -> Question {
    Question { version: Some(version), is_fresh: false, streams: 3 }
}

fn save(state: u8) -> StateChange {
    StateChange::Save(vec![state].into())
}

fn state(version: u64, state: u8) -> Answers<()> {
    vec![((), Answer::State { version, record: Some(vec![state].into()) })]
}

/// Returns a host with a poll for the version 5, which it has just read.
fn watching(trust: Trust) -> Watches<()> {
    let mut watches = Watches::new();
    watches.register(Duration::ZERO, &key(), parked(5), ());
    let read = watches.begin_read(Duration::ZERO).unwrap();
    assert_eq!(watches.end_read(Duration::ZERO, &read, &Ok(Found::Version(5)), trust), []);
    watches
}

fn next_read(watches: &mut Watches<()>, now: Duration) -> Option<u64> {
    watches.begin_read(now).map_or_else(|at| at, |_| Some(now)).map(|at| at.as_secs())
}

#[test]
fn rounds_cause_no_read_also_between_two_polls_and_those_without_a_state_no_answer() {
    let watches = &mut watching(Trust::Sole);
    assert_eq!(watches.saved(SECOND, &key(), (5, 9), &StateChange::Keep, Trust::Sole), []);
    assert_eq!(watches.saved(SECOND, &key(), (9, 2), &save(1), Trust::Sole), state(2, 1));
    watches.saved(SECOND, &key(), (2, 7), &save(2), Trust::Sole);
    watches.saved(SECOND, &key(), (7, 3), &StateChange::Keep, Trust::Sole);
    assert_eq!(watches.register(SECOND, &key(), parked(2), ()).1, state(3, 2));
    assert_eq!(watches.register(SECOND, &key(), parked(7), ()).1, []);
    assert_eq!((next_read(watches, SECOND), watches.streams()), (Some(21), 3));
}

#[test]
fn a_round_from_another_version_causes_a_read() {
    let watches = &mut watching(Trust::Sole);
    assert_eq!(watches.saved(SECOND, &key(), (3, 4), &save(1), Trust::Sole), []);
    assert_eq!(next_read(watches, SECOND), Some(1));
}

#[test]
fn a_version_is_checked_every_two_seconds_unless_it_is_current_and_confirmed_after_twenty() {
    assert_eq!(next_read(&mut watching(Trust::Doubtful), SECOND), Some(2));
    let watches = &mut watching(Trust::Sole);
    let read = watches.begin_read(ANSWER_INTERVAL).unwrap();
    let answers = watches.end_read(ANSWER_INTERVAL, &read, &Ok(Found::Version(5)), Trust::Sole);
    assert_eq!(answers, [((), Answer::Unchanged { version: 5 })]);
    assert_eq!((next_read(watches, ANSWER_INTERVAL + LINGER), watches.actors()), (None, 0));
}

#[test]
fn a_wake_up_during_a_read_means_another_one_and_a_late_write_is_looked_for() {
    let watches = &mut watching(Trust::Sole);
    watches.void_all(SECOND);
    for next in [1, 3] {
        let read = watches.begin_read(SECOND).unwrap();
        if next == 1 {
            watches.failed(SECOND, &key(), true);
        }
        watches.end_read(SECOND, &read, &Ok(Found::Version(5)), Trust::Sole);
        assert_eq!(watches.agenda[Urgency::Routine as usize].first(), Some(&(next * SECOND, key())));
    }
}

#[test]
fn reads_are_few_and_paced_and_a_first_item_goes_before_checks() {
    let watches = &mut Watches::new();
    for number in 0..=ACTORS_MAX {
        let (_, answers) = watches.register(Duration::ZERO, &Key::new(number.to_string()).unwrap(), parked(5), ());
        assert_eq!(answers.is_empty(), number < ACTORS_MAX);
    }
    let last = Key::new("99999").unwrap();
    watches.register(Duration::ZERO, &last, Question { is_fresh: true, ..parked(5) }, ());
    let mut keys = Vec::new();
    for now in (0..1_000).map(Duration::from_millis) {
        let reads = Vec::from_iter(std::iter::from_fn(|| watches.begin_read(now).ok()));
        assert!(reads.len() <= READS_MAX);
        for read in reads {
            watches.end_read(now, &read, &Ok(Found::Version(5)), Trust::Sole);
            keys.push(read.key);
        }
    }
    assert!(keys[0] == last && (5_000..=5_051).contains(&keys.len()), "{}", keys.len());
}

/// Two hosts on one store, and a node whose streams share one poll. Each request, reply and answer may be delayed or lost.
struct Model {
    rng: StdRng,
    now: Duration,
    /// The versions of the store, which do not rise, each with the number of its state.
    store: Vec<(u64, u32)>,
    hosts: [Watches<u32>; 2],
    events: Vec<Event>,
    version: Option<u64>,
    shown: u32,
    /// The number of the node's poll, its host, and the state that the store had when a new stream began.
    poll: (u32, usize, Option<u32>),
    poll_id: Option<PollId>,
}

enum Event {
    Write { host: usize, expected: u64, saves_state: bool, is_awaited: bool },
    Written { host: usize, versions: (u64, u64), state: StateChange },
    Read { host: usize, read: WatchRead },
    Found { host: usize, read: WatchRead, found: Found },
    Answer(u32, Answer),
}

impl Model {
    fn stored(&self) -> (u64, u32) {
        *self.store.last().unwrap()
    }

    fn send(&mut self, answers: Answers<u32>) {
        self.events.extend(answers.into_iter().map(|(poll, answer)| Event::Answer(poll, answer)));
    }

    fn poll(&mut self, host: usize, is_fresh: bool) {
        let (number, former, needed) = self.poll;
        if let Some(id) = self.poll_id {
            self.hosts[former].cancel(self.now, &key(), id);
        }
        self.poll = (number + 1, host, if is_fresh { Some(self.stored().1) } else { needed });
        let question = Question { version: self.version, is_fresh: self.poll.2.is_some(), streams: 1 };
        let (id, answers) = self.hosts[host].register(self.now, &key(), question, number + 1);
        self.poll_id = Some(id);
        self.send(answers);
    }

    fn disturb(&mut self) {
        let host = self.rng.random_range(0..2);
        match self.rng.random_range(0..12) {
            0..4 => {
                let is_awaited = self.rng.random_bool(0.8);
                let saves_state = self.rng.random_bool(0.7);
                self.events.push(Event::Write { host, expected: self.stored().0, saves_state, is_awaited });
                if !is_awaited {
                    self.hosts[host].failed(self.now, &key(), true);
                }
            }
            4 => self.poll(self.poll.1, true),
            5 => self.poll(host, false),
            _ => {}
        }
    }

    fn step(&mut self) {
        self.now += Duration::from_millis(100);
        for host in 0..2 {
            if let Ok(read) = self.hosts[host].begin_read(self.now) {
                self.events.push(Event::Read { host, read });
            }
        }
        if self.events.is_empty() {
            return;
        }
        let event = self.events.swap_remove(self.rng.random_range(0..self.events.len()));
        self.happen(event);
    }

    /// Both hosts trust themselves, which may delay an item until the next check, but never gives a wrong one.
    fn happen(&mut self, event: Event) {
        let (version, number) = self.stored();
        match event {
            Event::Write { host, expected, .. } if expected != version => {
                self.hosts[host].failed(self.now, &key(), false)
            }
            Event::Write { host, expected, saves_state, is_awaited } => {
                self.store.push((self.rng.random(), number + u32::from(saves_state)));
                let state = if saves_state { StateChange::Save(record(number + 1)) } else { StateChange::Keep };
                if is_awaited {
                    self.events.push(Event::Written { host, versions: (expected, self.stored().0), state });
                }
            }
            Event::Written { host, versions, state } => {
                let answers = self.hosts[host].saved(self.now, &key(), versions, &state, Trust::Sole);
                self.send(answers);
            }
            Event::Read { host, read } => {
                let is_likely = read.likely == Some(version);
                let found = if is_likely {
                    Found::Version(version)
                } else {
                    Found::State { version, record: Some(record(number)) }
                };
                self.events.push(Event::Found { host, read, found });
            }
            Event::Found { host, read, found } => {
                let answers = self.hosts[host].end_read(self.now, &read, &Ok(found), Trust::Sole);
                self.send(answers);
            }
            Event::Answer(poll, answer) if poll == self.poll.0 => self.receive(answer),
            Event::Answer(..) => {}
        }
    }

    fn receive(&mut self, answer: Answer) {
        let (version, shown) = match answer {
            Answer::State { version, record } => (version, u32::from_be_bytes(record.unwrap()[..].try_into().unwrap())),
            Answer::Unchanged { version } => (version, self.shown),
            other => panic!("{other:?}"),
        };
        assert!(self.store.contains(&(version, shown)), "the state of a version is not the saved one");
        assert!(shown >= self.shown && Some(shown) >= self.poll.2.take(), "a state is too old");
        self.version = Some(version);
        self.shown = shown;
        self.poll(self.poll.1, false);
    }
}

fn record(number: u32) -> Bytes {
    number.to_be_bytes().to_vec().into()
}

#[test]
fn items_are_saved_states_in_order_under_rivals_late_writes_and_shared_streams() {
    for seed in 0..200 {
        let mut model = Model {
            rng: StdRng::seed_from_u64(seed),
            now: Duration::ZERO,
            store: vec![(0, 0)],
            hosts: [Watches::new(), Watches::new()],
            events: Vec::new(),
            version: None,
            shown: 0,
            poll: (0, 0, None),
            poll_id: None,
        };
        model.poll(0, true);
        for _ in 0..200 {
            model.disturb();
            model.step();
        }
        while model.events.iter().any(|event| matches!(event, Event::Write { .. })) {
            model.step();
        }
        for _ in 0..300 {
            model.step();
        }
        assert_eq!(model.shown, model.stored().1, "seed {seed}");
    }
}
