//! Keeps the two sides of a partition from failing each other's calls to durable actors, if both reach the store (pure).
//!
//! A host that seems dead may only be cut off, and run the same actors. That is safe, but each of its saves makes the next one
//! on the other side conflict, and a handler that has changed the state is never run again. So:
//!
//! - After a death, hosts compare an idle actor with the store before its handler runs.
//! - A minority that finds another side's writes runs no calls, for as long as it keeps finding them.
//!
//! Only such evidence stops a minority, so the last survivor of a cluster keeps working.

use std::{collections::BTreeSet, time::Duration};

use crate::key::NodeName;

/// How long hosts stay careful after a death, or after the latest foreign write.
const CAREFUL_FOR: Duration = Duration::from_secs(60);
/// How long a minority refuses calls after a foreign write. That may also be the last one of a host that has crashed.
const YIELDS_FOR: Duration = Duration::from_secs(10);
/// Hosts that fall silent within this time may be one side of a partition. Earlier ones count as crashed.
const TOGETHER_WITHIN: Duration = Duration::from_secs(20);

/// What one host has seen of other sides, on its monotonic clock.
#[derive(Debug, Default)]
pub(crate) struct Rivalry {
    alive: BTreeSet<NodeName>,
    /// The hosts that have fallen silent together most recently, and have not returned.
    silent: BTreeSet<NodeName>,
    last_death: Duration,
    is_minority: bool,
    careful_until: Duration,
    yields_until: Duration,
}

impl Rivalry {
    /// Takes in the live hosts. `is_dead` tells a silent host from one that has left.
    pub(crate) fn observe(&mut self, alive: BTreeSet<NodeName>, is_dead: impl Fn(&NodeName) -> bool, now: Duration) {
        let died: Vec<NodeName> = self.alive.difference(&alive).filter(|node| is_dead(node)).cloned().collect();
        if !died.is_empty() {
            if now > self.last_death + TOGETHER_WITHIN {
                self.silent.clear();
            }
            self.silent.extend(died);
            self.last_death = now;
            self.careful_until = now + CAREFUL_FOR;
            self.is_minority = true;
        }
        self.silent.retain(|node| !alive.contains(node));
        self.is_minority &= alive.len() < self.silent.len();
        self.alive = alive;
    }

    /// Records that the store has another version than this host has last seen. It `is_dropped` if the others are known not to count it.
    pub(crate) fn found_foreign_write(&mut self, is_dropped: bool, now: Duration) {
        self.careful_until = now + CAREFUL_FOR;
        if is_dropped || self.is_minority {
            self.yields_until = now + YIELDS_FOR;
        }
    }

    /// Returns whether a state in memory has to be compared with the store before it is used.
    pub(crate) fn is_careful(&self, is_dropped: bool, now: Duration) -> bool {
        (is_dropped || !self.silent.is_empty()) && now < self.careful_until
    }

    pub(crate) fn is_minority(&self) -> bool {
        self.is_minority
    }

    pub(crate) fn yields(&self, is_dropped: bool, now: Duration) -> bool {
        (is_dropped || self.is_minority) && now < self.yields_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT: fn(u64) -> Duration = Duration::from_secs;

    /// Returns a host that has seen these live hosts at these seconds. `z` leaves gracefully.
    fn after(views: &[(u64, &str)]) -> Rivalry {
        let mut rivalry = Rivalry::default();
        for (second, names) in views {
            let alive = names.chars().map(|name| NodeName::new(name.to_string()).unwrap()).collect();
            rivalry.observe(alive, |node| node.as_str() != "z", AT(*second));
        }
        rivalry
    }

    fn yields_after(views: &[(u64, &str)]) -> bool {
        let mut rivalry = after(views);
        assert!(!rivalry.yields(false, AT(500)));
        rivalry.found_foreign_write(false, AT(500));
        assert!(!rivalry.yields(false, AT(510)));
        rivalry.yields(false, AT(501))
    }

    #[test]
    fn only_a_minority_yields_and_only_while_it_finds_foreign_writes() {
        assert!(yields_after(&[(0, "abc"), (100, "ab"), (101, "a")]));
        assert!(!yields_after(&[(0, "abc"), (100, "ab")]));
        assert!(!yields_after(&[(0, "ab"), (100, "a")]));
        assert!(!yields_after(&[(0, "abz"), (100, "a")]));
    }

    #[test]
    fn crashes_at_different_times_or_before_a_recovery_make_no_minority() {
        assert!(!yields_after(&[(0, "abc"), (100, "ab"), (200, "a")]));
        assert!(!yields_after(&[(0, "abc"), (100, "a"), (200, "az"), (300, "a")]));
    }

    #[test]
    fn a_crash_costs_additional_reads_only_for_a_while() {
        assert!(!after(&[(0, "abz"), (100, "ab")]).is_careful(false, AT(101)));
        let rivalry = after(&[(0, "abc"), (100, "ab")]);
        assert_eq!([101, 160].map(|now| rivalry.is_careful(false, AT(now))), [true, false]);
    }
}
