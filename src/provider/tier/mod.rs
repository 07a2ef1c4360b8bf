//! The protocol between tiers: a cluster whose origin is another cluster.
//!
//! ```text
//!   lower tier                                     upstream tier
//!    |-- CDN-Loop, Cache-Control: max-age ----------->| validates if its copy is older
//!    |<-- X-Datad-Age-Ms, X-Datad-Validation ---------|
//! ```
//!
//! Every origin gets the request headers, so a node need not be told that its origin is a cluster.
//!
//! **A copy from an upstream tier is backdated** by its age there. The version carries that to replicas and across
//! restarts, so ages do not add up. Loop ids are per node, because clusters have no unique name, and a deadlock needs
//! the node that fetches.

mod chain;
mod lower;
mod origin_call;

#[cfg(feature = "files")]
pub(crate) use self::origin_call::LongQuery;
pub(crate) use self::{
    chain::{Chain, NodeId},
    lower::{LowerTier, report_age},
    origin_call::{OriginCall, UpstreamAge},
};

/// An extension of a redirect whose target may be a node of an upstream tier.
#[async_trait::async_trait]
pub(crate) trait Relocate: Send + Sync {
    /// Returns the same location at a node that is ready.
    async fn relocate(&self, location: &http::HeaderValue) -> Option<http::HeaderValue>;
}
