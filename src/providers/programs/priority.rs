//! The CPU priorities of programs. Pure.
//!
//! An unprivileged process cannot get its priority back, so only work that no client waits for runs at the lowest one.

/// A client may run this many programs before it counts as a crowd.
const CROWD_MIN: usize = 4;

/// The CPU priority of a program, lowest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(not(feature = "git"), expect(dead_code, reason = "only git has background work"))]
pub(crate) enum Priority {
    /// Repacking and indexing.
    Maintenance,
    /// A further replica of data that another node serves.
    Copy,
    /// Its client has many other programs running. Thirty of these weigh about as much as a normal one.
    Crowd,
    /// Its client has a few other programs running. It has half the normal weight.
    Low,
    /// It is its client's only program.
    Normal,
}

impl Priority {
    /// Returns the priority of a program whose client runs `others`.
    pub(super) fn beside(others: usize) -> Self {
        match others {
            0 => Self::Normal,
            1..CROWD_MIN => Self::Low,
            _ => Self::Crowd,
        }
    }

    /// Returns the nice value; see sched(7).
    #[cfg(feature = "git")]
    pub(crate) fn niceness(self) -> i32 {
        match self {
            Self::Maintenance => 19,
            Self::Copy | Self::Crowd => 15,
            Self::Low => 3,
            Self::Normal => 0,
        }
    }
}
