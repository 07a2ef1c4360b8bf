//! When each kind of fault was last present. Guarantees have conditions, and their checks need to know whether those hold.

use std::{collections::BTreeMap, time::Duration};

use crate::script::FaultKind;

/// A kind of fault, as far as guarantees tell them apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Disturbance {
    Network,
    Pause,
    Crash,
    /// A node starts or stops.
    Members,
    /// The machine with this number is paused, stopping or off.
    Machine(usize),
}

impl Disturbance {
    pub(crate) fn of(fault: &FaultKind) -> Option<Self> {
        match fault {
            FaultKind::Cut { .. } | FaultKind::Flap { .. } | FaultKind::DegradedLinks { .. } => Some(Self::Network),
            FaultKind::Pause { .. } | FaultKind::Slow { .. } => Some(Self::Pause),
            FaultKind::Crash { .. } | FaultKind::CrashBetween { .. } => Some(Self::Crash),
            _ => None,
        }
    }
}

/// The end of each disturbance, which is `Duration::MAX` while it lasts.
#[derive(Default)]
pub(super) struct Disturbances(BTreeMap<Disturbance, Duration>);

impl Disturbances {
    pub(super) fn observe(&mut self, now: Duration, present: Vec<Disturbance>) {
        for end in self.0.values_mut() {
            *end = now.min(*end);
        }
        self.0.extend(present.into_iter().map(|disturbance| (disturbance, Duration::MAX)));
    }

    pub(super) fn any_since(&self, kinds: &[Disturbance], since: Duration) -> bool {
        kinds.iter().any(|kind| self.0.get(kind).is_some_and(|end| *end >= since))
    }
}
