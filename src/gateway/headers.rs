//! Header rules of the data path: strips hop-by-hop (RFC 9110, section 7.6.1) and internal headers, and adds security
//! headers and `Cache-Status` (RFC 9211). Pure.

use http::{HeaderMap, HeaderName, HeaderValue, header};

use crate::{
    hop,
    key::NodeName,
    provider::{AT_LEAST, CacheOutcome, FRESH, ServedBy, VALIDATION, header_names::NODE},
};

/// The prefix of internal headers. Nodes trust them, so clients must not be able to set them.
const OWN_PREFIX: &str = "x-datad-";
const CACHE_STATUS: HeaderName = HeaderName::from_static("cache-status");

/// Strips hop-by-hop headers, and all internal ones except [`AT_LEAST`].
pub(crate) fn strip_request(headers: &mut HeaderMap) {
    hop::strip(headers);
    let own = headers.keys().filter(|name| name.as_str().starts_with(OWN_PREFIX) && *name != AT_LEAST);
    let own: Vec<HeaderName> = own.cloned().collect();
    for name in own {
        headers.remove(name);
    }
}

/// Tells the provider that the client used HTTPS, as a reverse proxy would.
pub(crate) fn mark_https(headers: &mut HeaderMap) {
    headers.insert("x-forwarded-proto", HeaderValue::from_static("https"));
}

/// Strips hop-by-hop headers.
pub(crate) fn strip_response(headers: &mut HeaderMap) {
    hop::strip(headers);
}

/// Stops browsers from running scripts in served data, which shares its web origin with the admin API. PDFs are exempt:
/// browsers do not display them in a sandbox, and they cannot script the origin.
pub(crate) fn add_sandbox_headers(headers: &mut HeaderMap) {
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    if headers.get(header::CONTENT_TYPE).is_none_or(|kind| kind != "application/pdf") {
        // Appended, because browsers also apply the origin's own policy.
        headers.append(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"));
    }
}

/// Adds the name of the serving node, and `Cache-Status`. A response that derives from a stale one becomes stale itself.
pub(crate) fn describe(headers: &mut HeaderMap, served_by: &mut ServedBy) {
    headers.insert(NODE, name_value(&served_by.node));
    let stale = stale_status(headers).inspect(|_| served_by.outcome = CacheOutcome::Stale);
    let status = stale.unwrap_or(match served_by.outcome {
        CacheOutcome::Hit | CacheOutcome::Shared | CacheOutcome::Stale => {
            const { HeaderValue::from_static("datad-gossip; hit") }
        }
        CacheOutcome::Miss => HeaderValue::from_static("datad-gossip; fwd=miss; stored"),
        CacheOutcome::NotStored => HeaderValue::from_static("datad-gossip; fwd=miss"),
        CacheOutcome::Bypass => HeaderValue::from_static("datad-gossip; fwd=bypass"),
    });
    // Appended, because caches are listed from the origin to the client.
    headers.append(CACHE_STATUS, status);
}

/// Returns the `Cache-Status` of a response whose validation failed. A negative `ttl` means stale (RFC 9211, section
/// 2.4).
fn stale_status(headers: &HeaderMap) -> Option<HeaderValue> {
    let reason = headers.get(VALIDATION).filter(|reason| *reason != FRESH)?;
    HeaderValue::from_bytes(&[b"datad-gossip; hit; ttl=-1; detail=stale-", reason.as_bytes()].concat()).ok()
}

fn name_value(node: &NodeName) -> HeaderValue {
    HeaderValue::from_str(node.as_str()).expect("node names are visible ASCII")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(lines: &[(&'static str, &'static str)]) -> HeaderMap {
        lines.iter().map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value))).collect()
    }

    #[test]
    fn clients_cannot_set_internal_headers() {
        let mut map = headers(&[
            ("x-datad-node", "evil"),
            ("x-datad-anything", "1"),
            ("x-other", "1"),
            ("x-datad-at-least", "1"),
        ]);
        for name in [crate::provider::CLIENT, crate::provider::SECOND_OPINION, crate::provider::VERSION, VALIDATION] {
            map.append(&name, HeaderValue::from(1));
            map.append(&name, HeaderValue::from(2));
        }
        strip_request(&mut map);
        assert_eq!(map.len(), 2);
        assert!(map.contains_key("x-other") && map.contains_key("x-datad-at-least"));
    }

    #[test]
    fn data_cannot_act_in_a_browser() {
        let mut map = headers(&[("content-type", "text/html"), ("content-security-policy", "img-src 'none'")]);
        add_sandbox_headers(&mut map);
        assert_eq!(map["x-content-type-options"], "nosniff");
        assert!(map.get_all("content-security-policy").iter().eq(["img-src 'none'", "sandbox"]));
        let mut map = headers(&[("content-type", "application/pdf")]);
        add_sandbox_headers(&mut map);
        assert!(!map.contains_key("content-security-policy"));
    }

    #[test]
    fn the_response_names_the_node_that_answered_after_the_caches_before_it() {
        let served_by = |outcome| ServedBy { node: NodeName::new("n1").unwrap(), outcome };
        let mut map = headers(&[("cache-status", "Origin; hit"), ("x-datad-node", "forged")]);
        describe(&mut map, &mut served_by(CacheOutcome::Miss));
        assert_eq!(map.get_all("x-datad-node").iter().collect::<Vec<_>>(), ["n1"]);
        let found: Vec<_> = map.get_all("cache-status").iter().collect();
        assert_eq!(found, ["Origin; hit", "datad-gossip; fwd=miss; stored"]);
        let mut map = HeaderMap::new();
        describe(&mut map, &mut served_by(CacheOutcome::Hit));
        assert_eq!(map["cache-status"], "datad-gossip; hit");
        for (validation, status) in
            [("fresh", "datad-gossip; hit"), ("timeout", "datad-gossip; hit; ttl=-1; detail=stale-timeout")]
        {
            let mut map = headers(&[("x-datad-validation", validation)]);
            describe(&mut map, &mut served_by(CacheOutcome::Hit));
            assert_eq!(map["cache-status"], status);
        }
    }
}
