//! The freshness lifetime of a response (RFC 9111, section 4.2). Pure.
//!
//! What `Expires`, `Age` and redirects contribute is stored as extension directives of `Cache-Control`, because members of
//! earlier releases refuse to copy objects with other headers. Clients do not see these directives.

use std::time::{Duration, SystemTime};

use headers::{Date, Expires, HeaderMapExt};
use http::{
    HeaderMap, HeaderName, HeaderValue,
    header::{AGE, CACHE_CONTROL, EXPIRES, VARY},
};

/// The lifetime of a response that states none. The age of a file does not show when it will be replaced, so `Last-Modified` does
/// not extend it.
pub(crate) const DEFAULT_LIFETIME: Duration = Duration::from_secs(60);

/// The `Cache-Control` of artifacts.
pub(crate) const IMMUTABLE: HeaderValue = HeaderValue::from_static("max-age=31536000, immutable");

/// What an entry node states as the maximum age until it has seen the response.
pub(crate) const ANY_AGE: HeaderValue = HeaderValue::from_static("any");

const EXTENSION: &str = "datad-";
const TTL: &str = "datad-ttl";
const INITIAL_AGE: &str = "datad-age";

/// How long a copy is served without validation. As a request extension, it applies to the response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lifetime {
    Forever,
    Fixed(Duration),
    /// As the origin says, up to this limit. `no-store` counts as zero.
    AtMost(Duration),
    /// As the origin says.
    Origin,
}

/// What a stored response says about its own freshness.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct CacheMeta {
    pub(crate) explicit: Option<Duration>,
    /// The time that it had spent in upstream caches when it was fetched.
    pub(crate) initial_age: Duration,
}

impl CacheMeta {
    pub(crate) fn parse(headers: &HeaderMap) -> Self {
        Self {
            explicit: seconds(headers, TTL).or_else(|| max_age(headers)),
            initial_age: seconds(headers, INITIAL_AGE).unwrap_or_default(),
        }
    }

    pub(crate) fn lifetime(&self) -> Duration {
        self.explicit.unwrap_or(DEFAULT_LIFETIME)
    }
}

/// Formats the maximum age that an entry node states.
pub(crate) fn max_age_value(max_age: Duration) -> HeaderValue {
    u64::try_from(max_age.as_millis()).unwrap_or(u64::MAX).into()
}

/// Parses the maximum age that an entry node has stated, in milliseconds. `None` is any age.
pub(crate) fn stated_max_age(value: &HeaderValue) -> Option<Duration> {
    value.to_str().ok()?.parse().ok().map(Duration::from_millis)
}

/// Returns whether the origin forbids storing the response.
pub(crate) fn is_no_store(headers: &HeaderMap) -> bool {
    has(headers, "no-store")
}

/// Folds all that determines the lifetime of an origin's response into its `Cache-Control`.
pub(crate) fn record(headers: &mut HeaderMap, redirects: &[HeaderMap], now: SystemTime) {
    let mut all: Vec<String> = standard_directives(headers).map(str::to_owned).collect();
    let explicit = |headers: &HeaderMap| max_age(headers).or_else(|| until_expires(headers, now));
    let ttl = match redirects.iter().filter_map(explicit).min() {
        Some(limit) => Some(limit.min(explicit(headers).unwrap_or(DEFAULT_LIFETIME))),
        None => until_expires(headers, now).filter(|_| max_age(headers).is_none()),
    };
    // No later request matches such a response.
    let ttl = if members(headers, VARY).any(|name| name == "*") { Some(Duration::ZERO) } else { ttl };
    let age = members(headers, AGE).next().and_then(delta_seconds);
    all.extend(ttl.map(|ttl| format!("{TTL}={}", ttl.as_secs())));
    all.extend(age.map(|age| format!("{INITIAL_AGE}={}", age.as_secs())));
    replace(headers, &all.join(", "));
}

/// Returns a recorded `Cache-Control` without the age, which differs with each response.
pub(crate) fn without_age(recorded: &str) -> &str {
    recorded.split_once(INITIAL_AGE).map_or(recorded, |(others, _)| others.trim_end_matches(", "))
}

/// Keeps a response out of shared caches.
pub(crate) fn set_private(headers: &mut HeaderMap) {
    let is_shared = |directive| ["public", "s-maxage", "private"].iter().any(|name| is_named(directive, name));
    let value = directives(headers).filter(|it| !is_shared(*it)).chain(["private"]).collect::<Vec<_>>().join(", ");
    replace(headers, &value);
}

/// Replaces the extension directives with what clients understand.
pub(crate) fn publish(headers: &mut HeaderMap) {
    if !directives(headers).any(|directive| directive.starts_with(EXTENSION)) {
        return;
    }
    match seconds(headers, TTL) {
        Some(ttl) => set_max_age(headers, ttl),
        None => replace(headers, &standard_directives(headers).collect::<Vec<_>>().join(", ")),
    }
}

/// Overrides the lifetime that clients and their caches apply.
pub(crate) fn set_max_age(headers: &mut HeaderMap, max_age: Duration) {
    let is_lifetime = |directive| ["max-age", "s-maxage", "immutable"].iter().any(|name| is_named(directive, name));
    let max_age = format!("max-age={}", max_age.as_secs());
    let others = standard_directives(headers).filter(|directive| !is_lifetime(*directive));
    let value = others.chain([max_age.as_str()]).collect::<Vec<_>>().join(", ");
    replace(headers, &value);
}

/// Returns whether `Cache-Control` has this directive, without an argument.
pub(crate) fn has(headers: &HeaderMap, name: &str) -> bool {
    directives(headers).any(|directive| directive.eq_ignore_ascii_case(name))
}

fn max_age(headers: &HeaderMap) -> Option<Duration> {
    if has(headers, "no-cache") || is_no_store(headers) {
        return Some(Duration::ZERO);
    }
    seconds(headers, "s-maxage").or_else(|| seconds(headers, "max-age"))
}

/// An invalid date, such as `0`, has already expired.
fn until_expires(headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    headers.get(EXPIRES)?;
    let sent = headers.typed_get::<Date>().map_or(now, SystemTime::from);
    let expires = headers.typed_get::<Expires>().map_or(sent, SystemTime::from);
    Some(expires.duration_since(sent).unwrap_or_default())
}

/// An invalid number counts as zero.
pub(crate) fn seconds(headers: &HeaderMap, name: &str) -> Option<Duration> {
    let (_, value) = directives(headers).find(|directive| is_named(directive, name))?.split_once('=')?;
    Some(delta_seconds(value.trim_matches('"')).unwrap_or_default())
}

fn delta_seconds(text: &str) -> Option<Duration> {
    let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| Duration::from_secs(text.parse().unwrap_or(u32::MAX).into()))
}

fn is_named(directive: &str, name: &str) -> bool {
    directive.split('=').next().is_some_and(|own| own.eq_ignore_ascii_case(name))
}

fn directives(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    members(headers, CACHE_CONTROL)
}

/// Splits a header that is a list.
fn members(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim)
}

fn standard_directives(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    directives(headers).filter(|directive| !directive.starts_with(EXTENSION))
}

fn replace(headers: &mut HeaderMap, value: &str) {
    match HeaderValue::from_str(value) {
        Ok(value) if !value.is_empty() => headers.insert(CACHE_CONTROL, value),
        _ => headers.remove(CACHE_CONTROL),
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(lines: &str) -> HeaderMap {
        let fields = lines.lines().map(|line| line.split_once(": ").unwrap());
        fields.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    #[test]
    fn the_lifetime_follows_the_response_and_its_redirects() {
        let now = humantime::parse_rfc3339("2026-01-01T10:00:00Z").unwrap();
        for (response, redirect, expected) in [
            ("", "", 60),
            ("last-modified: Thu, 01 Jan 2026 00:00:00 GMT", "", 60),
            ("cache-control: private, Max-Age=5\nexpires: 0", "", 5),
            ("cache-control: max-age=5\ncache-control: s-maxage=7", "", 7),
            ("cache-control: max-age=5, no-cache", "", 0),
            ("expires: 0", "", 0),
            ("date: Thu, 01 Jan 2026 00:00:00 GMT\nexpires: Thu, 01 Jan 2026 00:00:09 GMT", "", 9),
            ("cache-control: max-age=500", "cache-control: no-store", 0),
            ("", "cache-control: max-age=500", 60),
        ] {
            let mut stored = headers(response);
            record(&mut stored, &[headers(redirect)], now);
            assert_eq!(CacheMeta::parse(&stored).lifetime().as_secs(), expected, "{response} after {redirect}");
            publish(&mut stored);
            assert!(!format!("{stored:?}").contains(EXTENSION));
        }
    }

    #[test]
    fn private_replaces_the_directives_for_shared_caches() {
        let mut headers = HeaderMap::new();
        replace(&mut headers, "public, max-age=600, s-maxage=5");
        set_private(&mut headers);
        assert_eq!(headers[CACHE_CONTROL], "max-age=600, private");
    }
}
