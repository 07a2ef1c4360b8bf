//! The statistics of a cache.

/// What one node holds of a [`Cache`](crate::Cache), and what it has counted since it started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CacheUsage {
    /// The values and absences, including expired ones. Those that cannot be served any more are soon freed.
    pub entries: usize,
    /// Their size, as [`max_bytes`](crate::CacheBuilder::max_bytes) counts it.
    pub bytes: u64,
    /// The application's reads that found a fresh value on this node.
    pub hits: u64,
    /// Its other reads.
    pub misses: u64,
    /// The misses that got an expired value.
    pub stale_reads: u64,
    /// The keys for which this node has called a loader.
    pub loads: u64,
    /// Those that failed.
    pub load_errors: u64,
    /// The entries that were dropped, or not stored, for lack of space.
    pub evictions: u64,
    /// The keys that this node's application has invalidated. `invalidate_all` counts as one.
    pub invalidations: u64,
}
