//! Decides which proxy a URL needs, for git and for the node's own clients. Neither reads the environment itself, so a host whose
//! address is left for the proxy to check is never reached directly.

use std::net::IpAddr;

use http::{HeaderMap, StatusCode, header};
use ipnet::IpNet;
use url::{Host, Url};

/// The value of a proxy variable. It may contain a password.
pub(crate) struct Proxy(String);

impl Proxy {
    /// Returns the proxy that the environment names for `url`.
    pub(crate) fn of(url: &Url) -> Option<Self> {
        Self::choose(url, |name| std::env::var(name).ok())
    }

    fn choose(url: &Url, environment: impl Fn(&str) -> Option<String>) -> Option<Self> {
        let variable = |name: &&str| environment(name).filter(|value| !value.trim().is_empty());
        let own = match url.scheme() {
            "https" => &["https_proxy", "HTTPS_PROXY"][..],
            // A CGI program gets `HTTP_PROXY` from a request header.
            "http" if variable(&"REQUEST_METHOD").is_some() => &["http_proxy"],
            "http" => &["http_proxy", "HTTP_PROXY"],
            // ssh connects by itself.
            _ => return None,
        };
        let proxy = own.iter().chain(&["all_proxy", "ALL_PROXY"]).find_map(variable)?;
        let host = url.host()?;
        let mut lists = ["no_proxy", "NO_PROXY"].iter().filter_map(variable);
        if lists.any(|list| list.split([',', ' ', '\t']).any(|entry| covers(entry, &host))) {
            return None;
        }
        let scheme = if proxy.contains("://") { "" } else { "http://" };
        Some(Self(format!("{scheme}{}", proxy.trim())))
    }

    #[cfg(feature = "git")]
    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the URL for reqwest, which would ignore one that it does not support and connect directly.
    pub(crate) fn url(&self) -> Result<Url, &'static str> {
        const SCHEMES: [&str; 6] = ["http", "https", "socks4", "socks4a", "socks5", "socks5h"];
        let is_supported = |url: &Url| SCHEMES.contains(&url.scheme()) && url.as_str().parse::<http::Uri>().is_ok();
        let url = Url::parse(&self.0.replacen("socks://", "socks4://", 1)).ok().filter(is_supported);
        let mut url = url.ok_or("the proxy variable is not an HTTP or SOCKS URL")?;
        if url.port_or_known_default().is_none() {
            let _ = url.set_port(Some(1080));
        }
        Ok(url)
    }

    /// Returns whether a response from `url` is the refusal of its proxy, which says nothing about the origin.
    pub(crate) fn has_refused(url: &Url, status: StatusCode, headers: &HeaderMap) -> bool {
        // A tunnel that is refused gives no response.
        let is_forwarding = |proxy: Self| proxy.0.starts_with("http");
        url.scheme() == "http" && is_own_refusal(status, headers) && Self::of(url).is_some_and(is_forwarding)
    }
}

/// Tells a proxy's own 401 or 403 from one that it has forwarded, to which it has to add `Via` (RFC 9110, section 7.6.3). Some
/// omit that, so a response that names another server, or that asks for credentials, still counts as the origin's.
fn is_own_refusal(status: StatusCode, headers: &HeaderMap) -> bool {
    if !matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
        return false;
    }
    let text = |name: &str| Some(String::from_utf8_lossy(headers.get(name)?.as_bytes()).to_ascii_lowercase());
    if headers.contains_key("x-squid-error") || text("proxy-status").is_some_and(|it| it.contains("error=")) {
        return true;
    }
    let is_tier = headers.keys().any(|name| name.as_str().starts_with("x-datad-"));
    let is_proxy = match text("server") {
        Some(server) => ["proxy", "squid"].iter().any(|name| server.contains(name)),
        None => status == StatusCode::FORBIDDEN && !is_tier,
    };
    is_proxy && !headers.contains_key(header::VIA)
}

/// Returns whether an entry of `no_proxy` covers `host`, as in curl's `CURLOPT_NOPROXY`.
fn covers(entry: &str, host: &Host<&str>) -> bool {
    let contains = |ip: IpAddr| {
        entry.trim_matches(['[', ']']).parse() == Ok(ip) || entry.parse().is_ok_and(|net: IpNet| net.contains(&ip))
    };
    match *host {
        _ if entry == "*" => true,
        Host::Ipv4(ip) => contains(ip.into()),
        Host::Ipv6(ip) => contains(ip.into()),
        Host::Domain(name) => {
            let domain = entry.trim_matches('.').to_ascii_lowercase();
            let labels = name.trim_end_matches('.').strip_suffix(&domain);
            !domain.is_empty() && labels.is_some_and(|labels| labels.is_empty() || labels.ends_with('.'))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choose(url: &str, variables: &str) -> Option<Proxy> {
        let find = |name: &str| variables.split(';').find_map(|it| it.strip_prefix(name)?.strip_prefix('='));
        Proxy::choose(&url.parse().unwrap(), |name| find(name).map(str::to_owned))
    }

    #[test]
    fn the_most_specific_variable_applies() {
        for (url, variables, expected) in [
            ("http://h", "HTTP_PROXY=a:1;all_proxy=b:1", Some("http://a:1/")),
            ("http://h", "HTTP_PROXY=a:1;http_proxy=b:1", Some("http://b:1/")),
            ("http://h", "HTTP_PROXY=a:1;REQUEST_METHOD=GET", None),
            ("https://h", "http_proxy=a:1", None),
            ("https://h", "https_proxy=;ALL_PROXY=socks://a", Some("socks4://a:1080")),
            ("ssh://git@h", "all_proxy=a:1", None),
        ] {
            let chosen = choose(url, variables).map(|proxy| proxy.url().unwrap().to_string());
            assert_eq!(chosen.as_deref(), expected, "{url} {variables}");
        }
        assert!(choose("http://h", "http_proxy=ftp://a").unwrap().url().is_err());
    }

    #[test]
    fn a_refusal_is_the_origin_s_unless_it_shows_that_it_was_not_forwarded() {
        for (status, fields, is_own) in [
            (403, &[("server", "tinyproxy/1.11.1")][..], true),
            (401, &[("server", "tinyproxy/1.11.1")], true),
            (403, &[("via", "1.1 a (squid/6.6)"), ("x-squid-error", "ERR_ACCESS_DENIED 0")], true),
            (403, &[("via", "1.1 a"), ("proxy-status", "a; error=http_request_denied")], true),
            (403, &[], true),
            (401, &[], false),
            (404, &[("server", "tinyproxy/1.11.1")], false),
            (403, &[("via", "1.1 a")], false),
            (403, &[("server", "nginx")], false),
            (403, &[("x-datad-validation", "revoked")], false),
        ] {
            let headers = fields.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
            assert_eq!(is_own_refusal(StatusCode::from_u16(status).unwrap(), &headers), is_own, "{status} {fields:?}");
        }
    }

    #[test]
    fn exceptions_are_domains_addresses_and_networks() {
        for (host, list, is_direct) in [
            ("git.corp.", ".corp", true),
            ("Git.corp", "a, CORP.", true),
            ("gitcorp", "corp,,.", false),
            ("10.1.2.3", "*", true),
            ("10.1.2.3", "a 10.0.0.0/8", true),
            ("10.1.2.3", "2.3", false),
            ("[::1]", "::1", true),
        ] {
            let chosen = choose(&format!("http://{host}:81"), &format!("http_proxy=p;no_proxy=x;NO_PROXY={list}"));
            assert_eq!(chosen.is_none(), is_direct, "{host} {list}");
        }
    }
}
