//! What a script breaks, and for how long.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Name;
use crate::model::{Left, Link, Moment};

/// A fault, from a moment on, for a time.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Fault {
    /// When it begins.
    #[serde(with = "humantime_serde")]
    pub at: Duration,
    /// How long it lasts; without it, until the script ends. If it then takes machines out of the cluster, it is for good, and
    /// they are not part of the [core](super::Script::core) that has to recover.
    #[serde(with = "humantime_serde", default, rename = "for", skip_serializing_if = "Option::is_none")]
    pub lasts: Option<Duration>,
    /// What.
    #[serde(flatten)]
    pub kind: FaultKind,
}

/// The kinds of faults.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case", deny_unknown_fields)]
pub enum FaultKind {
    /// The machines lose their power at the same moment, and get it back at the end.
    Crash {
        /// Which.
        nodes: Vec<Name>,
        /// What is left on their disks.
        #[serde(default)]
        disk: Left,
    },
    /// The machine loses its power when its node is next at a certain moment, and gets it back at the end.
    CrashBetween {
        /// Which.
        node: Name,
        /// The moment.
        after: Moment,
        /// What is left on its disk.
        #[serde(default)]
        disk: Left,
    },
    /// The nodes leave for a while and stop, and start again at the end.
    Leave {
        /// Which.
        nodes: Vec<Name>,
    },
    /// The nodes hand over keys that only they hold, then leave and stop, and start again at the
    /// end.
    Drain {
        /// Which.
        nodes: Vec<Name>,
    },
    /// All nodes are stopped and started one after the other, each when the one before serves
    /// again. Ends by itself.
    Roll {
        /// In this order.
        nodes: Vec<Name>,
        /// From now on, nodes start with this setting instead of the one that they had.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        replicas: Option<usize>,
        /// From now on, these nodes start with this weight.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        weight: Option<u32>,
    },
    /// Machines that had no power so far get it. Ends at once.
    Join {
        /// Which.
        nodes: Vec<Name>,
    },
    /// The process stands still without noticing it (a stopped process, a migrated virtual
    /// machine).
    Pause {
        /// Whose.
        node: Name,
    },
    /// The process runs only now and then.
    Slow {
        /// Whose.
        node: Name,
        /// The time between two moments at which it runs.
        #[serde(with = "humantime_serde")]
        every: Duration,
    },
    /// An actor of the node panics. Ends at once.
    Panic {
        /// Whose.
        node: Name,
        /// Which.
        actor: Actor,
    },
    /// An actor of the node panics when it gets its next request, which is lost. If it gets none, it
    /// panics at the end.
    LoseRequest {
        /// Whose.
        node: Name,
        /// Which.
        actor: Actor,
    },
    /// A gone node is removed from the list of members, at some other node. Ends at once.
    Remove {
        /// Which.
        node: Name,
    },
    /// No datagram passes between the two groups.
    Cut {
        /// One group.
        from: Vec<Name>,
        /// The other group. Partitions that are not transitive leave some machine out of both.
        to: Vec<Name>,
        /// Only in this direction, not back.
        #[serde(default)]
        one_way: bool,
    },
    /// A cut that comes and goes.
    Flap {
        /// One group.
        from: Vec<Name>,
        /// The other.
        to: Vec<Name>,
        /// How long it is cut, and then not cut, in turn.
        #[serde(with = "humantime_serde")]
        every: Duration,
    },
    /// Links are worse than usual.
    #[serde(rename = "weather")]
    DegradedLinks {
        /// Links from these machines; empty for all.
        #[serde(default)]
        from: Vec<Name>,
        /// Links to these machines; empty for all.
        #[serde(default)]
        to: Vec<Name>,
        /// What is added.
        link: Link,
    },
    /// The wall clock jumps, and back at the end.
    Clock {
        /// Whose.
        node: Name,
        /// Forward, or back if negative, in milliseconds.
        jump_ms: i64,
    },
    /// The disk is full.
    DiskFull {
        /// Of which machine.
        node: Name,
    },
    /// The disk is slow.
    DiskSlow {
        /// Of which machine.
        node: Name,
        /// The additional time of one write.
        #[serde(with = "humantime_serde")]
        delay: Duration,
    },
    /// Writes to the disk fail, and reads of longer values break off.
    DiskFails {
        /// Of which machine.
        node: Name,
    },
    /// The node begins no answer to a client, and works otherwise. Only the built-in data has this fault.
    ReadsHang {
        /// Of which machine.
        node: Name,
    },
    /// Keys vanish from the disk without the node's knowledge. Ends at once.
    Vanish {
        /// From which machine.
        node: Name,
        /// Which.
        keys: Vec<String>,
    },
    /// The disk damages keys without an error. Ends at once.
    Rot {
        /// Of which machine.
        node: Name,
        /// Which.
        keys: Vec<String>,
        /// In which way.
        #[serde(default)]
        how: Damage,
    },
    /// Keys appear on the disk without the node's knowledge until it starts again. Ends at once.
    Appear {
        /// On which machine.
        node: Name,
        /// Which.
        keys: Vec<String>,
    },
    /// The upstream is slow.
    UpstreamSlow {
        /// The additional time.
        #[serde(with = "humantime_serde")]
        delay: Duration,
    },
    /// The upstream cannot be reached.
    UpstreamDown {},
    /// Requests to the upstream for these keys get no answer.
    UpstreamHangs {
        /// Which.
        keys: Vec<String>,
    },
    /// The upstream refuses requests for these keys, and says when it wants to be asked again.
    UpstreamLimits {
        /// Which.
        keys: Vec<String>,
        /// After which time.
        #[serde(with = "humantime_serde")]
        after: Duration,
    },
    /// The upstream denies that it has these keys.
    UpstreamLacks {
        /// Which.
        keys: Vec<String>,
    },
    /// The upstream has new values. Ends at once.
    Change {
        /// The keys with new values.
        keys: Vec<String>,
    },
    /// Members of etcd lose their power. Without most of them, nodes can change nothing in it.
    EtcdDown {
        /// Which: `e1` to `e3`.
        members: Vec<Name>,
    },
    /// Etcd's quota is used up: it takes no writes.
    EtcdFull {},
    /// Etcd loses everything, and begins anew. Ends at once.
    EtcdLost {},
    /// A machine from outside the cluster tries to join and sends random bytes.
    Stranger {
        /// The name that it uses, which may be that of a member.
        name: Name,
        /// Whether it has a certificate at all, if only of another cluster.
        certificate: bool,
    },
}

/// What a disk does to data without an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Damage {
    /// A bit is flipped.
    #[default]
    Flipped,
    /// The last write went nowhere: what was there before is there again.
    Lost,
    /// A write of another key went here.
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
    /// The former name of [`FaultKind::name`].
    #[deprecated(note = "renamed to `name`")]
    #[must_use]
    pub fn kind(&self) -> &'static str {
        self.name()
    }

    /// Nothing that `node` sends reaches the other `machines`. Unless `one_way`, it gets nothing either.
    pub(super) fn cut_off(node: &Name, mut machines: Vec<Name>, one_way: bool) -> Self {
        machines.retain(|other| other != node);
        Self::Cut { from: vec![node.clone()], to: machines, one_way }
    }

    /// Its kind, as in a script.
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

    /// The machines that suffer from it: of a cut, the first group.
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
