//! The end of an application's run, and what it learns about the faults. The properties of providers are not checked in such a run.

use std::time::Duration;

use datad_gossip::MemberState;

use super::{CHECK_INTERVAL, HEALING, Run};
use crate::{cluster::Machine, env::Disturbance, model::Violation};

/// How long the cluster has been whole when the final check starts.
const SETTLING: Duration = Duration::from_secs(5);
const FINAL_CHECK_TIMEOUT: Duration = Duration::from_secs(600);

impl Run {
    /// Tells the application which faults are present.
    pub(super) fn report_disturbances(&self) {
        let Some(deployment) = &self.cluster.deployment else { return };
        let mut present: Vec<Disturbance> = self.faults.kinds().filter_map(Disturbance::of).collect();
        for (number, machine) in self.cluster.machines.iter().enumerate() {
            if !machine.is_well() {
                present.push(Disturbance::Machine(number));
            }
            if machine.started().is_some() && !machine.is_serving() {
                present.push(Disturbance::Members);
            }
        }
        deployment.surroundings.observe(present);
    }

    /// Waits until the cluster has healed, and runs the final checks.
    pub(super) fn finish_app(&mut self) -> Result<(), Violation> {
        let time_limit = HEALING * (1 + self.faults.to_restart() as u32);
        if !self.advance_until(time_limit, Self::is_whole)? {
            return Err(Violation::liveness(12, "the nodes do not agree on their members after the faults"));
        }
        self.advance(self.cluster.clock.now() + SETTLING)?;
        let checks = self.cluster.deployment.iter().flat_map(|deployment| deployment.application.final_checks.clone());
        for check in checks.collect::<Vec<_>>() {
            self.cluster.trace.note("the final check begins");
            let core = self.script.core();
            let is_healthy = |machine: &&mut Machine| machine.is_node && core.contains(machine.name.as_str());
            let task = self.cluster.machines.iter_mut().find(is_healthy).and_then(|machine| {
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

    fn is_whole(&self) -> bool {
        let core = self.script.core();
        let nodes = || self.cluster.machines.iter().filter(|it| it.is_node && core.contains(it.name.as_str()));
        self.faults.to_restart() == 0
            && nodes().all(|machine| !machine.is_working() && nodes().all(|other| sees_serving(machine, other)))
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

fn sees_serving(machine: &Machine, other: &Machine) -> bool {
    let state = machine.client().and_then(|client| Some(client.view().member(&other.name)?.state));
    state == Some(MemberState::Serving)
}
