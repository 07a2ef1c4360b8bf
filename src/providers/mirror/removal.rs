//! Indexes and tags that their origin has removed, or that an upstream tier denies.
//!
//! A removal is a new version of the held index, with the header [`REMOVED`]. So it is replicated, and lasts exactly as long as the
//! content that it hides.
//!
//! **A removal is a version of the index**, so no flood of absences can bring a package back. A 304 with new headers is
//! a version too. Both wait until all members understand them.

use futures::{StreamExt, stream};
use http::{HeaderName, Method};

use super::{
    engine::Engine,
    exchange::{ALWAYS_VALIDATE, Exchange, Policy, Reply},
    rules::Lifetime,
    site::base_name,
};
use crate::{
    key::Key,
    provider::{
        DELETED, FRESH, MountError, Report, UpdateError, VALIDATION,
        deny::{decode_header, is_from_tier},
        header_names::{DENIED, REMOVED},
    },
    providers::Files,
    route_error::RouteError,
};

const CONCURRENT_CHECKS: usize = 8;

/// Succeeds if `key`, which its origin lacks, has to be marked as removed.
pub(super) async fn confirm(engine: &Engine, files: &Files, key: &Key) -> Result<(), UpdateError> {
    let site = &engine.site;
    let cluster = site.cluster().filter(|_| engine.hides_removed(key));
    let cluster = cluster.ok_or(UpdateError::NotFound)?;
    if files.removal(key).await.is_none_or(|mark| mark.is_some_and(|origin| site.is_in_use(&origin))) {
        return Err(UpdateError::NotFound);
    }
    if cluster.has_vanished(key).await {
        cluster.report(key, Report::Vanished);
        let origin = site.origin();
        return Err(UpdateError::Unavailable(format!(
            "{origin} lacks most of the held names, so their copies are served"
        )));
    }
    Ok(())
}

impl Exchange<'_> {
    /// Requests `key`, and turns a removed index into "not found".
    pub(super) async fn route_listed(
        &self,
        key: &Key,
        lifetime: Lifetime,
        method: &Method,
        conditions: &[HeaderName],
    ) -> Reply {
        let mut response = match self.route_stored(key, lifetime, method, conditions).await {
            Err(MountError::Route(RouteError::Forbidden { reason, .. })) if is_from_tier(&reason) => {
                return Err(Box::pin(self.pass_on_denial(key, reason)).await);
            }
            reply => reply?,
        };
        // It may have been published again.
        if response.headers().contains_key(REMOVED)
            && response.headers().get(VALIDATION).is_none_or(|state| state == FRESH)
        {
            drop(response);
            response = self.route_stored(key, ALWAYS_VALIDATE, method, conditions).await?;
        }
        self.check_moved(key, response.headers())?;
        let Some(origin) = response.headers_mut().remove(REMOVED) else { return Ok(response) };
        if let Some(reason) = response.headers().get(DENIED).and_then(|reason| reason.to_str().ok()).map(decode_header)
        {
            return Err(Box::pin(self.pass_on_denial(key, reason)).await);
        }
        if !(self.policy.hides_removed(key) && origin.to_str().is_ok_and(|origin| self.site.is_in_use(origin))) {
            return Ok(response);
        }
        let state = response.into_parts().0.headers.remove(VALIDATION);
        match state.filter(|state| state != DELETED && state != FRESH) {
            Some(cause) => {
                let _ = self.stale.set(cause);
            }
            None => Box::pin(self.validate_relatives(key)).await,
        }
        Err(RouteError::NotFound { key: key.clone() }.into())
    }

    async fn pass_on_denial(&self, key: &Key, reason: String) -> MountError {
        self.validate_relatives(key).await;
        RouteError::Denied { key: key.clone(), reason }.into()
    }

    /// Checks the other variants of a removed name now, because an outage would leave them installable.
    async fn validate_relatives(&self, key: &Key) {
        let Ok(name) = self.site.key(self.site.resource(key).path) else { return };
        let mut others = self.cluster.held_keys(&format!("{name}/")).await;
        others.retain(|other| {
            self.policy.is_mutable(other) && (base_name(other) == name.as_str() || self.policy.owner(other) == name)
        });
        others.push(name);
        others.retain(|other| other != key && self.cluster.is_held(other));
        let validate = |other: Key| async move {
            let stored = self.route_stored(&other, Lifetime::Forever, &Method::HEAD, &[]).await;
            if stored.is_ok_and(|stored| !stored.headers().contains_key(REMOVED)) {
                let _ = self.route_stored(&other, ALWAYS_VALIDATE, &Method::HEAD, &[]).await;
            }
        };
        stream::iter(others).for_each_concurrent(CONCURRENT_CHECKS, validate).await;
    }
}
