//! One check of all properties that must always hold.

use std::time::Duration;

use datad_gossip::key::Key;

use super::{Run, way::Pace};
use crate::{
    invariants::{CALM, s10_no_strangers, s11_bounds, s17_gossip, s21_answered_soon::BYTES_PER_SECOND},
    model::Violation,
};

/// How long slow writes go on, and connections adapt, after disks and links are as usual again.
const AFTERMATH: Duration = Duration::from_secs(5);
/// Pairs of a node and a key that are compared in one check; with more of them, checks take turns.
const PAIRS_MAX: usize = 1_500;

impl Run {
    pub(super) fn safety(&mut self) -> Result<(), Violation> {
        self.cluster.oracle.look_at_cancelled(&*self.cluster.data);
        self.requests.judge(&self.cluster)?;
        self.requests.pushes.check(&self.cluster)?;
        let now = self.cluster.clock.now();
        let is_formed = self.cluster.oracle.truth().calm_since.is_some_and(|since| now >= since + CALM);
        self.requests.counters.check(is_formed, self.script.is_orderly())?;
        for _ in 0..self.requests.counters.take_moved() {
            self.cluster.oracle.truth().probes.hit("actor moved");
        }
        self.rough_until = if self.faults.is_smooth() { self.rough_until } else { now };
        // A holder that stops in the middle of a value keeps its beginning back for a while, too.
        let reads_well = self.script.data.read_pause.is_zero();
        let rate = Some(self.script.network.bytes_per_second).filter(|rate| *rate > 0).unwrap_or(u64::MAX);
        let pace = Pace {
            smooth: reads_well && now >= self.rough_until + AFTERMATH,
            resumes: !self.script.data.git && self.own.data.is_none(),
            pause: self.script.data.answer_pause,
            bytes_per_second: rate.min(BYTES_PER_SECOND),
        };
        self.requests.judge_waiting(&self.cluster, pace)?;
        if let Some(violation) = self.cluster.oracle.violation() {
            return Err(violation);
        }
        let keys = self.some_keys();
        let seen = self.cluster.snapshot(keys);
        let truth = self.cluster.oracle.truth();
        self.checks.no_going_back.check(&seen, |name, key| truth.had(self.cluster.number(name.as_str()), key))?;
        drop(truth);
        self.checks.claims.look(&seen, &self.cluster)?;
        self.nothing_copied(&seen)?;
        self.honest(&seen)?;
        self.despite_faults(&seen)?;
        self.repairs_go_on(&seen)?;
        self.policies(&seen)?;
        self.departures(&seen)?;
        self.restarts()?;
        self.note_outdated(&seen);
        self.remembered(&seen)?;
        self.checks.same_owners.check(&seen, &self.keys)?;
        self.checks.few_move.check(&seen, &self.keys)?;
        self.zones(&seen)?;
        self.own.look(&seen, &mut self.reached)?;
        s10_no_strangers::check(&seen)?;
        s11_bounds::check(&seen, self.requests.under_way())?;
        s17_gossip::check(&seen, self.cluster.begun_since(now.saturating_sub(s17_gossip::TOLD_FOR)))
    }

    /// The keys to compare this time: all that the run follows, or the next part if that would take too long.
    fn some_keys(&mut self) -> Vec<Key> {
        let followed = self.script.data.followed.unwrap_or(usize::MAX).clamp(1, self.keys.len());
        let count = (PAIRS_MAX / self.cluster.machines.len()).clamp(1, followed);
        let keys = self.keys[..followed].iter().cycle().skip(self.next_key).take(count).cloned().collect();
        self.next_key = (self.next_key + count) % followed;
        keys
    }

    /// Checks whether a healthy node is suspected as dead; for the probe.
    pub(super) fn suspicions(&self) {
        for (_, machine, client) in self.cluster.up() {
            for member in client.view().members() {
                if member.state != datad_gossip::MemberState::Dead {
                    continue;
                }
                let suspect = &self.cluster.machines[self.cluster.number(member.name.as_str())];
                let linked = self.cluster.fabric.is_linked(machine.address.ip(), suspect.address.ip());
                if suspect.is_well() && suspect.is_serving() && !linked {
                    self.cluster.oracle.truth().probes.hit("false suspicion");
                }
            }
        }
    }
}
