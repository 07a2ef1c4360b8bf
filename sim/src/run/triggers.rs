//! Injects the faults of the triggers that have fired.

use std::sync::Arc;

use super::{
    Due, Run,
    faults::{FIRST_TRIGGER, TRIGGER},
};
use crate::{model::What, script::Fault};

impl Run {
    /// Begins the faults, and schedules their ends.
    pub(super) fn strike(&mut self) {
        let Some(deployment) = &self.cluster.deployment else { return };
        let now = self.cluster.clock.now();
        let mut is_last = false;
        for strike in deployment.triggers().take_strikes() {
            let trigger = &strike.trigger;
            is_last |= trigger.last;
            let number = FIRST_TRIGGER + 2 * strike.number;
            let detail =
                format!("{} at {} {} of {}", trigger.kind.name(), strike.machine, trigger.on.name(), strike.event);
            self.cluster.trace.tell(What::Fault {
                number,
                kind: TRIGGER,
                machines: vec![strike.machine.clone()],
                detail,
            });
            self.cluster.trace.tell(What::Over { number });
            *self.faults.counts.entry(TRIGGER).or_default() += 1;
            let Some(kind) = trigger.kind.fault(&strike.machine, self.script.machines()) else {
                *self.faults.counts.entry(trigger.kind.name()).or_default() += 1;
                continue;
            };
            let fault = Fault { at: now, lasts: Some(trigger.lasts), kind };
            self.faults.begin(number + 1, &fault, &mut self.cluster, &mut self.rng);
            let end = self.script.lasts.min(now + trigger.lasts);
            self.due.insert(self.due.partition_point(|(at, _)| *at <= end), (end, Due::End(number + 1)));
        }
        self.report_disturbances();
        if is_last && !self.due.iter().any(|(_, due)| matches!(due, Due::Begin(_))) {
            self.due.clear();
            Arc::make_mut(&mut self.script).lasts = now;
        }
    }
}
