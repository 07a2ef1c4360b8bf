//! Faults that wait for an event of an application. One at a random time rarely comes between two steps that belong together, and
//! misses them again once the code has changed.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{FaultKind, Left, Name};

/// A fault that hits the machine on which an event of the application happens next. It fires at most once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Trigger {
    /// When it begins to wait.
    #[serde(with = "humantime_serde")]
    pub at: Duration,
    /// The event.
    pub on: TriggerPoint,
    /// The fault.
    pub kind: TriggerKind,
    /// How long the fault lasts.
    #[serde(with = "humantime_serde", rename = "for")]
    pub lasts: Duration,
    /// Counts only events whose name starts with this. That is the key of a row, `SERVICE/OPERATION`, an actor type or a cache. A transaction
    /// is called `transaction` before it runs, and by each written row afterwards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// Without a target, takes one by this index from those in recent use, so that rare events are hit as often as frequent ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pick: Option<usize>,
    /// Counts only events whose target has had none for 10 s, such as those of a migration or a daily job.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rare: bool,
    /// How many matching events pass first.
    #[serde(default, skip_serializing_if = "super::is_zero")]
    pub skip: usize,
    /// Whether the workloads and the faults end once it has fired. No later write then repairs the damage.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub last: bool,
}

/// An event of an application.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum TriggerPoint {
    /// A write to the database or a service is about to be sent.
    BeforeWrite,
    /// A write is committed, and its caller does not know yet.
    AfterWrite,
    /// A read is executed, and its caller has no result yet.
    AfterRead,
    /// An actor has handled a call, and its reply is about to be sent.
    BeforeReply,
    /// An actor's reply is sent.
    AfterReply,
    /// The application has called an invalidation, and no node knows yet.
    BeforeInvalidation,
}

/// What a trigger does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum TriggerKind {
    /// The machine loses its power.
    Crash,
    /// Its process is suspended.
    Pause,
    /// It reaches no other machine. It still reaches the database.
    Cut,
    /// This one read or write is delayed.
    Delay,
    /// This one read or write fails with a lost connection.
    Disconnect,
}

impl Trigger {
    /// Returns a trigger for the next such event.
    pub(crate) fn new(at: Duration, on: TriggerPoint, kind: TriggerKind, lasts: Duration) -> Self {
        Self { at, on, kind, lasts, target: None, pick: None, rare: false, skip: 0, last: false }
    }
}

impl TriggerPoint {
    pub(crate) fn is_of_node(self) -> bool {
        matches!(self, Self::BeforeReply | Self::AfterReply | Self::BeforeInvalidation)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::BeforeWrite => "before a write",
            Self::AfterWrite => "after a write",
            Self::AfterRead => "after a read",
            Self::BeforeReply => "before a reply",
            Self::AfterReply => "after a reply",
            Self::BeforeInvalidation => "before an invalidation",
        }
    }
}

impl TriggerKind {
    pub(crate) fn is_of_request(self) -> bool {
        matches!(self, Self::Delay | Self::Disconnect)
    }

    /// Returns the fault of `node`, unless only one request suffers.
    pub(crate) fn fault(self, node: &Name, machines: Vec<Name>) -> Option<FaultKind> {
        match self {
            Self::Crash => Some(FaultKind::Crash { nodes: vec![node.clone()], disk: Left::Synced }),
            Self::Pause => Some(FaultKind::Pause { node: node.clone() }),
            Self::Cut => Some(FaultKind::cut_off(node, machines, false)),
            Self::Delay | Self::Disconnect => None,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Crash => "crash",
            Self::Pause => "pause",
            Self::Cut => "cut",
            Self::Delay => "delayed request",
            Self::Disconnect => "lost connection",
        }
    }
}
