//! The maximum age of each request. Only those that read references have one; objects are named by their hash. Pure.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use http::{Method, request::Parts};

use super::{
    path::{self, GitRequest},
    protocol::{
        fetch::checked_scope,
        packets::{Command, speaks_version_2},
    },
};
use crate::{
    key::Key,
    provider::{
        CHECKED, Freshness, StalePolicy, VALIDATION,
        expiry::stated_max_age,
        header_names::{ACCEPTS_STALE, MAX_AGE},
    },
};

/// The operator's settings for reference listings.
#[derive(Debug, Default)]
pub(super) struct FreshnessPolicy {
    /// By key prefix. Zero for keys that match none.
    pub(super) max_ages: BTreeMap<String, Duration>,
    /// Whether all clients accept a stale listing. It can change while the node runs.
    pub(super) serves_stale: AtomicBool,
}

impl FreshnessPolicy {
    pub(super) fn of(&self, key: &Key, request: &Parts, body: &[u8]) -> Freshness {
        let is_command = request.method == Method::POST && is_upload_pack(request);
        // An empty body is a long request that could not be summarized (see `protocol::outline`), so the mirror has to be current for it.
        let is_checked_fetch = is_command && (body.is_empty() || checked_scope(request, body).is_some());
        if is_checked_fetch || is_listing(request, body) {
            return Freshness::MaxAge(self.max_age(key), self.stale_policy(request));
        }
        // An entry node that reaches no holder directly leaves it to this one to check a fetch that may deepen too little.
        match request.headers.get(MAX_AGE).and_then(stated_max_age) {
            Some(max_age) if is_command => Freshness::MaxAge(max_age, StalePolicy::Serve),
            _ => Freshness::Any,
        }
    }

    /// Returns the freshness of a route that reads references. Its client can see in a header that it is stale.
    pub(super) fn of_route(&self, key: &Key) -> Freshness {
        Freshness::MaxAge(self.max_age(key), StalePolicy::Serve)
    }

    /// Refuses stale listings unless they are accepted explicitly. git cannot show that a listing is stale, and a clone's request looks
    /// like that of a pull, which would drop pushed commits. A bundle may be stale, because git uses only its objects.
    fn stale_policy(&self, request: &Parts) -> StalePolicy {
        let is_accepted = self.serves_stale.load(Ordering::Relaxed)
            || request.headers.contains_key(ACCEPTS_STALE)
            || path::classify(&request.method, request.uri.path(), request.uri.query()) == GitRequest::Bundle;
        if is_accepted { StalePolicy::Serve } else { StalePolicy::Refuse }
    }

    pub(super) fn max_age(&self, key: &Key) -> Duration {
        // Among the prefixes of one key, the longest sorts last.
        let longest = self.max_ages.iter().rfind(|(prefix, _)| key.as_str().starts_with(*prefix));
        longest.map_or(Duration::ZERO, |(_, max_age)| *max_age)
    }
}

/// Returns whether the node has already asked the origin about the references that a request reads.
pub(super) fn is_checked(request: &Parts) -> bool {
    request.headers.get(VALIDATION).is_some_and(|state| state == CHECKED)
}

pub(super) fn is_upload_pack(request: &Parts) -> bool {
    path::classify(&request.method, request.uri.path(), request.uri.query()) == GitRequest::UploadPack
}

pub(super) fn is_listing(request: &Parts, body: &[u8]) -> bool {
    match path::classify(&request.method, request.uri.path(), request.uri.query()) {
        // In version 2, this only lists capabilities.
        GitRequest::Advertisement => !speaks_version_2(request),
        // A long request that could not be summarized has an empty body here, and may be a listing.
        GitRequest::UploadPack if speaks_version_2(request) => {
            Command::name_in(request, body).is_none_or(|name| name == "ls-refs")
        }
        // It is served only while the origin has its history.
        GitRequest::Bundle => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;
    use crate::providers::testing::key;

    #[test]
    fn only_listings_have_a_maximum_age_and_the_longest_prefix_sets_it() {
        let max_ages =
            [("a/", 9), ("a/b", 3)].map(|(prefix, age)| (prefix.to_owned(), Duration::from_secs(age))).into();
        let policy = FreshnessPolicy { max_ages, ..FreshnessPolicy::default() };
        for (name, version, body, expected) in [
            ("x", 0, None, Some(0)),
            ("a/c", 1, None, Some(9)),
            ("x", 2, None, None),
            ("a/b", 2, Some("000cagent=x\n0014command=ls-refs\n0000"), Some(3)),
            ("x", 2, Some("0011command=fetch0001"), None),
            ("x", 2, Some("0011command=fetch00010010deepen-not a"), Some(0)),
            ("x", 2, Some("0000"), None),
            ("x", 2, Some(""), Some(0)),
            ("x", 0, Some(""), Some(0)),
            ("x", 0, Some("000bwant 1\n0000"), None),
        ] {
            let request = match body {
                None => Request::get("/x/info/refs?service=git-upload-pack"),
                Some(_) => Request::post("/x/git-upload-pack"),
            };
            let (request, ()) =
                request.header("git-protocol", format!("version={version}")).body(()).unwrap().into_parts();
            let expected =
                expected.map_or(Freshness::Any, |age| Freshness::MaxAge(Duration::from_secs(age), StalePolicy::Refuse));
            assert_eq!(
                policy.of(&key(name), &request, body.unwrap_or_default().as_bytes()),
                expected,
                "{version} {body:?}"
            );
        }
    }
}
