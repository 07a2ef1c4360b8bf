//! Checks each copy that a node drops.

use std::time::Duration;

use datad_gossip::{config::LastCopies, key::Key};

use super::{Oracle, Truth};
use crate::{invariants::s07_enough_left, model::What};

/// Within this time, a node has removed what it was to forget, unless it is kept from that.
const FORGETTING: Duration = Duration::from_secs(10);

pub(super) fn has_disposable_name(key: &Key) -> bool {
    key.as_str().ends_with(['6', '7', '8', '9'])
}

impl Truth {
    /// Whether the key stands for one of a package mirror.
    pub(crate) fn is_disposable(&self, key: &Key) -> bool {
        self.data.vouches && has_disposable_name(key)
    }

    /// Whether the node of this machine may give up the last copy of the key, given the confirmations `since` then.
    pub(crate) fn may_release(&self, machine: usize, key: &Key, since: Duration) -> bool {
        let is_confirmed = self.vouched.get(&(machine, key.clone())).is_some_and(|at| *at >= since);
        match self.config.last_copies {
            _ if self.pinned.get(key).is_some_and(|known_by| known_by.contains(&machine)) => false,
            LastCopies::Keep => false,
            LastCopies::Drop => true,
            LastCopies::Auto => self.is_disposable(key) || is_confirmed,
            _ => is_confirmed,
        }
    }

    /// Whether the node of this machine has been short of space `since` then.
    pub(crate) fn lacked_space(&self, machine: usize, since: Duration) -> bool {
        self.was_full(machine, since) || self.levels.above_target.get(&machine).is_some_and(|at| *at >= since)
    }
}

impl Oracle {
    /// Checks a removal. `knows_outage` means that the node's latest fetch from the key's upstream has failed.
    pub(super) fn removing(&self, machine: usize, key: &Key, knows_outage: bool) -> Removal {
        let was_held = self.truth().holds(machine, key);
        let born = self.truth().born(machine, key);
        let truth = &mut *self.truth();
        truth.held.remove(&(machine, key.clone()));
        truth.appeared.remove(&(machine, key.clone()));
        truth.vanished.remove(&(machine, key.clone()));
        let now = truth.clock.now();
        truth.lost.remove(&(machine, key.clone()));
        let dropped_before = truth.dropped.insert((machine, key.clone()), now);
        let held = truth.held.iter().filter(|(_, held)| held == key).count();
        let is_lately = |at: Duration| now.saturating_sub(at) < s07_enough_left::LATELY;
        // Nodes count what its own node does not know to be lost or damaged.
        let counts = |place: &(usize, Key)| {
            truth.vanished.contains(place) || truth.lost.get(place).copied().is_some_and(is_lately)
        };
        let places = (0..truth.names.len()).map(|machine| (machine, key.clone()));
        let lost = places.filter(|place| !truth.held.contains(place) && counts(place)).count();
        let lately = now.saturating_sub(s07_enough_left::LATELY);
        let was_full = truth.lacked_space(machine, lately);
        let pinned = truth.pinned.get(key).is_some_and(|known_by| known_by.contains(&machine));
        let is_protected =
            truth.is_in_use(machine, key) || knows_outage && truth.config.last_copies != LastCopies::Drop;
        if was_full {
            truth.crowded.insert(machine);
            if truth.may_release(machine, key, lately) && !is_protected {
                truth.released.insert(key.clone(), now);
            }
        }
        // Of two removals that overlap, the one that relied on the other copy may end later.
        let last_may_go =
            truth.released.get(key).is_some_and(|at| *at == now || is_lately(*at) && truth.arrived(machine, key) < *at);
        let needed = match pinned {
            // Of a pinned key only surplus copies go, however full the disk is.
            false if was_full => usize::from(!last_may_go),
            _ => truth.wanted(key),
        };
        if was_full && held + lost == 0 {
            truth.counts.evicted += 1;
            truth.evicting.insert(machine);
        }
        let judged = s07_enough_left::check(&truth.names[machine], key, held + lost, needed);
        // What was fetched after a forget stays where that is known. Of some data, the age is unknown.
        let place = (machine, key.clone());
        let is_newer = |at: Duration| born.is_some_and(|born| born < Duration::MAX && born > at + FORGETTING);
        // A removal waits for an update that runs, however long that takes.
        let is_done = |at: &Duration| truth.recorded.get(&place) == Some(at) && dropped_before >= Some(*at);
        let forgotten = truth.forgotten.get(key).copied();
        let is_due = forgotten.is_some_and(|at| !is_done(&at) || !is_newer(at));
        if was_held && !is_due {
            // A node that takes a key for deleted or forgotten decides then that it will go.
            let decided = truth.refreshes.doomed(key).or(forgotten).filter(|_| !was_full).unwrap_or(now);
            truth.blame(judged.map_err(|too_few| too_few.since(decided)));
            truth.probes.hit(if held < truth.wanted(key) { "given up for room" } else { "trim" });
        }
        truth.counts.dropped += 1;
        truth.trace.tell(What::Dropped { machine: truth.names[machine].clone(), key: key.to_string() });
        Removal { oracle: was_held.then(|| self.clone()), place: (machine, key.clone()) }
    }
}

/// A removal. Unless it is done in the end, the data is still there.
pub(super) struct Removal {
    oracle: Option<Oracle>,
    place: (usize, Key),
}

impl Removal {
    pub(super) fn done(mut self) {
        self.oracle = None;
    }
}

impl Drop for Removal {
    fn drop(&mut self) {
        if let Some(oracle) = self.oracle.take() {
            let truth = &mut *oracle.truth();
            truth.dropped.remove(&self.place);
            truth.held.insert(self.place.clone());
        }
    }
}
