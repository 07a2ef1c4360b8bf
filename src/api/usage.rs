//! What the cluster has served and fetched in the last hour.

use serde::{Deserialize, Serialize};

use super::{Text, keys::Unanswered};
use crate::{
    core::{
        served::{Latencies, ServiceReport},
        usage::{Counts, MINUTE_MS, MINUTES, SourceReport},
    },
    operations::usage::Collected,
};

/// The response of `GET /-/usage`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Usage {
    /// The start of the first of 60 minutes, in milliseconds since the Unix epoch. The last is still running.
    pub start_ms: u64,
    /// The sources, by name.
    pub sources: Vec<SourceUsage>,
    /// Members whose traffic is not included.
    pub missing: Vec<Unanswered>,
    /// How long unused data stays before it is evicted, on the member where that is shortest. Absent while nothing is evicted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention_seconds: Option<u64>,
}

impl From<Collected> for Usage {
    fn from(Collected { sum, service, missing }: Collected) -> Self {
        Self {
            start_ms: (sum.now_ms / MINUTE_MS + 1).saturating_sub(MINUTES) * MINUTE_MS,
            sources: sum.sources.into_iter().map(|(name, report)| SourceUsage::new(name, report, &service)).collect(),
            retention_seconds: service.retention_seconds,
            missing: missing.into_iter().map(|(node, reason)| Unanswered { node, reason: reason.into() }).collect(),
        }
    }
}

/// The usage of one source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct SourceUsage {
    /// `git`, `files`, `exec`, the name of a mirror, or `other`.
    pub name: String,
    /// The sum of the hour.
    pub total: UsageCounts,
    /// The minutes with any activity, oldest first.
    pub minutes: Vec<UsageMinute>,
    /// The origins of this source that some member currently has a problem with.
    pub origin_problems: Vec<OriginState>,
    /// The latency of hits, if there were any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hit_latency: Option<Latency>,
    /// The latency of misses, if there were any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub miss_latency: Option<Latency>,
}

impl SourceUsage {
    fn new(name: String, SourceReport { series, problems }: SourceReport, service: &ServiceReport) -> Self {
        let served = service.sources.get(&name).copied().unwrap_or_default();
        let minutes = series.minutes().map(|(start_ms, counts)| UsageMinute { start_ms, counts: counts.into() });
        let problems = problems.into_iter().map(|(origin, kind)| OriginState { origin, kind: kind.into() });
        Self {
            name,
            total: series.total().into(),
            minutes: minutes.collect(),
            origin_problems: problems.collect(),
            hit_latency: Latency::of(&served.hits),
            miss_latency: Latency::of(&served.misses),
        }
    }
}

/// The time to the response headers or to a reply, estimated from a histogram.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Latency {
    /// The median, in microseconds.
    pub p50_us: u64,
    /// The 99th percentile, in microseconds.
    pub p99_us: u64,
}

impl Latency {
    pub(super) fn of(latencies: &Latencies) -> Option<Self> {
        Some(Self { p50_us: latencies.quantile_us(0.5)?, p99_us: latencies.quantile_us(0.99)? })
    }
}

/// One minute of a source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct UsageMinute {
    /// Its start, in milliseconds since the Unix epoch.
    pub start_ms: u64,
    /// Its counts.
    pub counts: UsageCounts,
}

/// Requests and bytes in some period.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct UsageCounts {
    /// Authorized client requests, whatever their result.
    pub requests: u64,
    /// Successful requests for a key that the cluster held.
    pub hits: u64,
    /// Successful requests that waited for a key to be fetched.
    pub misses: u64,
    /// Requests that failed with 5xx.
    pub errors: u64,
    /// Body bytes of successful responses.
    pub served_bytes: u64,
    /// Bytes received from origins, counted when a fetch ends. For git, it is the growth of the objects. It leaves out `--exec`,
    /// revalidations, and blocks that no node can store.
    pub fetched_bytes: u64,
}

impl From<Counts> for UsageCounts {
    fn from(Counts { requests, hits, misses, errors, served_bytes, fetched_bytes }: Counts) -> Self {
        Self { requests, hits, misses, errors, served_bytes, fetched_bytes }
    }
}

/// The state of an origin with a problem.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct OriginState {
    /// The name of the origin. It may be empty if there is only one.
    pub origin: String,
    /// `rate_limited`, or the kind of an entry in the status's `origin_problems`.
    pub kind: Text,
}
