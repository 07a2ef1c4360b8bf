//! Limits a warning that may repeat thousands of times a second to one line a minute.

use std::{sync::Mutex, time::Duration};

const INTERVAL: Duration = Duration::from_secs(60);

/// The state of one warning.
#[derive(Debug, Default)]
pub(crate) struct LogThrottle(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    next: Duration,
    occurrences: u64,
}

impl LogThrottle {
    /// Counts an occurrence at the uptime `now`. If a line is due, returns the number of occurrences since the last one.
    pub(crate) fn admit(&self, now: Duration) -> Option<u64> {
        let mut state = self.0.lock().expect("no panic under this lock");
        state.occurrences += 1;
        if now < state.next {
            return None;
        }
        state.next = now + INTERVAL;
        Some(std::mem::take(&mut state.occurrences))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_occurrence_is_logged_and_later_ones_are_counted() {
        let throttle = LogThrottle::default();
        let lines = [0, 1, 59, 60, 500].map(|second| throttle.admit(Duration::from_secs(second)));
        assert_eq!(lines, [Some(1), None, None, Some(3), Some(1)]);
    }
}
