//! Pauses repairs after a mass failure (pure). When many members vanish at once, the cause is usually a switch, a power
//! feed or a bad release, and they will return with their disks. Copying their keys to the few survivors would do more
//! harm than good. So lost members keep their place on the ring until enough have returned or the pause expires.
//!
//! The loss of a whole zone counts too, whatever its size.
//!
//! It acts on what this node sees, so the smaller side of a partition holds back too.

use std::{collections::BTreeMap, time::Duration};

use crate::key::Zone;

/// When to suspend repairs.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct MassFailurePolicy {
    /// More than this share of the members has to be lost.
    pub(crate) share: f64,
    /// For how long a loss counts.
    pub(crate) pause: Duration,
}

/// A mass failure, during which lost members keep their place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MassFailure {
    /// The number of lost members.
    pub(crate) lost: usize,
    /// The number of lost and live members.
    pub(crate) members: usize,
    /// When the mass failure is over even if no member has returned, on the node's monotonic clock.
    pub(crate) until: Duration,
}

impl MassFailurePolicy {
    /// Returns whether to suspend repairs at `now`, with this number of live members. `losses` has the end of the pause for
    /// each lost one, in any order.
    pub(crate) fn judge(
        self,
        now: Duration,
        alive: usize,
        losses: impl Iterator<Item = Duration>,
    ) -> Option<MassFailure> {
        let mut losses: Vec<Duration> = losses.filter(|end| now < *end).collect();
        losses.sort();
        let is_mass = |lost: usize| lost as f64 > self.share * (alive + lost) as f64;
        // The oldest losses expire one by one: after which of them is the rest not a mass failure
        // any more?
        let (_, last) = losses.iter().enumerate().take_while(|(older, _)| is_mass(losses.len() - older)).last()?;
        Some(MassFailure { lost: losses.len(), members: alive + losses.len(), until: *last })
    }

    /// Returns whether to suspend repairs because a zone is lost. `members` has each member's zone, and the end of its
    /// pause unless it is alive.
    pub(crate) fn judge_zones(self, now: Duration, members: &[(&Zone, Option<Duration>)]) -> Option<MassFailure> {
        let mut lost_at: BTreeMap<&Zone, Option<Duration>> = BTreeMap::new();
        for &(zone, lost) in members {
            let last = lost_at.entry(zone).or_insert(lost);
            *last = last.zip(lost).map(|(last, lost)| last.max(lost));
        }
        let last = lost_at.into_values().flatten().max().filter(|last| self.share < 1.0 && now < *last)?;
        let lost = members.iter().filter(|(_, lost)| lost.is_some()).count();
        Some(MassFailure { lost, members: members.len(), until: last })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn judge(now: u64, alive: usize, losses: &[u64]) -> Option<(usize, usize, u64)> {
        let policy = MassFailurePolicy { share: 0.5, pause: at(100) };
        let judged = policy.judge(at(now), alive, losses.iter().map(|lost| at(*lost) + policy.pause));
        judged.map(|brake| (brake.lost, brake.members, brake.until.as_secs()))
    }

    #[test]
    fn more_than_the_share_lost_at_once_is_a_mass_failure() {
        assert_eq!(judge(20, 1, &[12, 10]), Some((2, 3, 110)), "two of three, until the first loss expires");
        assert_eq!(judge(20, 2, &[10]), None, "one of three is an ordinary failure");
        assert_eq!(judge(20, 1, &[10]), None, "one of two is not more than half");
        assert_eq!(judge(20, 3, &[5, 6, 7, 8]), Some((4, 7, 105)));
    }

    #[test]
    fn members_that_go_one_by_one_are_not_lost_at_once() {
        assert_eq!(judge(300, 1, &[10, 290]), None);
        assert_eq!(judge(110, 1, &[10, 100]), None, "the first has expired by now");
        assert_eq!(judge(109, 1, &[10, 100]), Some((2, 3, 110)));
    }

    #[test]
    fn when_enough_return_it_is_over_at_once() {
        assert_eq!(judge(20, 2, &[12]), None);
        assert_eq!(judge(20, 3, &[]), None);
    }

    #[test]
    fn a_share_of_one_never_holds_back() {
        let policy = MassFailurePolicy { share: 1.0, pause: at(100) };
        assert_eq!(policy.judge(at(20), 1, [at(110); 50].into_iter()), None);
    }
}
