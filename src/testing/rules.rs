//! The rules of the provider contract, and their violations.

use std::fmt;

/// A rule of the [`Provider`](crate::provider::Provider) contract. The suite checks them in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Rule {
    /// Every call terminates.
    Ends,
    /// Calls return errors instead of panicking.
    DoesNotPanic,
    /// `has` is true exactly for the held keys.
    KnowsWhatItHas,
    /// `keys` lists these keys, each once.
    ListsWhatItHas,
    /// `serve` returns the data of held keys, and `ServeError::NotHeld` for all others. A 404 response would reach the
    /// client, even though another node may hold the key.
    ServesItsData,
    /// `update` without peers fetches the key from the origin.
    FetchesFromOrigin,
    /// `verify` accepts intact data.
    FindsNoFalseDamage,
    /// `capacity` reports no more used space than total space.
    KnowsItsCapacity,
    /// `remove` deletes its key and no other.
    RemovesKeys,
    /// `update` and `remove` are idempotent.
    MayBeRepeated,
    /// A failed `update` leaves the previous state.
    FailsWithoutTrace,
    /// Given peers, `update` copies from them and never contacts the origin.
    CopiesFromPeers,
    /// `version` is the same for the same data, on each node and after a restart.
    KeepsVersions,
    /// A held key is served during its update.
    ServesDuringUpdates,
    /// A cancelled `update` leaves either the previous state or the complete new data.
    MayBeCancelled,
    /// Completed updates and removals survive a crash. A crash during an update leaves either the previous state or the
    /// complete new data.
    SurvivesCrashes,
}

impl Rule {
    pub(super) fn broken(self, expected: String, seen: String) -> BrokenRule {
        BrokenRule { rule: self, expected, seen }
    }
}

/// A violation of a rule.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub struct BrokenRule {
    /// The rule.
    pub rule: Rule,
    /// What should have happened.
    pub expected: String,
    /// What happened.
    pub seen: String,
}

impl fmt::Display for BrokenRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { rule, expected, seen } = self;
        write!(f, "the provider breaks Rule::{rule:?}\n  expected: {expected}\n  seen:     {seen}")
    }
}

pub(super) fn expect(
    holds: bool,
    rule: Rule,
    expected: impl FnOnce() -> String,
    seen: impl FnOnce() -> String,
) -> Result<(), BrokenRule> {
    if holds { Ok(()) } else { Err(rule.broken(expected(), seen())) }
}
