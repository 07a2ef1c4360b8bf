//! What every node really does and has: a provider around the provider that counts, and checks at
//! once.
//!
//! This is the oracle of a run. It relies on no node; it sees updates and removals as they reach
//! the data itself.

mod first_seen;
mod origin_requests;
pub mod probes;
mod removal;
mod truth;
mod wait;
mod watched;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use datad_gossip::{
    config::NodeConfig,
    key::{Key, NodeName},
    provider::{UpdateContext, UpdateError, UpdateReason},
};

use self::{
    first_seen::FirstSeen,
    origin_requests::OriginRequests,
    probes::Probes,
    wait::{Busy, Wait},
};
use crate::{
    data::Data,
    invariants::{
        s02_ready_is_there, s05_gentle_copies, s05_one_update, s06_copies, s06_one_fetch, s11_bounds,
        s12_stays_forgotten::Forgotten, s23_not_older::Order, s34_refreshes::Refreshes,
    },
    model::{Begun, Clock, Name, Running, Violation, What},
    script::{self, FaultKind, Script},
    trace::Trace,
};

/// Within this time, all nodes of a calm cluster know whether one accepts keys.
const ANNOUNCED: Duration = Duration::from_secs(2);
/// Longer than any request waits.
const REQUESTED: Duration = Duration::from_secs(30);

/// The counts of updates.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize)]
pub struct Counts {
    /// Requests to the upstream.
    pub fetches: u64,
    /// Copies from node to node that succeeded.
    pub copies: u64,
    /// Replicas dropped.
    pub dropped: u64,
    /// Dropped only copies.
    pub evicted: u64,
}

/// The oracle. A handle; clones share the same truth.
#[derive(Clone)]
pub struct Oracle(Arc<Mutex<Truth>>);

/// When nodes measured their disks above the watermarks.
#[derive(Default)]
struct DiskLevels {
    /// Since when each node has measured its disk above the high watermark.
    above_high: BTreeMap<usize, Duration>,
    /// When each node last measured its disk above the target of eviction.
    above_target: BTreeMap<usize, Duration>,
    /// When a node last measured its disk on the other side of the high watermark.
    crossed_high: Option<Duration>,
}

/// The truth.
pub struct Truth {
    clock: Clock,
    trace: Trace,
    names: Vec<Name>,
    /// The machines that cannot reach the upstream.
    pub(crate) without_origin: BTreeSet<usize>,
    /// The settings that the nodes start with.
    config: NodeConfig,
    /// The copies that each key needs, by the settings of the nodes, and the fewest that they ever demanded.
    replicas: usize,
    fewest_replicas: usize,
    /// The number of machines with a provider.
    nodes: usize,
    /// Machines whose node knows that its disk is full and has not seen free space since, and since when.
    full: BTreeMap<usize, Duration>,
    levels: DiskLevels,
    data: script::Data,
    /// When a node last dropped a copy of each key that could have been the last.
    released: BTreeMap<Key, Duration>,
    /// When nodes whose disks were full saw that there is space again.
    relieved: BTreeMap<usize, Duration>,
    /// Machines whose node lists itself as draining, and since when.
    draining: BTreeMap<usize, Duration>,
    /// When the upstream was asked for the keys that nodes hold.
    pub refreshes: Refreshes,
    /// The order that nodes give to what they fetch.
    pub order: Order,
    running: Vec<Running>,
    /// The new keys whose updates were cancelled since the last check, by machine, and the age of their data.
    cancelled: BTreeMap<(usize, Key), Duration>,
    next_id: u64,
    /// For each key, the number of the next update when a node last sent the key to another one.
    exported: BTreeMap<Key, u64>,
    /// Which machines have sent each key in a batch, and when. That precedes the update that stores it, and counts for one update.
    batched: BTreeMap<Key, Vec<(usize, Duration)>>,
    /// The times of recently failed updates, by machine and key.
    failures: BTreeMap<(usize, Key), VecDeque<Duration>>,
    /// When the upstream last told a machine that it lacks a key, and how long nodes remember that.
    lacked: BTreeMap<(usize, Key), Duration>,
    /// When a copy of each key last failed.
    pub copy_failed: BTreeMap<Key, Duration>,
    /// The machines that have dropped a copy for lack of space.
    pub(crate) crowded: BTreeSet<usize>,
    /// The machines that have given up an only copy.
    pub evicting: BTreeSet<usize>,
    /// The times of recent requests to update a key: each asks the upstream, whatever failed before.
    updates: BTreeMap<Key, VecDeque<Duration>>,
    origin_requests: OriginRequests,
    /// When each key or pattern was last pinned.
    pub(crate) pins_sent: BTreeMap<Key, Duration>,
    /// The keys on the disks.
    held: BTreeSet<(usize, Key)>,
    /// All keys that were ever on the disks.
    ever: BTreeSet<(usize, Key)>,
    /// Keys that a fault last removed from a disk, and when, also if they are there again.
    lost: BTreeMap<(usize, Key), Duration>,
    /// Keys that nodes dropped, and when.
    dropped: BTreeMap<(usize, Key), Duration>,
    /// Keys that a fault removed, and that the running node does not know about.
    vanished: BTreeSet<(usize, Key)>,
    /// When a node first checked such a key.
    damage_checked: BTreeMap<(usize, Key), Duration>,
    /// Keys that a fault put on a disk without the knowledge of the running node.
    appeared: BTreeSet<(usize, Key)>,
    /// When the upstream last confirmed to a machine that it has a key.
    vouched: BTreeMap<(usize, Key), Duration>,
    /// What the upstream told machines that asked too often.
    waits: BTreeMap<(usize, Key), Wait>,
    /// When each machine last ran updates.
    busy: BTreeMap<usize, Busy>,
    /// Keys whose pin was acknowledged, without a request since to unpin or to forget them, and the
    /// machines that know the pin.
    pub pinned: BTreeMap<Key, BTreeSet<usize>>,
    /// Whether a workload may ask for any key at any time.
    pub has_workload: bool,
    /// When clients last asked for each key.
    pub wanted: BTreeMap<Key, Duration>,
    /// Keys and patterns that clients have asked to pin.
    pub ever_pinned: BTreeSet<Key>,
    /// Keys with a forget, and when the last one was sent: every node that has them drops them, now or when it
    /// returns.
    pub forgotten: BTreeMap<Key, Duration>,
    /// The last forget of a key that each machine has recorded, by the time at which it was sent.
    pub recorded: BTreeMap<(usize, Key), Duration>,
    /// The forgets that nodes know, of keys that no client has asked for since.
    pub stays_forgotten: Forgotten,
    /// When the upstream was asked for the data of a key on a machine, at the latest.
    born: BTreeMap<(usize, Key), Duration>,
    /// When the last update of a key on a machine succeeded.
    arrived: BTreeMap<(usize, Key), Duration>,
    /// Updates that have begun since [`Truth::take_begun`] was last called.
    begun: Vec<Begun>,
    /// Since when all machines run, and nothing but the upstream has faults.
    pub together_since: Option<Duration>,
    /// Since when there have been no faults.
    pub calm_since: Option<Duration>,
    /// Since when nothing has changed, and there have been no faults but absent machines.
    pub steady_since: Option<Duration>,
    /// Since when nothing has changed, all live nodes reach each other, and they have to work around the present faults.
    pub linked_since: Option<Duration>,
    /// When each machine began to answer with a key without a long pause, and when it last did.
    uses: BTreeMap<(usize, Key), (Duration, Duration)>,
    first: FirstSeen,
    /// When the last update of each key ended, or was cancelled.
    pub worked: BTreeMap<Key, Duration>,
    /// Bytes a second for the copies that a node makes by itself; 0 without a limit, or if values change their sizes.
    copy_rate: u64,
    /// When a fault last began or ended.
    pub disturbed: Duration,
    violation: Option<Violation>,
    /// When each machine has begun to ask it.
    fetches: BTreeMap<usize, VecDeque<Duration>>,
    /// The counts of updates.
    pub counts: Counts,
    /// Bytes that came from the upstream.
    pub fetched_bytes: u64,
    /// Bytes that came from other nodes.
    pub copied_bytes: u64,
    /// Bytes of the values, for counting.
    sizes: BTreeMap<Key, u64>,
    /// The probes that fired.
    pub probes: Probes,
}

/// Returns the lowest replica count that a key can have in this script.
fn fewest_replicas(script: &Script) -> usize {
    let node = &script.node;
    match script.cluster.pin_replicas {
        0 => node.replicas,
        count => count.min(node.replicas),
    }
}

/// The rate limit that all copies must keep, or 0 for none.
fn copy_rate(script: &Script) -> u64 {
    let changes = script.faults.iter().any(|fault| matches!(fault.kind, FaultKind::Change { .. }));
    if changes || script.data.git { 0 } else { script.node.repair_bytes_per_second }
}

impl Oracle {
    /// An oracle without keys and updates.
    #[must_use]
    pub fn new(script: &Script, clock: Clock, trace: Trace) -> Self {
        let node = &script.node;
        Self(Arc::new(Mutex::new(Truth {
            clock,
            trace,
            names: script.machines(),
            without_origin: BTreeSet::new(),
            nodes: script.cluster.nodes,
            config: node.clone(),
            replicas: node.replicas,
            fewest_replicas: fewest_replicas(script),
            full: BTreeMap::new(),
            levels: DiskLevels::default(),
            data: script.data.clone(),
            released: BTreeMap::new(),
            relieved: BTreeMap::new(),
            draining: BTreeMap::new(),
            refreshes: Refreshes::new(node),
            order: Order::default(),
            running: Vec::new(),
            next_id: 0,
            exported: BTreeMap::new(),
            batched: BTreeMap::new(),
            failures: BTreeMap::new(),
            lacked: BTreeMap::new(),
            copy_failed: BTreeMap::new(),
            crowded: BTreeSet::new(),
            evicting: BTreeSet::new(),
            updates: BTreeMap::new(),
            origin_requests: OriginRequests::default(),
            pins_sent: BTreeMap::new(),
            held: BTreeSet::new(),
            ever: BTreeSet::new(),
            lost: BTreeMap::new(),
            dropped: BTreeMap::new(),
            vanished: BTreeSet::new(),
            damage_checked: BTreeMap::new(),
            appeared: BTreeSet::new(),
            vouched: BTreeMap::new(),
            waits: BTreeMap::new(),
            busy: BTreeMap::new(),
            pinned: BTreeMap::new(),
            has_workload: false,
            wanted: BTreeMap::new(),
            ever_pinned: BTreeSet::new(),
            forgotten: BTreeMap::new(),
            recorded: BTreeMap::new(),
            stays_forgotten: Forgotten::default(),
            born: BTreeMap::new(),
            arrived: BTreeMap::new(),
            begun: Vec::new(),
            together_since: None,
            calm_since: None,
            steady_since: None,
            linked_since: None,
            uses: BTreeMap::new(),
            first: FirstSeen::default(),
            worked: BTreeMap::new(),
            copy_rate: copy_rate(script),
            disturbed: Duration::ZERO,
            violation: None,
            cancelled: BTreeMap::new(),
            fetches: BTreeMap::new(),
            counts: Counts::default(),
            fetched_bytes: 0,
            copied_bytes: 0,
            sizes: BTreeMap::new(),
            probes: Probes::default(),
        })))
    }

    /// Checks a disk that a fault has changed. Returns the keys that are gone.
    pub fn look_again(&self, machine: usize, data: &dyn Data) -> Vec<Key> {
        let mut truth = self.truth();
        let mut gone = Vec::new();
        let now = truth.clock.now();
        for key in data.keys() {
            truth.sizes.insert(key.clone(), data.size(&key));
            let place = (machine, key);
            if data.holds(machine, &place.1) {
                let unnoticed = truth.vanished.contains(&place);
                if !truth.holds(machine, &place.1) {
                    truth.has(machine, &place.1);
                    // The age of data that a fault put there is unknown.
                    truth.born.insert(place.clone(), if now.is_zero() { now } else { Duration::MAX });
                    truth.stays_forgotten.want(&place.1);
                    if !unnoticed {
                        truth.appeared.insert(place);
                    }
                }
            } else if truth.held.remove(&place) {
                // A key that came and went unnoticed never existed for the node.
                if !truth.appeared.remove(&place) {
                    truth.vanished.insert(place.clone());
                    gone.push(place.1.clone());
                }
                truth.lost.insert(place, now);
            }
        }
        gone
    }

    /// Checks which cancelled updates had already stored their key.
    pub(crate) fn look_at_cancelled(&self, data: &dyn Data) {
        let mut truth = self.truth();
        for ((machine, key), born) in std::mem::take(&mut truth.cancelled) {
            if !truth.holds(machine, &key) && data.holds(machine, &key) {
                truth.has(machine, &key);
                truth.born.insert((machine, key), born);
            }
        }
    }

    /// Checks the disk of a machine whose node starts with another provider than the last time.
    pub fn look_at_start(&self, machine: usize, data: &dyn Data) {
        let mut gone = self.look_again(machine, data);
        gone.retain(|key| !data.may_be_damaged(machine, key));
        if data.is_durable() {
            let truth = &mut *self.truth();
            let judged = s02_ready_is_there::check_start(&truth.names[machine], gone.first());
            truth.blame(judged);
        }
    }

    /// A machine lost its power: no update runs there any more.
    pub fn crashed(&self, machine: usize) {
        let truth = &mut *self.truth();
        for running in truth.running.iter().filter(|running| running.machine == machine) {
            truth.probes.hit(if running.upstream { "fetch leader died" } else { "copier died" });
        }
        truth.running.retain(|running| running.machine != machine);
    }

    /// A machine lost its disk, and with it the intents that it knew.
    pub fn disk_lost(&self, machine: usize) {
        let truth = &mut *self.truth();
        truth.stays_forgotten.lost(machine);
        for known_by in truth.pinned.values_mut() {
            known_by.remove(&machine);
        }
    }

    /// A node starts on a machine, and scans its disk itself.
    pub fn starts(&self, machine: usize, data: &dyn Data) {
        let truth = &mut *self.truth();
        truth.waits.retain(|(waiting, _), _| *waiting != machine);
        truth.fetches.remove(&machine);
        truth.full.remove(&machine);
        truth.levels.above_high.remove(&machine);
        truth.relieved.remove(&machine);
        truth.draining.remove(&machine);
        truth.vanished.retain(|(loser, _)| *loser != machine);
        // It does not see that a value is damaged.
        let damaged = data.keys().into_iter().filter(|key| data.finds(machine, key) && !data.holds(machine, key));
        truth.vanished.extend(damaged.map(|key| (machine, key)));
        truth.appeared.retain(|(finder, _)| *finder != machine);
    }

    /// The part of a node that remembers what the upstream said has failed.
    pub fn forgets_upstream(&self, machine: usize) {
        let truth = &mut *self.truth();
        truth.waits.retain(|(waiting, _), _| *waiting != machine);
        truth.fetches.remove(&machine);
    }

    /// The first property that was violated.
    #[must_use]
    pub fn violation(&self) -> Option<Violation> {
        self.truth().violation.clone()
    }

    /// The truth, for a moment.
    ///
    /// # Panics
    /// A thread panicked while holding it.
    pub fn truth(&self) -> MutexGuard<'_, Truth> {
        self.0.lock().expect("nothing panics while it holds this lock")
    }

    fn begin(&self, machine: usize, key: &Key, parent: Option<&Key>, context: &UpdateContext) -> Guard {
        let upstream = context.peers().is_empty();
        let reason = context.reason();
        let truth = &mut *self.truth();
        let now = truth.clock.now();
        if truth.running.iter().all(|update| update.machine != machine) {
            truth.busy.entry(machine).or_default().resume(now);
        }
        let mut slots = truth.config.updaters;
        if truth.data.files && !truth.data.is_mirror() {
            slots += s05_one_update::displaced(&truth.running, machine, slots);
        }
        let judged = s05_one_update::check(&truth.running, machine, key, slots).and_then(|()| {
            if !upstream {
                return Ok(());
            }
            // A node that fills up or has space again changes the leaders of keys, as one that leaves or joins does.
            let leaders_change = truth.levels.crossed_high.is_some_and(|at| now < at + ANNOUNCED);
            let calm = truth.calm_for(key, truth.chosen(machine, key)).filter(|_| !leaders_change);
            s06_one_fetch::check(&truth.running, machine, key, calm)
        });
        truth.blame(judged);
        truth.blame(truth.may_take(machine, key));
        let by_itself = matches!(reason, UpdateReason::Repair | UpdateReason::Rebalance);
        let demanded = truth.updates.get(key).is_some_and(|times| recent(times, now) > 0);
        // Before a holder serves a deleted key again, it asks the upstream whether that has returned.
        let is_recheck = truth.holds(machine, key) && truth.refreshes.was_deleted(key);
        let fetched = upstream && reason == UpdateReason::Request && !demanded && !is_recheck;
        let name = truth.names[machine].clone();
        if upstream {
            let judged = truth.stays_forgotten.check(machine, &name, key, reason);
            truth.blame(judged);
            let judged = truth.heeds(machine, key, demanded, fetched);
            truth.blame(judged);
            let judged = truth.fetches_now(machine, now);
            truth.blame(judged);
            if reason == UpdateReason::Refresh {
                truth.blame(truth.refreshes.check_begin(&name, key, now));
            }
            truth.order.note(key, context.version(truth.next_id.to_be_bytes()));
            truth.counts.fetches += 1;
            let others = truth.running.iter().any(|other| other.upstream && other.key == *key);
            if others {
                truth.probes.hit("two fetchers");
            }
        }
        // A request may have joined a copy that had begun, and may ask the upstream.
        let requested = truth.has_workload || truth.wanted.get(key).is_some_and(|at| now < *at + REQUESTED);
        let pinned = truth.was_pinned(key);
        let unasked = upstream && by_itself && !requested && !pinned;
        // The update of a file includes its blocks.
        let is_asked = [key].into_iter().chain(parent).any(|key| truth.updates_asked(key) > 0);
        let is_needless = truth.can_serve(machine, key) && !is_asked && !truth.has_workload;
        truth.begun.push(Begun { at: now, machine, name, key: key.clone(), by_itself, fetched, is_needless, unasked });
        let id = truth.next_id;
        truth.next_id += 1;
        // The node may have found a key that appeared on its disk.
        let is_new = !truth.is_believed(machine, key) && !truth.holds(machine, key);
        truth.running.push(Running { key: key.clone(), machine, upstream, is_new, by_itself, began: now, id });
        let judged = truth.copies_gently(machine);
        truth.blame(judged);
        let born = if upstream { Some(now) } else { truth.youngest(key, context.peers()) };
        let sources = context.peers().to_vec();
        Guard { oracle: self.clone(), id, born: born.unwrap_or(Duration::MAX), sources, has_ended: false }
    }

    fn ended(&self, guard: &mut Guard, reason: UpdateReason, outcome: &Result<(), UpdateError>) {
        guard.has_ended = true;
        let truth = &mut *self.truth();
        let id = guard.id;
        let Some(running) = truth.running.iter().find(|running| running.id == id).cloned() else { return };
        let Running { key, machine, upstream, by_itself, began, .. } = running;
        truth.busy.entry(machine).or_default().until = truth.clock.now();
        match outcome {
            Ok(()) => {
                if !upstream && !truth.holds(machine, &key) {
                    let exported = truth.exported.get(&key).is_some_and(|next| *next > id)
                        || truth.take_batched(machine, &key, &guard.sources, began);
                    let judged = s06_copies::check_source(&truth.names[machine], &key, exported);
                    truth.blame(judged);
                }
                truth.has(machine, &key);
                if upstream {
                    truth.refreshes.found(&key, began);
                }
                // A source may have got newer data meanwhile.
                let born = guard.born.max(truth.youngest(&key, &guard.sources).unwrap_or_default());
                truth.born.insert((machine, key.clone()), born);
                truth.counts.copies += u64::from(!upstream);
                let bytes = truth.sizes.get(&key).copied().unwrap_or(0);
                *if upstream { &mut truth.fetched_bytes } else { &mut truth.copied_bytes } += bytes;
                if by_itself && !upstream {
                    let took = truth.clock.now().saturating_sub(began);
                    truth.blame(s05_gentle_copies::check_rate(
                        &truth.names[machine],
                        &key,
                        bytes,
                        took,
                        truth.copy_rate,
                    ));
                }
                match reason {
                    UpdateReason::Repair => truth.probes.hit("repair"),
                    UpdateReason::Rebalance => truth.probes.hit("rebalance"),
                    _ => {}
                }
            }
            Err(error) => truth.failed(machine, &key, upstream, reason, error),
        }
        truth.trace.tell(What::Update {
            machine: truth.names[machine].clone(),
            key: key.to_string(),
            began,
            why: format!("{reason:?}").to_lowercase(),
            source: if upstream { "upstream" } else { "peer" },
            outcome: outcome.as_ref().map_or_else(ToString::to_string, |()| "done".into()),
        });
    }

    /// A node sends a key to another one.
    fn exports(&self, key: &Key) {
        let truth = &mut *self.truth();
        truth.exported.insert(key.clone(), truth.next_id);
    }

    /// A node sends a key in a batch.
    fn exports_in_batch(&self, machine: usize, key: &Key) {
        let truth = &mut *self.truth();
        truth.batched.entry(key.clone()).or_default().push((machine, truth.clock.now()));
    }

    /// The upstream has confirmed to this machine that it has the key.
    fn vouched(&self, machine: usize, key: &Key) {
        let truth = &mut *self.truth();
        truth.vouched.insert((machine, key.clone()), truth.clock.now());
    }
}

/// How many of these times are recent enough to count.
fn recent(times: &VecDeque<Duration>, now: Duration) -> usize {
    // An update may have waited before it failed.
    times.iter().rev().take_while(|at| now.saturating_sub(**at) < 3 * s11_bounds::STORM).count()
}

/// Ends an update, even when it is cancelled.
struct Guard {
    oracle: Oracle,
    id: u64,
    /// How old the data is that it brings, at most.
    born: Duration,
    /// The nodes that it may copy from.
    sources: Vec<NodeName>,
    has_ended: bool,
}

impl Drop for Guard {
    fn drop(&mut self) {
        let truth = &mut *self.oracle.truth();
        for ended in truth.running.extract_if(.., |running| running.id == self.id) {
            if ended.is_new && !self.has_ended {
                truth.cancelled.insert((ended.machine, ended.key.clone()), self.born);
            }
            truth.worked.insert(ended.key, truth.clock.now());
        }
    }
}
