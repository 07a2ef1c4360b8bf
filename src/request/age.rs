//! Collects the input of the freshness decision, and tells clients the age and the lifetime of a response.

use std::time::Duration;

use http::{HeaderMap, Response, header, request::Parts};
use tokio::time::Instant;

use crate::{
    core::router::{CopyAge, JUST_FETCHED},
    key::Key,
    provider::{
        Body, DataVersion, ServedBy,
        expiry::{self, CacheMeta, Lifetime},
        header_names::AGE_MS,
        tier::{LowerTier, report_age},
        version_in,
    },
    runtime::Shared,
};

/// Returns the maximum age that a client demands. `max-age=0` and `Pragma: no-cache` do not count, because git, pip and apt
/// send them with every request.
pub(super) fn client_limit(request: &Parts) -> Option<Duration> {
    if expiry::has(&request.headers, "no-cache") { Some(Duration::ZERO) } else { LowerTier::of(request)?.max_age }
}

/// Returns the time since `version` was last validated or, failing that, fetched. A validation is timed by this node's
/// monotonic clock, so it counts even if the fetch seems more recent.
pub(super) fn of_version(shared: &Shared, key: &Key, version: DataVersion, mut meta: CacheMeta) -> CopyAge {
    let validated = shared.routing.validations.age(key, version, shared.context.uptime());
    if validated.is_some() {
        meta.initial_age = Duration::ZERO;
    }
    CopyAge {
        meta,
        confirmed: validated.or_else(|| version.age(shared.context.world.unix_ms())),
        is_fetched: false,
        waited: Duration::ZERO,
    }
}

/// Returns the age of the response to a request that arrived at `began`.
pub(super) fn of_response(shared: &Shared, key: &Key, began: Instant, response: &mut Response<Body>) -> CopyAge {
    let is_fetched = response.extensions().get::<ServedBy>().is_some_and(|served| served.outcome.is_from_origin());
    let meta = CacheMeta::parse(response.headers());
    let headers = response.headers_mut();
    if let Some(version) = version_in(headers) {
        let copy = of_version(shared, key, version, meta);
        // The wait for a fetch also ends if a holder returns with an old copy.
        let is_recent = version.is_dated() && copy.own() <= began.elapsed() + JUST_FETCHED;
        return CopyAge { is_fetched: is_fetched && is_recent, waited: began.elapsed(), ..copy };
    }
    // It comes straight from the origin, or from an upstream tier that has stated its age.
    let age = headers.remove(AGE_MS).and_then(|age| age.to_str().ok()?.parse().ok()).map(Duration::from_millis);
    CopyAge { meta, confirmed: Some(age.unwrap_or_default()), is_fetched: true, waited: began.elapsed() }
}

/// Sets `Age` and `Cache-Control` for the client.
pub(super) fn publish(lifetime: Lifetime, copy: &CopyAge, request: &Parts, response: &mut HeaderMap) {
    let age = match lifetime {
        Lifetime::Fixed(_) | Lifetime::AtMost(_) => {
            expiry::set_max_age(response, copy.max_age(lifetime).unwrap_or_default());
            copy.own()
        }
        Lifetime::Forever | Lifetime::Origin => {
            expiry::publish(response);
            copy.own() + copy.meta.initial_age
        }
    };
    if lifetime != Lifetime::Forever {
        report_age(request, response, age);
    }
    response.insert(header::AGE, age.as_secs().into());
}
