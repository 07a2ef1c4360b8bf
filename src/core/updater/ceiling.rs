//! Lowers the concurrency for an origin that keeps refusing requests (pure).
//!
//! The ceiling halves after sustained refusals, and doubles again each second. An isolated error changes nothing.

use std::time::Duration;

/// The lowest ceiling. Browsers open more connections than this, so any origin accepts it.
const CEILING_MIN: usize = 4;
/// A refusal adds this to the score, and a response subtracts one. So the score grows if over a fifth are refused.
const REFUSAL_SCORE: u32 = 4;
const SCORE_MAX: u32 = 8 * REFUSAL_SCORE;
const DOUBLING_TIME: Duration = Duration::from_secs(1);

/// How an origin treated a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Signal {
    /// It sent the data, or said that there is none.
    Responded,
    /// It sent a rate limit or a server error, or did not accept the connection.
    Refused,
}

/// The recent history of one origin in one lane.
#[derive(Debug, Default)]
pub(super) struct Ceiling {
    score: u32,
    /// The last reduction: its time, and the new ceiling.
    lowered: Option<(Duration, usize)>,
    last_response: Option<Duration>,
}

impl Ceiling {
    /// Returns the concurrency that the origin's behaviour allows.
    pub(super) fn at(&self, now: Duration) -> usize {
        self.lowered.map_or(usize::MAX, |(at, ceiling)| {
            let doublings = now.saturating_sub(at).div_duration_f64(DOUBLING_TIME) as u32;
            ceiling.saturating_mul(2usize.saturating_pow(doublings))
        })
    }

    /// Records the result of a request that `began` as one of `concurrency`. Returns whether that concurrency is the likely
    /// cause of a refusal: it was high, and the origin has served other requests since.
    pub(super) fn record(&mut self, now: Duration, began: Duration, concurrency: usize, signal: Signal) -> bool {
        if signal == Signal::Responded {
            self.score = self.score.saturating_sub(1);
            self.last_response = Some(now);
            return false;
        }
        // Requests from before the last reduction say nothing about the new ceiling.
        if self.lowered.is_none_or(|(at, _)| began >= at) {
            self.score += REFUSAL_SCORE;
        }
        if self.score >= SCORE_MAX {
            let halved = (concurrency.min(self.at(now)) / 2).max(CEILING_MIN);
            self.score = 0;
            self.lowered = Some((now, halved));
        }
        concurrency > CEILING_MIN && self.last_response.is_some_and(|at| at >= began)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(100);

    #[test]
    fn isolated_errors_change_nothing() {
        let mut ceiling = Ceiling::default();
        for number in 0..1_000 {
            ceiling.record(NOW, NOW, 64, if number % 10 == 0 { Signal::Refused } else { Signal::Responded });
            assert_eq!(ceiling.at(NOW), usize::MAX);
        }
    }

    #[test]
    fn a_burst_of_refusals_halves_the_ceiling_once_and_it_recovers_within_seconds() {
        let mut ceiling = Ceiling::default();
        let began = NOW / 2;
        for _ in 0..60 {
            assert!(!ceiling.record(NOW, began, 64, Signal::Refused), "an outage is not retried");
        }
        assert_eq!([0, 1, 2].map(|seconds| ceiling.at(NOW + DOUBLING_TIME * seconds)), [32, 64, 128]);
        ceiling.record(NOW, began, 1, Signal::Responded);
        assert!(ceiling.record(NOW, began, 64, Signal::Refused));
        assert!(!ceiling.record(NOW, began, CEILING_MIN, Signal::Refused));
    }
}
