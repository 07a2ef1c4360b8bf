//! The metrics that a provider adds to those of its node.

/// One sample of a provider's metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Metric {
    /// Its name in the metrics, after `datad_`: lower case, words joined by `_`, the unit last, such as `cache_bytes`.
    pub name: &'static str,
    /// The help text, without a final period.
    pub help: &'static str,
    /// The current value.
    pub value: u64,
    /// Whether it is a counter, whose name gets the suffix `_total`, instead of a gauge.
    pub is_total: bool,
}
