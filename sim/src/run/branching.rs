//! Lets a run leave its script where a node is in a rare situation; [`crate::script::branch`] decides.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use super::faults::Faults;
use crate::{
    cluster::Cluster,
    machine::decisions,
    script::{Script, branch::Coverage},
};

/// The branches of one run.
pub(super) struct Branching {
    coverage: Arc<Mutex<Coverage>>,
    /// The moments of the last two strikes. The pause counts from the earlier one, so that a second strike can hit what the
    /// first one has caused.
    struck: [Duration; 2],
}

impl Branching {
    pub(super) fn new(coverage: Arc<Mutex<Coverage>>) -> Self {
        Self { coverage, struck: [Duration::ZERO; 2] }
    }

    /// Counts the decisions since the last call. Returns whether a strike for this moment was added to `script`.
    pub(super) fn strikes(&mut self, script: &mut Arc<Script>, cluster: &Cluster, faults: &Faults) -> bool {
        let now = cluster.clock.now();
        for decision in decisions::take() {
            let mut nodes = cluster.machines.iter().filter(|machine| machine.is_node);
            let Some(machine) = nodes.find(|machine| machine.name.as_str() == decision.machine) else { continue };
            let state = faults.latest_of(&decision.machine).unwrap_or(machine.does());
            let mut coverage = self.coverage.lock().expect("nothing panics while it holds this lock");
            if let Some(strike) = coverage.meet((decision.site, state), now - self.struck[0])
                && strike.add(Arc::make_mut(script), &decision, now)
            {
                self.struck = [self.struck[1], now];
                return true;
            }
        }
        false
    }
}
