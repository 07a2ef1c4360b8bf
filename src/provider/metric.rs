//! The numbers that a provider adds to the metrics of its node.

/// One number that a provider tells about itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Metric {
    /// Its name in the metrics, after `datad_`: lower case, words joined by `_`, the unit last, such as `cache_bytes`.
    pub name: &'static str,
    /// What it counts, in one sentence without a full stop.
    pub help: &'static str,
    /// Its value now.
    pub value: u64,
    /// Whether it only grows while the process runs. Its name in the metrics then ends with `_total`.
    pub is_total: bool,
}
