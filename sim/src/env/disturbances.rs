//! When each kind of fault was last present. Guarantees have conditions, and their checks need to know whether those hold.

use std::{collections::BTreeMap, time::Duration};

use crate::script::{ETCD_MEMBERS, FaultKind};

/// A group of faults, for [`Env::had_since`](crate::Env::had_since).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum FaultClass {
    /// A machine has crashed, and is not back yet.
    Crash,
    /// A process is suspended or slow.
    Pause,
    /// A link between machines is cut, slow or lossy.
    Network,
    /// A wall clock is wrong.
    Clock,
    /// A disk is full, slow or failing.
    Disk,
    /// The database and the outside services are slow or fail, at least for one request.
    Database,
    /// A node is starting or stopping, after the cluster has first formed. One that has stepped aside counts too.
    Deployment,
}

/// A kind of fault, as far as guarantees tell them apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Disturbance {
    Network,
    /// A machine cannot use etcd, but reaches the other machines.
    Etcd,
    Pause,
    Crash,
    Clock,
    Disk,
    /// One of the first three is present, or the members may not have met again since.
    Split,
    /// A node starts or stops, or is aside.
    Members,
    /// The same, because of a fault.
    Deployment,
    /// The machine with this number is paused, stopping or off.
    Machine(usize),
    /// A machine is paused or slow, other than the one with this number.
    PauseBeside(usize),
    /// The machine with this number counts some member as dead.
    Suspicion(usize),
    /// The reader has rightly declared the writer dead, and has not met it since, for example because they are paused in turn. Neither
    /// can tell that from a partition.
    Estranged {
        reader: usize,
        writer: usize,
    },
}

impl Disturbance {
    pub(crate) fn of(fault: &FaultKind) -> Option<Self> {
        match fault {
            FaultKind::Cut { to, .. } if to.iter().all(|name| ETCD_MEMBERS.contains(&name.as_str())) => {
                Some(Self::Etcd)
            }
            FaultKind::EtcdDown { .. } | FaultKind::EtcdFull {} => Some(Self::Etcd),
            FaultKind::Clock { .. } => Some(Self::Clock),
            FaultKind::DiskFull { .. } | FaultKind::DiskSlow { .. } | FaultKind::DiskFails { .. } => Some(Self::Disk),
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
