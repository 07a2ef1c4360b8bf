//! What clients have recently got from each source: latencies and failures (pure).

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

/// Each bucket ends at twice the latency of the one before. The last begins at half a minute, and has no end.
pub(crate) const BUCKETS: usize = 20;
const FIRST_BUCKET_US: u64 = 125;
/// Requests from this bucket on are slow: they have waited for more than two seconds.
const FIRST_SLOW_BUCKET: usize = 15;

/// A histogram of the time to the response headers. This is a wire type.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Latencies(pub(crate) [u64; BUCKETS]);

impl Latencies {
    pub(crate) fn bucket(latency: Duration) -> usize {
        let multiple = latency.as_micros() as u64 / FIRST_BUCKET_US;
        multiple.checked_ilog2().map_or(0, |log| log as usize + 1).min(BUCKETS - 1)
    }

    /// Returns the latency at which a bucket ends. The last one takes longer ones too.
    pub(crate) fn end_of(bucket: usize) -> Duration {
        Duration::from_micros(FIRST_BUCKET_US << bucket)
    }

    pub(crate) fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self(std::array::from_fn(|at| operation(self.0[at], other.0[at])))
    }

    pub(crate) fn count(&self) -> u64 {
        self.0.iter().copied().fold(0, u64::saturating_add)
    }

    pub(crate) fn slow(&self) -> u64 {
        self.0[FIRST_SLOW_BUCKET..].iter().copied().fold(0, u64::saturating_add)
    }

    /// Estimates the microseconds within which `share` of the requests were answered.
    pub(crate) fn quantile_us(&self, share: f64) -> Option<u64> {
        let mut rank = share * self.count() as f64;
        for (bucket, count) in self.0.iter().map(|count| *count as f64).enumerate() {
            if count > 0.0 && rank <= count {
                let end = FIRST_BUCKET_US << bucket;
                let start = if bucket == 0 { 0 } else { end / 2 };
                return Some(start + ((end - start) as f64 * rank / count) as u64);
            }
            rank -= count;
        }
        None
    }
}

/// The requests for one source over some period. This is a wire type.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Served {
    pub(crate) hits: Latencies,
    pub(crate) misses: Latencies,
    pub(crate) requests: u64,
    /// Responses with 5xx, and those whose body broke off.
    pub(crate) failed: u64,
}

impl Served {
    pub(crate) fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            hits: self.hits.combine(other.hits, operation),
            misses: self.misses.combine(other.misses, operation),
            requests: operation(self.requests, other.requests),
            failed: operation(self.failed, other.failed),
        }
    }
}

/// The report of one member, or the sum of several. This is a wire type.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ServiceReport {
    pub(crate) sources: BTreeMap<String, Served>,
    /// The seconds since the latest failure of each source, and its cause.
    pub(crate) failures: BTreeMap<String, (u64, String)>,
    /// How long evicted keys had been unused, on the member where that is shortest.
    pub(crate) retention_seconds: Option<u64>,
}

impl ServiceReport {
    pub(crate) fn merge(mut self, other: Self) -> Self {
        for (source, served) in other.sources {
            let sum = self.sources.entry(source).or_default();
            *sum = sum.combine(served, u64::saturating_add);
        }
        for (source, failure) in other.failures {
            if self.failures.get(&source).is_none_or(|known| failure < *known) {
                self.failures.insert(source, failure);
            }
        }
        self.retention_seconds = self.retention_seconds.into_iter().chain(other.retention_seconds).min();
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_lie_in_the_bucket_of_their_request() {
        let mut latencies = Latencies::default();
        assert_eq!(latencies.quantile_us(0.5), None);
        for ms in [0, 100, 100, 100, 2_000, 2_100, 1_000_000] {
            latencies.0[Latencies::bucket(Duration::from_millis(ms))] += 1;
        }
        assert!((64_000..128_000).contains(&latencies.quantile_us(0.5).unwrap()));
        assert_eq!((latencies.count(), latencies.slow()), (7, 2));
    }
}
