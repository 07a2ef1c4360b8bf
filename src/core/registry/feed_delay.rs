//! Decides how long a feed collects changes before it sends them (pure).
//!
//! A delta costs a packet and several task switches on each follower, however many changes it has. So the delay grows during a
//! burst, which also lets the followers copy its keys in batches. A lone change is sent almost at once.

use std::time::Duration;

/// The delay of a change that follows a pause.
pub(crate) const FEED_DELAY_MIN: Duration = Duration::from_millis(5);

/// Returns the delay of a change that came `idle` after the last delta, which had been delayed by `previous`.
pub(crate) fn feed_delay(previous: Duration, idle: Duration, gossip_interval: Duration) -> Duration {
    // Nodes wait one gossip interval for each other's claims, and most of that must be left for the network.
    let longest = (gossip_interval / 5).max(FEED_DELAY_MIN);
    if idle < longest { (2 * previous).min(longest) } else { FEED_DELAY_MIN }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_grows_during_a_burst_and_ends_with_it() {
        let mut delay = FEED_DELAY_MIN;
        let delays = [1, 0, 3, 1, 40, 900].map(|idle| {
            delay = feed_delay(delay, Duration::from_millis(idle), Duration::from_millis(200));
            delay.as_millis()
        });
        assert_eq!(delays, [10, 20, 40, 40, 5, 5]);
    }
}
