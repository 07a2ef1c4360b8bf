//! The errors of a cache.

use crate::key::NodeName;

/// Why an operation on a [`Cache`](crate::Cache) failed. Errors are never cached.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CacheError {
    /// The loader returned an error, panicked or timed out, or its value cannot be encoded unchanged within 16 MiB. The next
    /// `get` calls it again.
    #[error("the loader failed on {node}: {reason}")]
    Loader {
        /// The node on which it ran.
        node: NodeName,
        /// Its error, with all causes.
        reason: String,
    },
    /// The key differs from its decoded copy, has a hash table, or exceeds 16 KiB. A retry does not help.
    #[error("the key cannot be used: {0}")]
    Key(String),
    /// The caller is a loader or an actor that this key's loader waits for, directly or through others.
    #[error("deadlock: these calls form a cycle: {0}")]
    Cycle(String),
    /// The request timeout has passed. An invalidation may have reached only some members; repeating it is safe.
    #[error("timed out waiting for {0}")]
    Timeout(String),
    /// The cache was not given to a node, or that node has stopped.
    #[error("the cache {0} has no running node; pass it to NodeBuilder::cache, and keep the node")]
    NotRunning(String),
}
