//! A clock that stands still while this node does (pure).
//!
//! A node that gets no CPU time receives nothing. So it measures the silence of others on this clock, where its own
//! stalls count for little.

use std::time::Duration;

use super::local_health::stall_min;
use crate::config::Profile;

/// The uptime without the stalls. It has to be read in each round.
#[derive(Debug)]
pub(crate) struct RunningTime {
    step_max: Duration,
    last_read: Duration,
    total: Duration,
}

impl RunningTime {
    pub(crate) fn new(uptime: Duration, profile: &Profile) -> Self {
        Self { step_max: stall_min(profile.gossip_interval), last_read: uptime, total: Duration::ZERO }
    }

    pub(crate) fn at(&mut self, uptime: Duration) -> Duration {
        self.total += uptime.saturating_sub(self.last_read).min(self.step_max);
        self.last_read = self.last_read.max(uptime);
        self.total
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_counts_only_as_the_shortest_one() {
        let mut clock = RunningTime::new(Duration::from_secs(1), &Profile::lan());
        let times = [1_200, 1_900, 60_000, 60_200].map(|ms| clock.at(Duration::from_millis(ms)).as_millis());
        assert_eq!(times, [200, 900, 1_700, 1_900]);
    }
}
