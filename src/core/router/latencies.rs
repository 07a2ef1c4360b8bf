//! The recent latencies of one peer, and their 95th percentile.

use std::{
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

/// Samples per peer: enough for a 95th percentile, and few enough to follow a change within a hundred requests.
const KEPT: usize = 128;
/// The minimum number of samples for a percentile.
const FEW: usize = 20;

/// A lock-free ring buffer of latencies in microseconds; 0 is an empty slot. A reader may see a few newer samples,
/// which hardly affects a percentile.
#[derive(Debug)]
pub(super) struct Latencies {
    places: [AtomicU32; KEPT],
    next: AtomicU32,
}

impl Default for Latencies {
    fn default() -> Self {
        Self { places: std::array::from_fn(|_| AtomicU32::new(0)), next: AtomicU32::new(0) }
    }
}

impl Latencies {
    pub(super) fn record(&self, took: Duration) {
        let at = self.next.fetch_add(1, Ordering::Relaxed) as usize % KEPT;
        let micros = u32::try_from(took.as_micros()).unwrap_or(u32::MAX);
        self.places[at].store(micros.max(1), Ordering::Relaxed);
    }

    /// Returns the 95th percentile (nearest rank), or `None` with too few samples.
    pub(super) fn p95(&self) -> Option<Duration> {
        let read = self.places.iter().map(|place| place.load(Ordering::Relaxed));
        let mut micros: Vec<u32> = read.filter(|micros| *micros > 0).collect();
        if micros.len() < FEW {
            return None;
        }
        let rank = (micros.len() * 95).div_ceil(100) - 1;
        let (_, p95, _) = micros.select_nth_unstable(rank);
        Some(Duration::from_micros((*p95).into()))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_few_responses_give_no_quantile() {
        let latencies = Latencies::default();
        for _ in 1..FEW {
            latencies.record(Duration::from_millis(3));
        }
        assert_eq!(latencies.p95(), None);
        latencies.record(Duration::from_millis(3));
        assert_eq!(latencies.p95(), Some(Duration::from_millis(3)));
    }

    #[test]
    fn old_responses_are_forgotten() {
        let latencies = Latencies::default();
        let record = |millis| {
            for _ in 0..KEPT {
                latencies.record(Duration::from_millis(millis));
            }
        };
        record(900);
        record(2);
        assert_eq!(latencies.p95(), Some(Duration::from_millis(2)));
    }

    proptest! {
        #[test]
        fn at_most_five_in_a_hundred_take_longer_than_the_quantile(
            micros in proptest::collection::vec(1u32..10_000_000, FEW..KEPT),
        ) {
            let latencies = Latencies::default();
            for micros in micros.iter() {
                latencies.record(Duration::from_micros((*micros).into()));
            }
            let p95 = latencies.p95().unwrap();
            let longer = micros.iter().filter(|micros| Duration::from_micros((**micros).into()) > p95).count();
            prop_assert!(longer * 20 <= micros.len());
            prop_assert!(micros.iter().any(|micros| Duration::from_micros((*micros).into()) == p95));
        }
    }
}
