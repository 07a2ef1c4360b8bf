//! Limits the gossip to a member that is slow to reply, so that no backlog builds up there (pure).
//!
//! Such a member reads only a limited number of messages each time it runs, and makes up for its missed rounds all at once. Without a
//! limit, new heartbeats would wait behind a growing backlog of old ones.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

/// The most exchanges that are begun with a member at full rate without a reply. The failure detector needs two heartbeats in a row.
const UNANSWERED_MAX: u32 = 3;
/// Beyond `UNANSWERED_MAX`, only one exchange is begun in this many rounds.
const SLOW_ROUNDS: u32 = 8;
/// An address that has not been chosen for this many rounds is forgotten.
const FORGET_ROUNDS: u32 = 300;

/// The connected members that have not replied yet. Times are on any monotonic clock.
#[derive(Debug)]
pub(crate) struct Pacing {
    interval: Duration,
    /// How many exchanges were begun with each, and when the last one was.
    unanswered: BTreeMap<SocketAddr, (u32, Duration)>,
}

impl Pacing {
    pub(crate) fn new(interval: Duration) -> Self {
        Self { interval, unanswered: BTreeMap::new() }
    }

    /// Returns whether to begin an exchange with the member at `address`.
    pub(crate) fn admit(&mut self, now: Duration, address: SocketAddr) -> bool {
        self.unanswered.retain(|_, (_, last)| now < *last + self.interval * FORGET_ROUNDS);
        let (count, last) = self.unanswered.entry(address).or_default();
        let is_due = *count < UNANSWERED_MAX || now >= *last + self.interval * SLOW_ROUNDS;
        if is_due {
            *count = count.saturating_add(1);
            *last = now;
        }
        is_due
    }

    /// Records that the member has replied, or that its connection has ended.
    pub(crate) fn reset(&mut self, address: SocketAddr) {
        self.unanswered.remove(&address);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_does_not_reply_gets_fewer_messages_until_it_does() {
        let address = ([127, 0, 0, 1], 1).into();
        let round = Duration::from_millis(200);
        let mut pacing = Pacing::new(round);
        assert!((0..20).filter(|number| pacing.admit(round * *number, address)).eq([0, 1, 2, 10, 18]));
        pacing.reset(address);
        assert!(pacing.admit(round * 20, address));
    }
}
