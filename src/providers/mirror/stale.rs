//! Gives the clients of a mirror with `stale=refuse` an error instead of an answer that its origin has not confirmed.

use std::time::Duration;

use http::HeaderValue;

use super::{
    exchange::{Exchange, Reply},
    outage::driver::staleness,
};
use crate::{
    key::Key,
    provider::{Cluster, MountError, StalePolicy, UpdateError},
    route_error::RouteError,
};

const RETRY_AFTER: Duration = Duration::from_secs(5);

impl Exchange<'_> {
    /// Returns whether the requested key must not be served as stale. Immutable content cannot be out of date.
    /// An offline node refuses nothing. A name that `deleted=keep` serves after its removal counts as stale.
    pub(super) fn refuses_stale(&self) -> bool {
        self.site.stale == StalePolicy::Refuse
            && self.policy.is_mutable(self.key)
            && !self.cluster.origin_state(self.key).is_offline
    }

    /// Replaces content, an absence or a refusal with an error, if it is stale and the mirror refuses that.
    pub(super) fn unless_stale(&self, reply: Reply) -> Reply {
        let cause = match &reply {
            Ok(response) => staleness(response.headers()).or_else(|| self.stale.get().cloned()),
            Err(MountError::Route(RouteError::NotFound { .. } | RouteError::Forbidden { .. })) => {
                self.stale.get().cloned()
            }
            Err(_) => None,
        };
        match cause {
            Some(cause) if self.refuses_stale() => Err(refusal(&*self.cluster, self.key, &cause)),
            _ => reply,
        }
    }
}

/// Builds the 503 for an answer that is stale for `cause`.
pub(super) fn refusal(cluster: &dyn Cluster, key: &Key, cause: &HeaderValue) -> MountError {
    let cause = cause.to_str().unwrap_or_default();
    let reason = format!("the origin has not confirmed the cached answer ({cause}), and this mirror has stale=refuse");
    UpdateError::Later { reason, after: RETRY_AFTER }.at(cluster.node().clone(), key.clone()).into()
}
