//! A property that did not hold in a run.

use std::{fmt, time::Duration};

const STUCK: &str = "a task of a node has not yielded";

/// The kind of a violated property.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    /// Something happened that must never happen.
    Safety,
    /// Something did not happen that has to happen.
    Liveness,
    /// The code panicked.
    Crash,
    /// A property that a user's program adds.
    Own,
}

/// A property that did not hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// Its kind.
    pub class: Class,
    /// Its number in the design; 0 for a panic or a property of a user.
    pub property: u8,
    /// A description of the failure.
    pub detail: String,
    /// The time at which the violation began.
    pub onset: Onset,
}

/// The time at which a violation began. A check with a deadline detects it only later.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Onset {
    /// At the time of detection.
    Now,
    /// At this virtual time, when a node had to act on something and did not.
    Since(Duration),
    /// At an unknown earlier time.
    Unknown,
}

impl Violation {
    /// A violation of a safety property.
    pub fn safety(property: u8, detail: impl Into<String>) -> Self {
        Self { class: Class::Safety, property, detail: detail.into(), onset: Onset::Now }
    }

    /// Returns a violation of a safety property, unless that `holds`.
    pub(crate) fn unless(holds: bool, property: u8, detail: impl FnOnce() -> String) -> Result<(), Self> {
        if holds { Ok(()) } else { Err(Self::safety(property, detail())) }
    }

    /// A violation of a liveness property.
    pub fn liveness(property: u8, detail: impl Into<String>) -> Self {
        Self { class: Class::Liveness, property, detail: detail.into(), onset: Onset::Unknown }
    }

    /// A violation of a property that a user's program adds.
    pub fn own(detail: impl Into<String>) -> Self {
        Self { class: Class::Own, property: 0, detail: detail.into(), onset: Onset::Unknown }
    }

    /// Reports a task that has not yielded since this time, which blocks the simulated clock.
    #[must_use]
    pub fn stuck(since: Duration) -> Self {
        Self::safety(11, format!("{STUCK} since {since:?}"))
    }

    /// Returns whether this comes from [`Violation::stuck`].
    pub(crate) fn is_stuck(&self) -> bool {
        self.detail.starts_with(STUCK)
    }

    /// Sets the onset to this virtual time.
    #[must_use]
    pub fn since(self, at: Duration) -> Self {
        Self { onset: Onset::Since(at), ..self }
    }

    /// Marks the onset as unknown.
    #[must_use]
    pub fn belated(self) -> Self {
        Self { onset: Onset::Unknown, ..self }
    }

    /// Whether the other one violates the same property.
    #[must_use]
    pub fn is_like(&self, other: &Self) -> bool {
        (self.class, self.property) == (other.class, other.property)
    }

    /// Returns the file and line, if this is a panic.
    pub(crate) fn panic_site(&self) -> Option<&str> {
        self.detail.lines().next().filter(|_| self.class == Class::Crash)
    }

    /// Returns the first key in the detail. Only recognizes keys with a slash, such as those in scripts.
    #[must_use]
    pub fn key(&self) -> Option<&str> {
        self.detail.split([' ', ',', ':', '`']).find(|word| word.contains('/'))
    }

    /// Reports a panic.
    pub fn crash(detail: impl Into<String>) -> Self {
        Self { class: Class::Crash, property: 0, detail: detail.into(), onset: Onset::Now }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.class {
            Class::Crash => write!(f, "panic: {}", self.detail),
            Class::Own => write!(f, "own: {}", self.detail),
            class => write!(f, "{} {}: {}", format!("{class:?}").to_lowercase(), self.property, self.detail),
        }
    }
}
