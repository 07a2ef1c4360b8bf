//! What is known of disks and updates, and the questions about it.

use std::time::Duration;

use datad_gossip::{
    key::{Key, NodeName},
    provider::{Capacity, UpdateError, UpdateReason},
};

use super::{Truth, recent, wait::Wait};
use crate::{
    invariants::{s05_gentle_copies, s06_limits, s06_waits, s07_enough_left, s08_full_takes_nothing, s11_bounds},
    model::{Begun, Running, Violation, covers, of_prefix},
};

/// Without faults of their own for this long, all nodes ask the same one first.
const TOGETHER: Duration = Duration::from_secs(6);
/// A node waits 5 s for a batch, and then keeps it for 2 s.
const BATCH_AGE_MAX: Duration = Duration::from_secs(7);
/// A key is in use while its answers are at most this far apart.
const IN_USE: Duration = Duration::from_secs(2);

impl Truth {
    /// Counts the requests to the upstream that explain a response which is stale for `reason`.
    pub(crate) fn causes_of_staleness(&self, reason: &str) -> usize {
        let absences = if reason == "deleted" { self.origin_requests.absences } else { 0 };
        self.origin_requests.failures(self.clock.now()) + absences
    }

    /// How long there have been no faults, and no forget of `key`: whoever fetches it after one may hold it before the
    /// others know that.
    #[must_use]
    pub fn calm_for(&self, key: &Key, now: Duration) -> Option<Duration> {
        let forgotten = self.forgotten.get(key).copied().unwrap_or_default();
        self.calm_since.map(|since| now.saturating_sub(since.max(forgotten)))
    }

    /// The earliest time at which this machine, or one that fetches the key, may have been chosen to ask the upstream. A node that
    /// lacks the key looks for other fetches when its own begins. A holder is chosen before its refresh waits in the queue.
    pub(super) fn chosen(&self, machine: usize, key: &Key) -> Duration {
        let fetching = self.running.iter().filter(|other| other.upstream && other.key == *key);
        let holders = fetching.map(|other| other.machine).chain([machine]).filter(|one| self.holds(*one, key));
        let queued = holders.filter_map(|holder| self.busy.get(&holder)).map(|busy| busy.since);
        queued.min().unwrap_or(self.clock.now())
    }

    /// Whether the key is on this machine's disk.
    #[must_use]
    pub fn holds(&self, machine: usize, key: &Key) -> bool {
        self.held.contains(&(machine, key.clone()))
    }

    /// Whether the key was ever on this machine's disk.
    #[must_use]
    pub fn had(&self, machine: usize, key: &Key) -> bool {
        self.ever.contains(&(machine, key.clone()))
    }

    /// Whether the key is on this machine's disk, or was until recently, or its node cannot know that
    /// it is gone.
    #[must_use]
    pub fn had_lately(&self, machine: usize, key: &Key) -> bool {
        let place = (machine, key.clone());
        let gone = self.lost.get(&place).max(self.dropped.get(&place));
        let is_lately = |at: &Duration| self.clock.now().saturating_sub(*at) < s07_enough_left::LATELY;
        self.held.contains(&place) || self.vanished.contains(&place) || gone.is_some_and(is_lately)
    }

    /// Whether the key has been on this machine's disk since then, and the disk lost nothing of it.
    #[must_use]
    pub fn has_kept(&self, machine: usize, key: &Key, since: Duration) -> bool {
        let place = (machine, key.clone());
        let gone = self.lost.get(&place).max(self.dropped.get(&place));
        self.can_serve(machine, key) && gone.is_none_or(|at| *at < since)
    }

    /// Whether a machine still has its copy from before the key was forgotten. The removal may wait behind any number of updates.
    #[must_use]
    pub fn awaits_removal(&self, key: &Key) -> bool {
        let is_kept = |since: &Duration| (0..self.names.len()).any(|machine| self.has_kept(machine, key, *since));
        self.forgotten.get(key).is_some_and(is_kept)
    }

    /// On how many nodes the key should be, at least. A pin keeps the number that the setting had then.
    #[must_use]
    pub fn wanted(&self, key: &Key) -> usize {
        let set = of_prefix(&self.config.prefix_replicas, key).copied().unwrap_or(self.replicas);
        if self.was_pinned(key) { set.min(self.fewest_replicas) } else { set }
    }

    /// Whether a client has ever asked to pin the key, or a pattern that matches it.
    #[must_use]
    pub fn was_pinned(&self, key: &Key) -> bool {
        self.ever_pinned.iter().any(|pinned| covers(pinned, key))
    }

    /// Notes whether the node of this machine lists itself as draining.
    pub(crate) fn note_drain(&mut self, machine: usize, drains: bool) {
        if drains {
            self.draining.entry(machine).or_insert(self.clock.now());
        } else {
            self.draining.remove(&machine);
        }
    }

    /// Checks that the node of this machine may begin to get the key.
    pub(super) fn may_take(&self, machine: usize, key: &Key) -> Result<(), Violation> {
        let passed = |since: &Duration| self.clock.now().saturating_sub(*since);
        let name = &self.names[machine];
        let has_it = self.is_believed(machine, key);
        s08_full_takes_nothing::check(name, key, self.levels.above_high.get(&machine).map(passed), has_it)?;
        s08_full_takes_nothing::check_drain(name, key, self.draining.get(&machine).copied(), self.clock.now(), has_it)
    }

    /// From now on, the nodes have this setting.
    pub fn set_replicas(&mut self, replicas: usize) {
        self.replicas = replicas;
        self.fewest_replicas = self.fewest_replicas.min(replicas);
    }

    /// Whether anything was ever on this machine's disk.
    #[must_use]
    pub fn had_any(&self, machine: usize) -> bool {
        self.ever.iter().any(|(holder, _)| *holder == machine)
    }

    /// Whether the key vanished from this machine's disk without the knowledge of the running node.
    #[must_use]
    pub fn vanished(&self, machine: usize, key: &Key) -> bool {
        self.vanished.contains(&(machine, key.clone()))
    }

    /// All keys that have [vanished](Self::vanished), with their machines.
    pub(crate) fn all_vanished(&self) -> Vec<(usize, Key)> {
        self.vanished.iter().cloned().collect()
    }

    /// The node of this machine answers a client with the key.
    pub(super) fn note_use(&mut self, machine: usize, key: &Key) {
        let now = self.clock.now();
        let (since, last) = self.uses.entry((machine, key.clone())).or_insert((now, now));
        *since = if now > *last + IN_USE { now } else { *since };
        *last = now;
    }

    /// Whether clients have used the key at this machine ever since its disk is full.
    pub(crate) fn is_in_use(&self, machine: usize, key: &Key) -> bool {
        let times = self.uses.get(&(machine, key.clone())).zip(self.full.get(&machine));
        times.is_some_and(|((since, last), full)| *since + IN_USE < *full && self.clock.now() <= *last + IN_USE)
    }

    /// Whether no node has ever answered a client with the key.
    pub(crate) fn is_unused(&self, key: &Key) -> bool {
        self.uses.keys().all(|(_, used)| used != key)
    }

    /// Whether the node of this machine should claim the key: it is there, and not through a fault
    /// that the node cannot know; or it vanished through one.
    #[must_use]
    pub fn is_believed(&self, machine: usize, key: &Key) -> bool {
        let place = (machine, key.clone());
        (self.held.contains(&place) && !self.appeared.contains(&place)) || self.vanished.contains(&place)
    }

    /// Whether the key is on the disk of this machine, and its node can know that.
    #[must_use]
    pub fn can_serve(&self, machine: usize, key: &Key) -> bool {
        let place = (machine, key.clone());
        self.held.contains(&place) && !self.appeared.contains(&place) && !self.vanished.contains(&place)
    }

    /// The node of this machine takes a damaged value for a good one.
    pub fn damage_unseen(&mut self, machine: usize, key: &Key) {
        self.vanished.insert((machine, key.clone()));
    }

    /// The node of this machine has found out that the key is gone.
    pub fn loss_noticed(&mut self, machine: usize, key: &Key) {
        self.vanished.remove(&(machine, key.clone()));
    }

    /// The node of this machine has found the key that a fault put there.
    pub fn find_noticed(&mut self, machine: usize, key: &Key) {
        self.appeared.remove(&(machine, key.clone()));
    }

    /// When the upstream was asked for the data of this key on a machine, at the latest; `None` if it
    /// is not there.
    #[must_use]
    pub fn born(&self, machine: usize, key: &Key) -> Option<Duration> {
        let place = (machine, key.clone());
        self.held.contains(&place).then(|| self.born.get(&place).copied().unwrap_or_default())
    }

    /// When the data of this key came to a machine, at the latest; zero if it was there from the beginning.
    #[must_use]
    pub fn arrived(&self, machine: usize, key: &Key) -> Duration {
        self.arrived.get(&(machine, key.clone())).copied().unwrap_or_default()
    }

    /// Until when the node of this machine may not ask the upstream for the key: because that told it so, or another
    /// node that it can ask.
    pub(crate) fn told_to_wait(&self, machine: usize, key: &Key) -> Option<Duration> {
        let has_heard = |queued: Duration| self.together_since.is_some_and(|since| queued >= since + TOGETHER);
        let concerns = |(asker, wait): (usize, &Wait)| asker == machine || has_heard(wait.queued);
        let about = self.waits.iter().filter(|((_, about), _)| about == key);
        let waits = about.filter(|((asker, _), wait)| concerns((*asker, wait)));
        waits.map(|(_, wait)| wait.until).max()
    }

    /// When the upstream last wanted to be asked again for the key, by any node.
    pub(crate) fn last_wait(&self, key: &Key) -> Option<Duration> {
        self.waits.iter().filter(|((_, about), _)| about == key).map(|(_, wait)| wait.until).max()
    }

    /// Checks that the node of this machine heeds what the upstream has said of a key for which it asks now. `demanded`: a
    /// client demands an update; `fetched`: a client reads.
    pub(super) fn heeds(&mut self, machine: usize, key: &Key, demanded: bool, fetched: bool) -> Result<(), Violation> {
        let name = &self.names[machine];
        let place = (machine, key.clone());
        let now = self.clock.now();
        let judged = s06_waits::check(name, key, now, self.told_to_wait(machine, key).filter(|_| !demanded));
        let changed = self.arrived(machine, key).max(self.forgotten.get(key).copied().unwrap_or_default());
        match self.waits.get(&place) {
            // The node has lost what it was told when it last got the key, or had to forget it.
            Some(own) => judged.map_err(|early| early.since(own.told.max(changed)))?,
            None => judged?,
        }
        let Some(&lacked) = self.lacked.get(&place).filter(|at| fetched && !self.pin_expires(key, **at)) else {
            return Ok(());
        };
        let Err(early) = s06_waits::check(name, key, now, Some(lacked + self.config.not_found_ttl_or_default())) else {
            return Ok(());
        };
        let first = *self.first.asked_again.entry(key.clone()).or_insert(lacked);
        let remembers = lacked > self.disturbed && self.calm_for(key, lacked) > Some(Duration::ZERO);
        if remembers { Err(early.since(first)) } else { Ok(()) }
    }

    /// Returns whether a pin may have made a node drop the 404 that it got `at` that time. A pin takes a while to reach it.
    fn pin_expires(&self, key: &Key, at: Duration) -> bool {
        self.pins_sent.iter().any(|(pin, sent)| crate::model::covers(pin, key) && *sent + crate::invariants::CALM >= at)
    }

    /// Checks that the copies on this machine leave an updater to requests.
    pub(super) fn copies_gently(&mut self, machine: usize) -> Result<(), Violation> {
        let check = |since| {
            let running = self.running.iter().filter(|update| update.machine == machine);
            s05_gentle_copies::check(&self.names[machine], running, since, self.config.updaters)
        };
        if check(Duration::ZERO).is_ok() {
            return Ok(());
        }
        let judged = self.linked_since.map_or(Ok(()), check);
        let first = *self.first.all_copied.get_or_insert(self.clock.now());
        judged.map_err(|greedy| greedy.since(first))
    }

    /// The updates that have begun since the last call.
    pub fn take_begun(&mut self) -> Vec<Begun> {
        std::mem::take(&mut self.begun)
    }

    /// Uses up an export of `key` in a batch, if one of `sources` has sent it shortly before this machine's update `began`.
    pub(super) fn take_batched(&mut self, machine: usize, key: &Key, sources: &[NodeName], began: Duration) -> bool {
        let Some(exports) = self.batched.get_mut(key) else { return false };
        let is_source = |sender: usize| sources.iter().any(|source| source.as_str() == self.names[sender]);
        let found = exports.iter().position(|(sender, at)| is_source(*sender) && began <= *at + BATCH_AGE_MAX);
        let Some(position) = found else { return false };
        exports.remove(position);
        self.trace.note(format!("{} stores {key} from a batch", self.names[machine]));
        true
    }

    pub(super) fn youngest(&self, key: &Key, nodes: &[NodeName]) -> Option<Duration> {
        let number = |node: &NodeName| self.names.iter().position(|name| name == node.as_str());
        nodes.iter().filter_map(number).filter_map(|machine| self.born(machine, key)).max()
    }

    /// A client asks for an update.
    pub fn update_asked(&mut self, key: &Key) {
        let now = self.clock.now();
        self.updates.entry(key.clone()).or_default().push_back(now);
    }

    /// How often clients have asked for an update of the key.
    #[must_use]
    pub fn updates_asked(&self, key: &Key) -> usize {
        self.updates.get(key).map_or(0, |times| times.len())
    }

    /// An update has failed: a fetch from the `upstream`, or a copy.
    pub(super) fn failed(
        &mut self,
        machine: usize,
        key: &Key,
        upstream: bool,
        reason: UpdateReason,
        error: &UpdateError,
    ) {
        // An update is repeated for every request; only those that a node makes by itself
        // have limits.
        if reason != UpdateReason::Refresh {
            self.count_failure(machine, key);
        }
        if matches!(error, UpdateError::NotFound) && !self.holds(machine, key) {
            self.lacked.insert((machine, key.clone()), self.clock.now());
        }
        if matches!(error, UpdateError::NotFound) && upstream && self.holds(machine, key) {
            self.found_deleted(machine, key);
        }
        if !upstream {
            self.copy_failed.insert(key.clone(), self.clock.now());
        }
        if let UpdateError::Later { after, .. } = error {
            let queued = self.busy.entry(machine).or_default().since;
            let told = self.clock.now();
            self.waits.insert((machine, key.clone()), Wait { queued, told, until: told + *after });
            self.probes.hit("told to wait");
        }
        if error.to_string().contains("No space left") {
            // The node knows now that its disk is full, whatever share of it is used.
            self.note_full(machine);
        }
        self.probes.hit(match error.to_string() {
            text if text.contains("No space left") => "disk filled mid-write",
            text if text.contains("Input/output error") => "disk failed mid-write",
            _ if upstream => "upstream failed",
            _ => "copy failed",
        });
    }

    /// The upstream lacks a key that this machine holds. In the end, its node forgets the key as a client would.
    fn found_deleted(&mut self, machine: usize, key: &Key) {
        let now = self.clock.now();
        let is_pinned = self.pinned.get(key).is_some_and(|known| known.contains(&machine));
        if self.refreshes.lacks(key, now) && !is_pinned {
            self.forgotten.insert(key.clone(), now);
            self.probes.hit("deleted for long");
        }
    }

    fn count_failure(&mut self, machine: usize, key: &Key) {
        let now = self.clock.now();
        let failures = self.failures.entry((machine, key.clone())).or_default();
        failures.push_back(now);
        failures.retain(|at| now.saturating_sub(*at) < s11_bounds::STORM);
        let failures = failures.len();
        let asked = self.updates.get(key).map_or(0, |times| recent(times, now));
        let judged = s11_bounds::check_storm(&self.names[machine], key, failures.saturating_sub(asked), now);
        self.blame(judged);
    }

    pub(super) fn has(&mut self, machine: usize, key: &Key) {
        let place = (machine, key.clone());
        self.vanished.remove(&place);
        self.damage_checked.remove(&place);
        self.appeared.remove(&place);
        self.ever.insert(place.clone());
        self.arrived.insert(place.clone(), self.clock.now());
        self.held.insert(place);
    }

    /// Notes that a machine asks the upstream now, and checks that against its limits.
    pub(super) fn fetches_now(&mut self, machine: usize, now: Duration) -> Result<(), Violation> {
        let running = self.running.iter().filter(|other| other.upstream && other.machine == machine).count();
        let begun = self.fetches.entry(machine).or_default();
        begun.retain(|at| *at + s06_limits::WINDOW > now);
        begun.push_back(now);
        let limit = self.config.origin_limits.get("").copied().unwrap_or_default();
        s06_limits::check(&self.names[machine], limit, running, begun.len() - 1)
    }

    /// How many keys are on this machine's disk.
    #[must_use]
    pub fn held_by(&self, machine: usize) -> usize {
        self.held.iter().filter(|(holder, _)| *holder == machine).count()
    }

    /// When the node of this machine last began to drop the key.
    pub(crate) fn dropped_at(&self, machine: usize, key: &Key) -> Option<Duration> {
        self.dropped.get(&(machine, key.clone())).copied()
    }

    /// The node of this machine has checked its copy of the key.
    pub(super) fn note_check(&mut self, machine: usize, key: &Key) {
        if self.vanished(machine, key) {
            self.damage_checked.entry((machine, key.clone())).or_insert(self.clock.now());
        }
    }

    /// When the node of this machine first checked its copy of the key after a fault had damaged it.
    pub(crate) fn damage_checked(&self, machine: usize, key: &Key) -> Option<Duration> {
        self.damage_checked.get(&(machine, key.clone())).copied()
    }

    /// When a node last began to drop a key.
    pub(crate) fn last_drop(&self) -> Option<Duration> {
        self.dropped.values().max().copied()
    }

    /// The copies that nodes began to drop within the time `within` before `until`, with their machines.
    pub(crate) fn drops(&self, until: Duration, within: Duration) -> impl Iterator<Item = (usize, &Key)> {
        let dropped = self.dropped.iter().filter(move |(_, at)| **at <= until && until < **at + within);
        dropped.map(|((machine, key), _)| (*machine, key))
    }

    /// Whether any node has ever dropped the key.
    pub(crate) fn was_dropped(&self, key: &Key) -> bool {
        self.dropped.keys().any(|(_, dropped)| dropped == key)
    }

    /// The running updates.
    #[must_use]
    pub fn running(&self) -> &[Running] {
        &self.running
    }

    /// Since when the node of this machine has known that its disk, which was full, has space again.
    pub(crate) fn relieved(&self, machine: usize) -> Option<Duration> {
        self.relieved.get(&machine).copied().filter(|_| !self.full.contains_key(&machine))
    }

    /// Whether the node of this machine has taken no new keys at some moment `since` then.
    pub(crate) fn was_full(&self, machine: usize, since: Duration) -> bool {
        self.full.contains_key(&machine) || self.relieved.get(&machine).is_some_and(|at| *at >= since)
    }

    /// Whether no node takes new keys.
    #[must_use]
    pub fn all_are_full(&self) -> bool {
        self.full.len() >= self.nodes
    }

    /// The node of this machine measures its free space.
    pub(super) fn told_of_room(&mut self, machine: usize, room: Capacity) {
        if room.used >= (self.config.disk_low.midpoint(self.config.disk_high) * room.total as f64) as u64 {
            self.levels.above_target.insert(machine, self.clock.now());
        }
        if self.levels.above_high.contains_key(&machine) != (room.share() >= self.config.disk_high) {
            self.levels.crossed_high = Some(self.clock.now());
        }
        let since = self.levels.above_high.remove(&machine).unwrap_or(self.clock.now());
        if room.share() >= self.config.disk_high {
            self.levels.above_high.insert(machine, since);
            self.note_full(machine);
        } else if room.share() < self.config.disk_low && self.full.remove(&machine).is_some() {
            self.relieved.insert(machine, self.clock.now());
        }
    }

    pub(super) fn note_full(&mut self, machine: usize) {
        if !self.full.contains_key(&machine) {
            self.full.insert(machine, self.clock.now());
            self.probes.hit("full");
        }
    }

    pub(super) fn blame(&mut self, judged: Result<(), Violation>) {
        if let Err(violation) = judged {
            self.violation.get_or_insert(violation);
        }
    }
}
