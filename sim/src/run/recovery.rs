//! What follows the script: requests end, the core recovers, it answers new requests, and it comes to rest.

use std::time::Duration;

use super::{CHECK_INTERVAL, HEALING, Run, caller};
use crate::{
    cluster::{self, Cluster},
    invariants::{l14_new_requests, l15_idle},
    model::{RequestKind, Violation},
};

/// Added to the time after which the upstream wants to be asked again.
const HEEDING: Duration = Duration::from_secs(1);
/// The time between two checks of the recovery.
const RECOVERY_INTERVAL: Duration = Duration::from_millis(400);
/// How long an idle cluster is watched.
const IDLE: Duration = Duration::from_secs(4);

impl Run {
    pub(super) fn finish_requests(&mut self) -> Result<(), Violation> {
        let deadline = self.cluster.clock.now() + caller::longest(&self.cluster) + self.requests.transfer;
        while self.requests.under_way() > 0 && self.cluster.clock.now() < deadline {
            self.advance(self.cluster.clock.now() + CHECK_INTERVAL)?;
            self.drop_outside();
        }
        match self.requests.under_way() {
            0 => Ok(()),
            left => Err(Violation::liveness(14, format!("{left} requests are still pending"))),
        }
    }

    /// Forgets requests at machines that are broken for good.
    fn drop_outside(&mut self) {
        let core = self.script.core();
        self.requests.retain(|machine| core.contains(self.cluster.machines[machine].name.as_str()));
    }

    /// Waits until all properties hold. Nodes that are still to be restarted get their time first.
    pub(super) fn recover(&mut self) -> Result<(), Violation> {
        let began = self.cluster.clock.now();
        let mut healing = began;
        let mut to_restart = self.faults.to_restart();
        loop {
            match self.liveness(began) {
                Ok(()) => return Ok(()),
                Err(violation) if self.cluster.clock.now() >= healing + HEALING => return Err(violation),
                Err(_) => {
                    self.cluster.ask_listings();
                    self.advance(self.cluster.clock.now() + RECOVERY_INTERVAL)?;
                }
            }
            if self.faults.to_restart() != to_restart {
                healing = self.cluster.clock.now();
                to_restart = self.faults.to_restart();
            }
        }
    }

    /// Asks every node of the core for every key that the upstream has.
    pub(super) fn new_requests(&mut self) -> Result<(), Violation> {
        let core = self.script.core();
        let machines: Vec<usize> = core.iter().map(|name| self.cluster.number(name)).collect();
        let is_limited = self.script.cluster.client_new_keys > 0;
        for key in self.keys.clone() {
            // Nodes heed the time after which the upstream wants to be asked again, also when it would answer earlier.
            while self.cluster.data.may_hang(&key, HEEDING) {
                self.advance(self.cluster.clock.now() + HEEDING)?;
            }
            self.free_only_updaters()?;
            let before = self.requests.counts;
            for &machine in &machines {
                let kind = if machine % 2 == 0 && !is_limited { RequestKind::Http1 } else { RequestKind::Get };
                self.requests.ask(&mut self.cluster, machine, &key, kind);
                if self.has_program {
                    self.requests.ask(&mut self.cluster, machine, &key, RequestKind::Message);
                    self.requests.ask(&mut self.cluster, machine, &key, RequestKind::Actor);
                }
            }
            let asked = self.requests.counts.asked - before.asked;
            if asked < machines.len() as u64 {
                return Err(Violation::liveness(14, format!("only {asked} of {core:?} accept requests")));
            }
            self.requests.expect_all(l14_new_requests::check);
            self.finish_requests()?;
        }
        Ok(())
    }

    /// Waits for copies with a limited rate where nodes have one updater: these cannot leave one to requests.
    fn free_only_updaters(&mut self) -> Result<(), Violation> {
        let node = &self.script.node;
        let core = self.script.core();
        let may_block = node.updaters == 1 && node.repair_bytes_per_second > 0;
        let is_busy = |cluster: &Cluster| {
            let truth = cluster.oracle.truth();
            truth
                .running()
                .iter()
                .any(|update| !update.upstream && core.contains(cluster.machines[update.machine].name.as_str()))
        };
        let deadline = self.cluster.clock.now() + HEALING;
        while may_block && is_busy(&self.cluster) && self.cluster.clock.now() < deadline {
            self.advance(self.cluster.clock.now() + CHECK_INTERVAL)?;
        }
        Ok(())
    }

    /// Watches a cluster without work.
    pub(super) fn idle(&mut self) -> Result<(), Violation> {
        let before = self.cluster.fabric.counts().sent;
        self.advance(self.cluster.clock.now() + IDLE)?;
        let sent = self.cluster.fabric.counts().sent - before;
        let core = self.core(Duration::ZERO, &self.keys);
        let running = self.cluster.up().count().max(1);
        l15_idle::check_level(&core, sent as f64 / IDLE.as_secs_f64() / running as f64)
    }

    pub(super) fn expected(&self) -> Result<(), Violation> {
        let expect = self.script.expect;
        let updates = self.cluster.oracle.truth().counts;
        let is_removed = |machine: &&cluster::Machine| {
            machine.removed.lock().expect("nothing panics while it holds this lock").is_some()
        };
        let removed = self.cluster.machines.iter().filter(is_removed).count() as u64;
        for (property, what, count, fewest) in [
            (7, "last copies evicted", updates.evicted, expect.given_up_min),
            (12, "removed members", removed, expect.removed_min),
        ] {
            if let Some(fewest) = fewest.filter(|fewest| count < *fewest) {
                return Err(
                    Violation::safety(property, format!("{count} {what}, expected at least {fewest}")).belated()
                );
            }
        }
        let counts = [
            (9, "failed requests", self.requests.counts.failed, expect.failed_max),
            (6, "requests to the upstream", updates.fetches, expect.fetches_max),
            (13, "copies from node to node", updates.copies, expect.copies_max),
        ];
        let mut broken = counts.iter().filter(|(.., count, most)| most.is_some_and(|most| *count > most)).peekable();
        let Some((property, ..)) = broken.peek().copied() else { return Ok(()) };
        let detail = |(_, what, count, most): &(u8, &str, u64, Option<u64>)| {
            format!("{count} {what}, expected at most {}", most.unwrap_or_default())
        };
        Err(Violation::safety(*property, broken.map(detail).collect::<Vec<_>>().join("; ")).belated())
    }
}
