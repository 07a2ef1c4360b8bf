//! The faults that a script can inject.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Name;
use crate::model::{Left, Link, Moment};

/// A fault with its start time and duration.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Fault {
    /// The start time.
    #[serde(with = "humantime_serde")]
    pub at: Duration,
    /// The duration; by default, until the script ends. Without a duration, a fault that takes machines out of the cluster is
    /// permanent, and they are not part of the [core](super::Script::core) that has to recover.
    #[serde(with = "humantime_serde", default, rename = "for", skip_serializing_if = "Option::is_none")]
    pub lasts: Option<Duration>,
    /// The kind of fault.
    #[serde(flatten)]
    pub kind: FaultKind,
}

/// The kinds of faults.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case", deny_unknown_fields)]
pub enum FaultKind {
    /// The machines lose power simultaneously, and restart when the fault ends.
    Crash {
        /// The affected machines.
        nodes: Vec<Name>,
        /// What is left on their disks.
        #[serde(default)]
        disk: Left,
    },
    /// The machine loses power when its node next reaches a given crash point, and restarts when the fault ends.
    CrashBetween {
        /// The affected machine.
        node: Name,
        /// The crash point.
        after: Moment,
        /// What is left on its disk.
        #[serde(default)]
        disk: Left,
    },
    /// The nodes shut down gracefully, and restart when the fault ends.
    Leave {
        /// The affected machines.
        nodes: Vec<Name>,
    },
    /// The nodes hand off keys that only they hold, then leave and stop. They restart when the
    /// fault ends.
    Drain {
        /// The affected machines.
        nodes: Vec<Name>,
    },
    /// A rolling restart: each node restarts once the previous one is serving
    /// again. Ends after the last node.
    Roll {
        /// The nodes, in restart order.
        nodes: Vec<Name>,
        /// The new replica count for nodes that start from now on.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        replicas: Option<usize>,
        /// From now on, these nodes start with this weight.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        weight: Option<u32>,
    },
    /// Machines start for the first time. Ends at once.
    Join {
        /// The affected machines.
        nodes: Vec<Name>,
    },
    /// The process is suspended without noticing it (a stopped process, a migrated virtual
    /// machine).
    Pause {
        /// The affected machine.
        node: Name,
    },
    /// The process runs only at intervals.
    Slow {
        /// The affected machine.
        node: Name,
        /// The interval at which it runs.
        #[serde(with = "humantime_serde")]
        every: Duration,
    },
    /// An actor of the node panics. Ends at once.
    Panic {
        /// The affected machine.
        node: Name,
        /// The actor that panics.
        actor: Actor,
    },
    /// An actor of the node panics when it gets its next request, which is lost. If it gets none, it
    /// panics at the end.
    LoseRequest {
        /// The affected machine.
        node: Name,
        /// The actor that panics.
        actor: Actor,
    },
    /// Another node removes a departed node from the member list. Ends at once.
    Remove {
        /// The node to remove.
        node: Name,
    },
    /// No datagram passes between the two groups.
    Cut {
        /// One group.
        from: Vec<Name>,
        /// The other group. Partitions that are not transitive leave some machine out of both.
        to: Vec<Name>,
        /// Drops only datagrams from the first group to the second.
        #[serde(default)]
        one_way: bool,
    },
    /// The link between two groups goes down and up repeatedly.
    Flap {
        /// One group.
        from: Vec<Name>,
        /// The other group.
        to: Vec<Name>,
        /// The duration of each down phase and each up phase.
        #[serde(with = "humantime_serde")]
        every: Duration,
    },
    /// Network links are degraded.
    #[serde(rename = "weather")]
    DegradedLinks {
        /// Links from these machines; empty for all.
        #[serde(default)]
        from: Vec<Name>,
        /// Links to these machines; empty for all.
        #[serde(default)]
        to: Vec<Name>,
        /// The added latency, loss and other impairments.
        link: Link,
    },
    /// The wall clock jumps, and jumps back when the fault ends.
    Clock {
        /// The affected machine.
        node: Name,
        /// The offset in milliseconds. A negative offset sets the clock back.
        jump_ms: i64,
    },
    /// The disk is full.
    DiskFull {
        /// The affected machine.
        node: Name,
    },
    /// The disk is slow.
    DiskSlow {
        /// The affected machine.
        node: Name,
        /// The added latency per write.
        #[serde(with = "humantime_serde")]
        delay: Duration,
    },
    /// Writes to the disk fail, and reads of longer values fail partway.
    DiskFails {
        /// The affected machine.
        node: Name,
    },
    /// Client reads hang before the response starts, but the node otherwise works. Applies only to the built-in data.
    ReadsHang {
        /// The affected machine.
        node: Name,
    },
    /// Keys vanish from the disk without the node's knowledge. Ends at once.
    Vanish {
        /// The affected machine.
        node: Name,
        /// The affected keys.
        keys: Vec<String>,
    },
    /// The disk silently corrupts keys. Ends at once.
    Rot {
        /// The affected machine.
        node: Name,
        /// The affected keys.
        keys: Vec<String>,
        /// The kind of corruption.
        #[serde(default)]
        how: Damage,
    },
    /// Keys appear on the disk, unknown to the node until it restarts. Ends at once.
    Appear {
        /// The affected machine.
        node: Name,
        /// The affected keys.
        keys: Vec<String>,
    },
    /// The origin is slow.
    UpstreamSlow {
        /// The added latency.
        #[serde(with = "humantime_serde")]
        delay: Duration,
    },
    /// The origin is unreachable.
    UpstreamDown {},
    /// Requests to the origin for these keys hang.
    UpstreamHangs {
        /// The affected keys.
        keys: Vec<String>,
    },
    /// The origin rate-limits requests for these keys, and gives a retry delay.
    UpstreamLimits {
        /// The affected keys.
        keys: Vec<String>,
        /// The retry delay.
        #[serde(with = "humantime_serde")]
        after: Duration,
    },
    /// The origin returns not found for these keys.
    UpstreamLacks {
        /// The affected keys.
        keys: Vec<String>,
    },
    /// The origin publishes new values. Ends at once.
    Change {
        /// The keys with new values.
        keys: Vec<String>,
    },
    /// Members of etcd lose power. Without a quorum, writes to etcd fail.
    EtcdDown {
        /// The affected members: `e1` to `e3`.
        members: Vec<Name>,
    },
    /// Etcd exceeds its storage quota and rejects writes.
    EtcdFull {},
    /// Etcd loses all data and restarts empty. Ends at once.
    EtcdLost {},
    /// A machine from outside the cluster tries to join and sends random bytes.
    /// With `cluster.pods`, one called `n3-NAME` instead has the cluster's key and no seeds, and gets the address of `n3` if that is off.
    Stranger {
        /// The name that it uses, which may be that of a member.
        name: Name,
        /// Whether it presents a certificate, which is from another cluster.
        certificate: bool,
    },
}

/// A kind of silent data corruption.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Damage {
    /// A bit is flipped.
    #[default]
    Flipped,
    /// The last write is lost, so the previous data remains.
    Lost,
    /// A write for another key overwrites this one.
    Misplaced,
}

/// An actor of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "their names say it")]
pub enum Actor {
    Membership,
    Registry,
    Balancer,
    Updater,
    Router,
    Refresher,
    Catalog,
}

impl FaultKind {
    /// Drops all traffic from `node` to the other `machines`, and also the reverse unless `one_way` is set.
    pub(super) fn cut_off(node: &Name, mut machines: Vec<Name>, one_way: bool) -> Self {
        machines.retain(|other| other != node);
        Self::Cut { from: vec![node.clone()], to: machines, one_way }
    }

    /// Returns the name of this kind of fault.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::Crash { disk: Left::Kept, .. } => "crash",
            Self::Crash { disk: Left::Synced, .. } => "crash, unsynced lost",
            Self::Crash { disk: Left::Nothing, .. } => "crash, disk lost",
            Self::CrashBetween { .. } => "crash between steps",
            Self::Leave { .. } => "leave",
            Self::Drain { .. } => "drain",
            Self::Roll { replicas: None, weight: None, .. } => "roll",
            Self::Roll { .. } => "roll, new settings",
            Self::Join { .. } => "join",
            Self::Pause { .. } => "pause",
            Self::Slow { .. } => "slow",
            Self::Panic { .. } => "panic",
            Self::LoseRequest { .. } => "panic, request lost",
            Self::Remove { .. } => "remove",
            Self::Cut { one_way: false, .. } => "cut",
            Self::Cut { one_way: true, .. } => "cut, one way",
            Self::Flap { .. } => "flap",
            Self::DegradedLinks { .. } => "weather",
            Self::Clock { .. } => "clock",
            Self::DiskFull { .. } => "disk full",
            Self::DiskSlow { .. } => "disk slow",
            Self::DiskFails { .. } => "disk fails",
            Self::ReadsHang { .. } => "reads hang",
            Self::Vanish { .. } => "vanish",
            Self::Rot { how: Damage::Flipped, .. } => "rot",
            Self::Rot { how: Damage::Lost, .. } => "rot, write lost",
            Self::Rot { how: Damage::Misplaced, .. } => "rot, write misplaced",
            Self::Appear { .. } => "appear",
            Self::UpstreamSlow { .. } => "upstream slow",
            Self::UpstreamDown {} => "upstream down",
            Self::UpstreamLacks { .. } => "upstream lacks",
            Self::UpstreamHangs { .. } => "upstream hangs",
            Self::UpstreamLimits { .. } => "upstream limits",
            Self::Change { .. } => "change",
            Self::EtcdDown { .. } => "etcd down",
            Self::EtcdFull {} => "etcd full",
            Self::EtcdLost {} => "etcd lost",
            Self::Stranger { .. } => "stranger",
        }
    }

    /// The affected machines.
    #[must_use]
    pub fn machines(&self) -> Vec<&Name> {
        match self {
            Self::Crash { nodes, .. }
            | Self::Leave { nodes }
            | Self::Drain { nodes }
            | Self::Roll { nodes, .. }
            | Self::Join { nodes } => nodes.iter().collect(),
            Self::CrashBetween { node, .. }
            | Self::Pause { node }
            | Self::Slow { node, .. }
            | Self::Panic { node, .. }
            | Self::LoseRequest { node, .. }
            | Self::Remove { node }
            | Self::Clock { node, .. }
            | Self::DiskFull { node }
            | Self::DiskSlow { node, .. }
            | Self::DiskFails { node }
            | Self::ReadsHang { node }
            | Self::Vanish { node, .. }
            | Self::Rot { node, .. }
            | Self::Appear { node, .. } => vec![node],
            Self::Cut { from, to, .. } | Self::Flap { from, to, .. } | Self::DegradedLinks { from, to, .. } => {
                from.iter().chain(to).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Returns the machines that the fault impairs. For a cut, these are the first group.
    #[must_use]
    pub fn victims(&self) -> Vec<&Name> {
        match self {
            Self::Cut { from, .. } | Self::Flap { from, .. } => from.iter().collect(),
            _ => self.machines(),
        }
    }

    /// Whether it ends at once.
    #[must_use]
    pub fn is_momentary(&self) -> bool {
        matches!(
            self,
            Self::Join { .. }
                | Self::Roll { .. }
                | Self::Panic { .. }
                | Self::Remove { .. }
                | Self::Vanish { .. }
                | Self::Rot { .. }
                | Self::Appear { .. }
                | Self::Change { .. }
                | Self::EtcdLost {}
        )
    }

    pub(crate) fn keys(&self) -> &[String] {
        match self {
            Self::Vanish { keys, .. }
            | Self::Rot { keys, .. }
            | Self::Appear { keys, .. }
            | Self::UpstreamLacks { keys }
            | Self::UpstreamHangs { keys }
            | Self::UpstreamLimits { keys, .. }
            | Self::Change { keys } => keys,
            _ => &[],
        }
    }
}
