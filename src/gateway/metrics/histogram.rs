//! A latency histogram without a lock. That of `prometheus_client` has one, which all requests would share.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use prometheus_client::{
    encoding::{EncodeMetric, MetricEncoder, NoLabelSet},
    metrics::{MetricType, TypedMetric, histogram::exponential_buckets},
};

/// The finite buckets, from 0.5 ms to 90 s.
const BUCKETS: u16 = 12;

/// The count of each bucket, and the sum in microseconds. Clones share them.
#[derive(Debug, Clone, Default)]
pub(super) struct Histogram(Arc<([AtomicU64; BUCKETS as usize + 1], AtomicU64)>);

fn bounds() -> impl Iterator<Item = f64> {
    exponential_buckets(0.000_5, 3.0, BUCKETS).chain([f64::INFINITY])
}

impl Histogram {
    pub(super) fn observe(&self, time: Duration) {
        let (counts, sum) = &*self.0;
        counts[bounds().take_while(|bound| *bound < time.as_secs_f64()).count()].fetch_add(1, Relaxed);
        sum.fetch_add(time.as_micros() as u64, Relaxed);
    }
}

impl TypedMetric for Histogram {
    const TYPE: MetricType = MetricType::Histogram;
}

impl EncodeMetric for Histogram {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> std::fmt::Result {
        let (counts, sum) = &*self.0;
        let buckets: Vec<_> = bounds().zip(counts.iter().map(|count| count.load(Relaxed))).collect();
        let count = buckets.iter().map(|(_, count)| count).sum();
        encoder.encode_histogram::<NoLabelSet>(sum.load(Relaxed) as f64 / 1e6, count, &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}
