//! A simulated etcd cluster, for nodes that coordinate through one.
//!
//! ```text
//!   node: connection.rs -- a call, in flight --> Etcd: member up? linked? a leader? --> store.rs
//!        <-- its answer, or none; changes that it watches ------'
//! ```
//!
//! Its members have addresses on the fabric, so whatever separates machines separates them too. A
//! connection behaves as one over TCP: a cut delays what is sent, and what a caller has long given up
//! on may still be carried out. What a member without a leader was asked is refused, or proposed and
//! carried out later, as by Raft. Listings come in small pages, changes in parts, and the history is
//! compacted often, because a few keys have to reach what otherwise needs thousands.

mod connection;
mod store;

use std::{
    collections::BTreeMap,
    fmt,
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use datad_gossip::etcd::connection::Events;
use rand::{Rng, RngExt, SeedableRng, rngs::StdRng};
use tokio::sync::mpsc;

use self::store::{Refusal, Store};
use super::fabric::Fabric;
use crate::model::Clock;

/// After this time without a way to its addressee, what was sent is given up.
const RETRANSMITTED_FOR: Duration = Duration::from_secs(60);
/// The time between two compactions.
const COMPACTED_EVERY: Duration = Duration::from_secs(7);
/// How often a watch tells changes late, long after the answer to who made them, and by how much at most.
const LATE: f64 = 0.02;
const LATE_MAX: Duration = Duration::from_secs(2);
/// The most events in one message, when they come in parts.
const PART_MAX: usize = 4;

/// A simulated etcd cluster. A handle; clones are the same cluster.
#[derive(Clone)]
pub struct Etcd {
    fabric: Fabric,
    clock: Clock,
    state: Arc<Mutex<State>>,
}

struct State {
    rng: StdRng,
    store: Store,
    members: Vec<Member>,
    /// Calls by the time of their arrival.
    calls: BTreeMap<(Duration, u64), Call>,
    sent: u64,
    watchers: Vec<Watcher>,
    had_leader: bool,
    /// The number of faults that use up the quota.
    full: u32,
    compacts_at: Duration,
}

struct Member {
    address: IpAddr,
    /// The number of faults that keep it without power.
    offs: u32,
    /// How many times it has lost its power: no connection survives that.
    losses: u32,
}

/// One end of a connection.
#[derive(Clone, Copy)]
struct Way {
    client: IpAddr,
    member: usize,
    losses: u32,
}

/// What a call does with the data, or why it may not, and when its answer arrives at the caller.
type Work = Box<dyn FnOnce(Result<&mut Store, Refusal>, Duration) + Send>;

struct Call {
    way: Way,
    /// Whether a member without a leader keeps it until there is one.
    is_patient: bool,
    work: Work,
}

type Watched = Result<Events, Refusal>;

struct Watcher {
    way: Way,
    prefix: Vec<u8>,
    /// The first revision that it has not got.
    next: i64,
    /// When its last message arrives.
    arrived: Duration,
    events: mpsc::UnboundedSender<(Duration, Watched)>,
}

impl Etcd {
    /// A cluster with one member at each address.
    #[must_use]
    pub fn new(seed: u64, members: impl IntoIterator<Item = IpAddr>, fabric: Fabric, clock: Clock) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let state = State {
            store: Store::new(rng.next_u64()),
            rng,
            members: members.into_iter().map(|address| Member { address, offs: 0, losses: 0 }).collect(),
            calls: BTreeMap::new(),
            sent: 0,
            watchers: Vec::new(),
            had_leader: true,
            full: 0,
            compacts_at: COMPACTED_EVERY,
        };
        Self { fabric, clock, state: Arc::new(Mutex::new(state)) }
    }

    /// From now on, chance follows from this seed.
    pub fn begin_anew(&self, seed: u64) {
        self.state().rng = StdRng::seed_from_u64(seed);
    }

    /// Cuts or restores the power of the member with this number. Cuts add up.
    pub fn set_power(&self, member: usize, on: bool) {
        let member = &mut self.state().members[member];
        member.offs = if on { member.offs.saturating_sub(1) } else { member.offs + 1 };
        member.losses += u32::from(!on);
    }

    /// Uses up the quota, or frees space again. Faults add up.
    pub fn set_full(&self, full: bool) {
        let mut state = self.state();
        state.full = if full { state.full + 1 } else { state.full.saturating_sub(1) };
        state.store.is_full = state.full > 0;
    }

    /// Loses everything, as after a disaster from which an operator starts a new cluster at the same
    /// addresses.
    pub fn lose_all(&self) {
        let mut state = self.state();
        state.store = Store::new(state.rng.next_u64());
        state.store.is_full = state.full > 0;
        for member in state.members.iter_mut() {
            member.losses += 1;
        }
    }

    /// A machine lost its power, and with it what it was still to send again.
    pub fn client_lost(&self, client: IpAddr) {
        let now = self.clock.now();
        self.state().calls.retain(|(at, _), call| call.way.client != client || *at > now);
    }

    /// Carries out what has arrived by `now`, and tells watchers what has changed.
    pub fn run(&self, now: Duration) {
        let state = &mut *self.state();
        let leads = state.leaders(&self.fabric);
        let has_leader = leads.contains(&true);
        if has_leader {
            if !state.had_leader {
                state.store.renew_all(now);
            }
            state.store.expire(now);
        }
        state.had_leader = has_leader;
        let later = state.calls.split_off(&(now, u64::MAX));
        for (place, call) in std::mem::replace(&mut state.calls, later) {
            if let Some(call) = state.receive(call, &self.fabric, &leads, now)
                && now < place.0 + RETRANSMITTED_FOR
            {
                state.calls.insert(place, call);
            }
        }
        if state.compacts_at <= now {
            state.compacts_at = now + COMPACTED_EVERY;
            state.store.compact();
        }
        let State { watchers, store, rng, members, .. } = state;
        watchers.retain_mut(|watcher| {
            let member = &members[watcher.way.member];
            let delay = self.fabric.delay(member.address, watcher.way.client).filter(|_| member.offs == 0);
            delay.is_none_or(|delay| watcher.feed(now + delay, store, rng, member, leads[watcher.way.member]))
                && !watcher.events.is_closed()
        });
    }

    fn send(&self, way: Way, work: Work) {
        let now = self.clock.now();
        let state = &mut *self.state();
        let delay = self.fabric.delay(way.client, state.members[way.member].address);
        state.sent += 1;
        let is_patient = state.rng.random_bool(0.5);
        // What cannot leave now is tried again until it can.
        let at = now + delay.unwrap_or_default();
        state.calls.insert((at, state.sent), Call { way, is_patient, work });
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics while it holds this lock")
    }
}

impl State {
    /// Whether each member knows a leader: it reaches a majority of all members.
    fn leaders(&self, fabric: &Fabric) -> Vec<bool> {
        let reaches = |one: &Member, other: &Member| {
            other.offs == 0 && (one.address == other.address || fabric.is_linked(one.address, other.address))
        };
        let leads = |one: &Member| {
            one.offs == 0 && 2 * self.members.iter().filter(|other| reaches(one, other)).count() > self.members.len()
        };
        self.members.iter().map(leads).collect()
    }

    /// Carries out a call. Returns it if it has to wait.
    fn receive(&mut self, call: Call, fabric: &Fabric, leads: &[bool], now: Duration) -> Option<Call> {
        let member = &self.members[call.way.member];
        if member.offs > 0 {
            // Its callers get no answer.
            return None;
        }
        let Some(delay) = fabric.delay(member.address, call.way.client) else { return Some(call) };
        let arrives = now + delay;
        if member.losses != call.way.losses {
            (call.work)(Err(Refusal::Reset), arrives);
        } else if leads[call.way.member] {
            (call.work)(Ok(&mut self.store), arrives);
        } else if call.is_patient {
            return Some(call);
        } else {
            (call.work)(Err(Refusal::NoLeader), arrives);
        }
        None
    }
}

impl Watcher {
    /// Sends what it has not got, to arrive at `at`. Returns whether the watch goes on.
    fn feed(&mut self, at: Duration, store: &Store, rng: &mut StdRng, member: &Member, leads: bool) -> bool {
        self.arrived = self.arrived.max(at);
        let changes = match (member.losses == self.way.losses, leads) {
            (true, true) => store.since(&self.prefix, self.next),
            (true, false) => Err(Refusal::NoLeader),
            (false, _) => Err(Refusal::Reset),
        };
        let changes = match changes {
            Ok(changes) => changes,
            Err(refusal) => {
                let _ = self.events.send((self.arrived, Err(refusal)));
                return false;
            }
        };
        if !changes.is_empty() && rng.random_bool(LATE) {
            self.arrived += rng.random_range(Duration::ZERO..LATE_MAX);
        }
        let most = if rng.random_bool(0.5) { PART_MAX } else { usize::MAX };
        for part in changes.chunks(most) {
            let Some((revision, _)) = part.last() else { continue };
            let entries = part.iter().map(|(_, entry)| entry.clone()).collect();
            let _ = self.events.send((self.arrived, Ok(Events { entries, revision: *revision })));
            self.arrived += Duration::from_millis(rng.random_range(0..3));
        }
        self.next = store.revision + 1;
        true
    }
}

impl fmt::Debug for Etcd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Etcd")
    }
}
