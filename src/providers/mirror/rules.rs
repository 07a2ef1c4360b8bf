//! The operator's cache rules. Pure.

use std::{str::FromStr, time::Duration};

use http::HeaderName;
use wildmatch::WildMatch;

use super::escape::{normalize_query, unescape};
pub(super) use crate::provider::expiry::Lifetime;
use crate::{
    key::Key,
    provider::{Freshness, RemovalPolicy},
};

const DIRECTIVES: &str = "immutable, max-age=TIME, ignore-query=NAME, include-query=NAME, forward-header=NAME, \
    keep-header=NAME, accept=TYPE or deleted=keep";

/// Headers that carry credentials, or that the node sets itself.
const RESERVED_HEADERS: [&str; 23] = [
    "accept",
    "accept-ranges",
    "age",
    "authorization",
    "cache-control",
    "connection",
    "content-length",
    "content-range",
    "cookie",
    "datad-*",
    "etag",
    "expect",
    "host",
    "if-*",
    "keep-alive",
    "proxy-*",
    "range",
    "set-cookie*",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
    "x-datad-*",
];

/// Overrides how the keys that match a glob are cached: `GLOB DIRECTIVE...`, where `*` matches any text.
///
/// | directive | meaning |
/// | --- | --- |
/// | `immutable`, `max-age=TIME` | when a copy is validated. The first matching rule with either applies |
/// | `ignore-query=NAME` | drops the query parameters that match this glob |
/// | `include-query=NAME` | keeps these query parameters, and drops all others |
/// | `forward-header=NAME` | sends this request header to the origin, and caches each value separately |
/// | `keep-header=NAME` | stores and returns this response header |
/// | `accept=TYPE` | caches a separate variant for clients that ask for this media type |
/// | `deleted=keep` | serves what its origin has removed or keeps denying, and evicts no last copy that the origin lacks |
///
/// ```
/// use datad_gossip::providers::mirror::CacheRule;
///
/// assert!("*/index.json max-age=10s ignore-query=utm_*".parse::<CacheRule>().is_ok());
/// assert!("* forward-header=cookie".parse::<CacheRule>().is_err());
/// ```
#[derive(Debug, Clone, Default, PartialEq)]
pub struct CacheRule {
    glob: WildMatch,
    lifetime: Option<Lifetime>,
    ignored_query: Vec<WildMatch>,
    included_query: Vec<WildMatch>,
    pub(super) forwarded_headers: Vec<HeaderName>,
    pub(super) kept_headers: Vec<HeaderName>,
    pub(super) media_types: Vec<String>,
    pub(super) keeps_deleted: bool,
}

impl CacheRule {
    /// Creates the rule `GLOB max-age=TIME`, or `GLOB immutable` without a time.
    #[must_use]
    pub fn expiring(glob: &str, max_age: Option<Duration>) -> Self {
        let lifetime = Some(max_age.map_or(Lifetime::Forever, Lifetime::Fixed));
        Self { glob: WildMatch::new(glob.trim_start_matches('/')), lifetime, ..Self::default() }
    }

    /// Returns the freshness that `rules` demand for `key`; see [`Files::with_freshness`](crate::providers::Files::with_freshness).
    #[must_use]
    pub fn freshness(rules: &[Self], key: &Key) -> Freshness {
        match lifetime(rules, key.as_str()) {
            Some(Lifetime::Fixed(max_age)) => Freshness::Expires(max_age),
            Some(Lifetime::Forever) => Freshness::Any,
            Some(Lifetime::AtMost(_) | Lifetime::Origin) | None => Freshness::ByHeaders,
        }
    }

    /// Returns the policy that `rules` set for `key`; see [`Files::with_removal_policy`](crate::providers::Files::with_removal_policy).
    /// `docs/*` also covers the key `docs`, which is a folder if there is a key depth.
    #[must_use]
    pub fn removal_policy(rules: &[Self], key: &Key) -> RemovalPolicy {
        let keeps = |name: &str| matching(rules, name).any(|rule| rule.keeps_deleted);
        if keeps(key.as_str()) || keeps(&format!("{key}/")) { RemovalPolicy::Keep } else { RemovalPolicy::default() }
    }

    fn add(&mut self, directive: &str) -> Result<(), String> {
        match directive.split_once('=').unwrap_or((directive, "")) {
            ("immutable" | "max-age", _) if self.lifetime.is_some() => {
                return Err("the rule already has a lifetime".to_owned());
            }
            ("immutable", "") => self.lifetime = Some(Lifetime::Forever),
            (_, "") => return Err(format!("expected {DIRECTIVES}")),
            ("max-age", time) => {
                self.lifetime = Some(Lifetime::Fixed(crate::syntax::parse_duration(time).map_err(|e| e.to_string())?));
            }
            ("deleted", "keep") => self.keeps_deleted = true,
            ("ignore-query", name) => self.ignored_query.push(WildMatch::new(name)),
            ("include-query", name) => self.included_query.push(WildMatch::new(name)),
            ("forward-header", name) => self.forwarded_headers.push(header_name(name)?),
            ("keep-header", name) => self.kept_headers.push(header_name(name)?),
            ("accept", name) if name.contains('/') && !name.contains(['*', ';']) => {
                self.media_types.push(name.to_ascii_lowercase());
            }
            _ => return Err(format!("expected {DIRECTIVES}")),
        }
        Ok(())
    }
}

impl FromStr for CacheRule {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (glob, directives) = text
            .trim()
            .split_once(char::is_whitespace)
            .ok_or("expected a glob and directives, such as '*/index.json max-age=10s'")?;
        let mut rule = Self { lifetime: None, ..Self::expiring(glob, None) };
        for directive in directives.split_whitespace() {
            rule.add(directive).map_err(|reason| format!("{directive}: {reason}"))?;
        }
        Ok(rule)
    }
}

fn header_name(text: &str) -> Result<HeaderName, String> {
    let name: HeaderName = text.parse().map_err(|_| "invalid header name")?;
    if RESERVED_HEADERS.iter().any(|glob| WildMatch::new(glob).matches(name.as_str())) {
        return Err("this header carries credentials or is managed by the node".to_owned());
    }
    Ok(name)
}

/// Returns the rules for `name`, which is a key without its query and headers. Globs may also spell it without escapes.
pub(super) fn matching<'r>(rules: &'r [CacheRule], name: &'r str) -> impl Iterator<Item = &'r CacheRule> + Clone {
    let unescaped = move || name.split('/').map(unescape).collect::<Vec<_>>().join(&b'/');
    rules.iter().filter(move |rule| {
        rule.glob.matches(name) || (name.contains('%') && rule.glob.matches(&String::from_utf8_lossy(&unescaped())))
    })
}

pub(super) fn lifetime(rules: &[CacheRule], name: &str) -> Option<Lifetime> {
    matching(rules, name).find_map(|rule| rule.lifetime)
}

/// Returns the parameters of `query` that are forwarded. `is_default` decides about those that no rule covers.
pub(super) fn filter_query(rules: &[CacheRule], name: &str, query: &str, is_default: impl Fn(&str) -> bool) -> String {
    let rules = matching(rules, name);
    let has_includes = rules.clone().any(|rule| !rule.included_query.is_empty());
    let is_forwarded = |parameter: &&str| {
        let name = parameter.split('=').next().unwrap_or_default();
        let is_in = |globs: &[WildMatch]| globs.iter().any(|glob| glob.matches(name));
        if has_includes {
            return rules.clone().any(|rule| is_in(&rule.included_query));
        }
        is_default(name) && !rules.clone().any(|rule| is_in(&rule.ignored_query))
    };
    normalize_query(query).split('&').filter(is_forwarded).collect::<Vec<_>>().join("&")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_rules_are_refused() {
        for text in [
            "*",
            "* max-age",
            "* max-age=soon",
            "* immutable max-age=1s",
            "* forward-header=Authorization",
            "* keep-header=set-cookie",
            "* accept=*/*",
        ] {
            assert!(text.parse::<CacheRule>().is_err(), "{text}");
        }
    }

    #[test]
    fn the_first_lifetime_applies_and_globs_need_no_escapes() {
        let rules = ["*/-/* immutable", "*/ max-age=0s", "* max-age=1s"].map(|text| text.parse().unwrap());
        let fixed = |seconds| Some(Lifetime::Fixed(Duration::from_secs(seconds)));
        let found = ["a/%2D/b", "a/%2E", "a"].map(|name| lifetime(&rules, name));
        assert_eq!(found, [Some(Lifetime::Forever), fixed(0), fixed(1)]);
    }
}
