//! Header fields at the gateway: fields of one hop stay there (RFC 9110, section 7.6.1), fields of
//! this system are accepted from no other party, and every response names the node that answered
//! and whether the key had to be fetched (RFC 9211).

use http::{HeaderMap, HeaderName, HeaderValue, header};

use crate::{
    hop,
    key::NodeName,
    provider::AT_LEAST,
    request::{Found, ServedBy},
};

/// Fields with this prefix belong to this system.
const OWN_PREFIX: &str = "x-datad-";
const NODE: HeaderName = HeaderName::from_static("x-datad-node");
const CACHE_STATUS: HeaderName = HeaderName::from_static("cache-status");

/// Removes the fields of a request that the provider must not see. Of this system's own, clients may only
/// demand a version.
pub(crate) fn strip_request(headers: &mut HeaderMap) {
    hop::strip(headers);
    let own = headers.keys().filter(|name| name.as_str().starts_with(OWN_PREFIX) && *name != AT_LEAST);
    let own: Vec<HeaderName> = own.cloned().collect();
    for name in own {
        headers.remove(name);
    }
}

/// Tells the provider that the client has sent the request by HTTPS, as a proxy before this node would.
pub(crate) fn mark_https(headers: &mut HeaderMap) {
    headers.insert("x-forwarded-proto", HeaderValue::from_static("https"));
}

/// Removes the fields of a response that the client must not see.
pub(crate) fn strip_response(headers: &mut HeaderMap) {
    hop::strip(headers);
}

/// Keeps browsers from running what is in the data: it has the same origin as the operations under `/-/`. Documents of
/// PDF run nothing there, and browsers show them only without a sandbox.
pub(crate) fn add_sandbox_headers(headers: &mut HeaderMap) {
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    if headers.get(header::CONTENT_TYPE).is_none_or(|kind| kind != "application/pdf") {
        // Beside the origin's own policy: browsers apply both.
        headers.append(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"));
    }
}

/// Keeps a response out of caches that serve several clients, such as that of a proxy before this node: they would pass
/// it on to those who have no right to it.
pub(crate) fn mark_private(headers: &mut HeaderMap) {
    headers.append(header::CACHE_CONTROL, HeaderValue::from_static("private"));
}

/// Adds which node answered, and whether it had the key already.
pub(crate) fn describe(headers: &mut HeaderMap, answered: &ServedBy) {
    headers.insert(NODE, name_value(&answered.node));
    let is_miss = answered.found == Found::Fetched;
    let status = if is_miss { "datad-gossip; fwd=miss; stored" } else { "datad-gossip; hit" };
    // Appended: caches list themselves from the origin's end to the client's.
    headers.append(CACHE_STATUS, HeaderValue::from_static(status));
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
    fn fields_of_this_system_are_removed_from_others() {
        let mut map = headers(&[
            ("x-datad-node", "evil"),
            ("x-datad-anything", "1"),
            ("x-other", "1"),
            ("x-datad-at-least", "1"),
        ]);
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
        let answered = |found| ServedBy { node: NodeName::new("n1").unwrap(), found };
        let mut map = headers(&[("cache-status", "Origin; hit"), ("x-datad-node", "forged")]);
        describe(&mut map, &answered(Found::Fetched));
        assert_eq!(map.get_all("x-datad-node").iter().collect::<Vec<_>>(), ["n1"]);
        let said: Vec<_> = map.get_all("cache-status").iter().collect();
        assert_eq!(said, ["Origin; hit", "datad-gossip; fwd=miss; stored"]);
        let mut map = HeaderMap::new();
        describe(&mut map, &answered(Found::Held));
        assert_eq!(map["cache-status"], "datad-gossip; hit");
    }
}
