//! The end of an application's run. The properties of providers are not checked in such a run.

use std::{sync::atomic::Ordering, time::Duration};

use datad_gossip::Member;

use super::{CHECK_INTERVAL, HEALING, Run};
use crate::{cluster::Machine, model::Violation};

/// How long the cluster has been whole when the final check starts.
const SETTLING: Duration = Duration::from_secs(5);
/// How long a workload may take to return after the faults. Ten request timeouts are enough for its retries.
const WORKLOAD_TIMEOUT: Duration = Duration::from_secs(600);
const FINAL_CHECK_TIMEOUT: Duration = Duration::from_secs(600);

impl Run {
    /// Waits until the cluster has healed, and runs the final checks.
    pub(super) fn finish_app(&mut self) -> Result<(), Violation> {
        self.await_workloads()?;
        self.await_members()?;
        self.advance(self.cluster.clock.now() + SETTLING)?;
        let checks = self.cluster.deployment.iter().flat_map(|deployment| deployment.application.final_checks.clone());
        for check in checks.collect::<Vec<_>>() {
            self.cluster.trace.note("the final check begins");
            let core = self.script.core();
            let is_healthy = |machine: &&mut Machine| machine.is_node && core.contains(machine.name.as_str());
            // After a last trigger, only a machine that has survived it may have a stale value.
            let prefers_oldest = self.script.triggers.iter().any(|trigger| trigger.last);
            let healthy = self.cluster.machines.iter_mut().filter(is_healthy);
            let task = healthy.min_by_key(|machine| machine.started().filter(|_| prefers_oldest)).and_then(|machine| {
                let check = check(machine.client()?.clone(), machine.env()?.clone());
                Some(machine.process()?.spawn(check))
            });
            let task = task.ok_or_else(|| Violation::own("the script leaves no node for the final check"))?;
            if !self.advance_until(FINAL_CHECK_TIMEOUT, |_| task.is_finished())? {
                return Err(Violation::own(format!("the final check has not ended after {FINAL_CHECK_TIMEOUT:?}")));
            }
        }
        self.advance(self.cluster.clock.now() + CHECK_INTERVAL)
    }

    fn await_members(&mut self) -> Result<(), Violation> {
        let time_limit = HEALING * (1 + self.faults.to_restart() as u32);
        if !self.advance_until(time_limit, Self::is_whole)? {
            return Err(Violation::liveness(12, "the nodes do not agree on their members after the faults"));
        }
        Ok(())
    }

    fn await_workloads(&mut self) -> Result<(), Violation> {
        // A restart would hide a deadlock.
        self.faults.holds_rolls = true;
        self.advance_until(WORKLOAD_TIMEOUT, |run| run.unfinished_workloads().is_empty())?;
        self.faults.holds_rolls = false;
        let unfinished = self.unfinished_workloads().join(", ");
        if !unfinished.is_empty() {
            return Err(Violation::own(format!(
                "still running {WORKLOAD_TIMEOUT:?} after the faults have ended: {unfinished}. A workload that asks `is_running` must \
                 return. Look for a deadlock, an endless retry or a long sleep."
            )));
        }
        let cancelled =
            self.cluster.deployment.iter().map(|it| it.surroundings.cancelled_workloads.load(Ordering::Relaxed));
        self.faults.counts.extend(cancelled.filter(|count| *count > 0).map(|count| ("cancelled workload", count)));
        let was_idle = self.cluster.deployment.as_ref().is_some_and(|deployment| {
            !deployment.application.current.workloads.is_empty()
                && !deployment.surroundings.has_worked.load(Ordering::Relaxed)
        });
        if was_idle {
            return Err(Violation::own(
                "no workload has run, because no node became ready and found another one in time",
            ));
        }
        Ok(())
    }

    fn unfinished_workloads(&self) -> Vec<String> {
        let core = self.script.core();
        let healed = self.cluster.machines.iter().filter(|machine| core.contains(machine.name.as_str()));
        healed
            .filter_map(|machine| {
                Some(format!("workload {} on {}", machine.env()?.unfinished_workload()?, machine.name))
            })
            .collect()
    }

    fn is_whole(&self) -> bool {
        let core = self.script.core();
        let nodes = || self.cluster.machines.iter().filter(|it| it.is_node && core.contains(it.name.as_str()));
        self.faults.to_restart() == 0
            && !nodes().any(|machine| machine.announces(Member::is_stalling))
            && nodes().all(|machine| !machine.is_working() && nodes().all(|other| machine.sees_serving(other)))
    }

    /// Returns whether `condition` has become true within `time_limit`.
    fn advance_until(&mut self, time_limit: Duration, condition: impl Fn(&Self) -> bool) -> Result<bool, Violation> {
        let deadline = self.cluster.clock.now() + time_limit;
        while !condition(self) && self.cluster.clock.now() < deadline {
            self.advance(self.cluster.clock.now() + CHECK_INTERVAL)?;
        }
        Ok(condition(self))
    }
}
