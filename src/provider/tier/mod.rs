//! The protocol between tiers: a cluster whose origin is another cluster.
//!
//! ```text
//!   lower tier                                     upstream tier
//!    |-- CDN-Loop, Cache-Control: max-age ----------->| validates if its copy is older
//!    |-- HEAD, X-Datad-Progress --------------------->| only during a long wait
//!    |<-- X-Datad-Age-Ms, X-Datad-Validation ---------|
//!    |<-- X-Datad-Tier; X-Datad-Reason, -Relayed -----| the last two with an error
//!    |-- GET /-/deny -------------------------------->| once a minute, after a marked response
//! ```
//!
//! Every origin gets the request headers, so a node need not be told that its origin is a cluster.
//!
//! **A copy from an upstream tier is backdated** by its age there. The version carries that to replicas and across
//! restarts, so ages do not add up. Loop ids are per node, because clusters have no unique name, and a deadlock needs
//! the node that fetches.

mod chain;
mod lower;
mod mark;
mod origin_call;
mod progress;
mod upstream;

#[cfg(feature = "files")]
pub(crate) use self::origin_call::LongQuery;
pub use self::upstream::KeyOrigins;
pub(crate) use self::{
    chain::{Chain, NodeId},
    lower::{LowerTier, report_age},
    mark::{FailureCause, is_marked, is_relayed_limit, mark, relayed_limit, stated_cause},
    origin_call::{OriginCall, UpstreamAge, is_confirmed_within},
    progress::Progress,
    upstream::{HostKind, HttpOrigin, Marker, PollStep, poll_step},
};

/// An extension of a redirect whose target may be a node of an upstream tier.
#[async_trait::async_trait]
pub(crate) trait Relocate: Send + Sync {
    /// Returns the same location at a node that is ready.
    async fn relocate(&self, location: &http::HeaderValue) -> Option<http::HeaderValue>;
}
