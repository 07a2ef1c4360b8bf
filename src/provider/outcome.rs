//! How the cache took part in a response.

use http::Response;

use super::{body::Body, expiry::CacheMeta, version::DataVersion};
use crate::key::NodeName;

/// A response extension that names the serving node. `Cache-Status` and all counters are derived from it.
#[derive(Debug, Clone)]
pub(crate) struct ServedBy {
    pub(crate) node: NodeName,
    pub(crate) outcome: CacheOutcome,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CacheOutcome {
    /// The node had the key.
    Hit,
    /// The response was shared with an identical request, or came from the response cache.
    Shared,
    /// The copy may be outdated: its validation failed, or a holder with a newer version did not respond.
    Stale,
    /// The key was fetched and stored for this request.
    Miss,
    /// The data comes straight from the origin, because there is no space for it.
    NotStored,
    /// The data comes straight from the origin, which forbids storing it.
    Bypass,
}

impl CacheOutcome {
    pub(crate) fn is_from_origin(self) -> bool {
        matches!(self, Self::Miss | Self::NotStored | Self::Bypass)
    }
}

/// A complete response from the memory cache of a built-in provider; see [`Provider::cached`](super::Provider::cached).
#[derive(Debug)]
pub struct CachedResponse {
    pub(crate) response: Response<Body>,
    pub(crate) meta: CacheMeta,
    pub(crate) version: DataVersion,
}

/// A request extension that makes a built-in provider serve from its origin, without storing. The response has it too.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PassThrough;

/// A request extension that keeps a built-in provider from consulting its origin.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Offline;

/// A response extension of a [small export](super::Provider::small_export): the peer needs no further request for its copy.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WholeKey;
