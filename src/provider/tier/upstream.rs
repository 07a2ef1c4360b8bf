//! The origins of a provider, as far as they may be upstream tiers whose deny rules it inherits.

use std::{collections::BTreeMap, fmt, sync::Arc};

use async_trait::async_trait;

use crate::provider::{UpdateError, deny::inherited::UpstreamRules};

/// Whether a host is an upstream tier.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HostKind {
    Tier,
    /// Any server that is not a tier.
    Plain,
}

/// An HTTP origin.
#[async_trait]
pub(crate) trait HttpOrigin: Send + Sync {
    /// Identifies its URL.
    fn fingerprint(&self) -> String;

    /// Returns whether it is a tier, according to its latest response to this node.
    fn kind(&self) -> Option<HostKind>;

    /// Completes when it has responded as a tier. Cancel safe.
    async fn until_tier(&self);

    /// Finds out whether it is a tier, by one anonymous HEAD request.
    async fn probe(&self) -> Result<HostKind, UpdateError>;

    /// Fetches its deny rules. [`UpdateError::NotFound`] means that it has no such list.
    async fn deny_rules(&self) -> Result<UpstreamRules, UpdateError>;
}

/// The origins by key prefix. A key belongs to the longest prefix, whose origin is `None` if it cannot be a tier.
#[derive(Clone, Default)]
pub struct KeyOrigins(pub(crate) BTreeMap<String, Option<Arc<dyn HttpOrigin>>>);

impl KeyOrigins {
    pub(crate) fn one(prefix: &str, origin: Arc<dyn HttpOrigin>) -> Self {
        Self([(prefix.to_owned(), Some(origin))].into())
    }

    /// Adds the origins of the provider that has the keys with `prefix`.
    pub(crate) fn mount(&mut self, prefix: &str, part: Self) {
        self.0.retain(|other, _| !other.starts_with(prefix));
        self.0.insert(prefix.to_owned(), None);
        // Shorter prefixes come first, so that longer ones replace them.
        for (inner, origin) in part.0 {
            if inner.starts_with(prefix) {
                self.0.insert(inner, origin);
            } else if prefix.starts_with(&inner) {
                self.0.insert(prefix.to_owned(), origin);
            }
        }
    }

    pub(crate) fn prefixes(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }
}

impl fmt::Debug for KeyOrigins {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

/// What the catalog says about an origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Marker {
    Missing,
    /// It is a tier.
    Current,
    /// The records are from another URL.
    Foreign,
}

/// What a node does about the rules of an origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PollStep {
    Nothing,
    Probe,
    Fetch,
    /// Removes the records of a former origin.
    Clear,
}

/// Decides the next step by whether the origin is known to be a tier. `has_unexplained_copies` is set if the node already held keys of
/// this origin at startup. They may have come from a tier before releases wrote markers, and no later request may reveal that.
pub(crate) fn poll_step(kind: Option<HostKind>, marker: Marker, has_unexplained_copies: bool) -> PollStep {
    match (kind, marker) {
        // Trust the marker even after a response that is not a tier's: that may be the maintenance page of a proxy.
        (Some(HostKind::Tier), _) | (_, Marker::Current) => PollStep::Fetch,
        (Some(HostKind::Plain), Marker::Foreign) => PollStep::Clear,
        (None, Marker::Foreign) => PollStep::Probe,
        (None, Marker::Missing) if has_unexplained_copies => PollStep::Probe,
        (_, Marker::Missing) => PollStep::Nothing,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_real_origin_is_never_asked_for_rules() {
        for has_copies in [false, true] {
            assert_eq!(poll_step(Some(HostKind::Plain), Marker::Missing, has_copies), PollStep::Nothing);
        }
        assert_eq!(poll_step(None, Marker::Missing, false), PollStep::Nothing);
        assert_eq!(poll_step(None, Marker::Missing, true), PollStep::Probe);
        assert_eq!(poll_step(Some(HostKind::Plain), Marker::Foreign, true), PollStep::Clear);
    }
}
