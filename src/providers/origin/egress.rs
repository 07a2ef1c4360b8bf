//! SSRF protection: only hosts that the operator configured may resolve to private addresses.
//!
//! A host in a key or a redirect is untrusted. It must not be loopback or in a private network, where services such as
//! cloud metadata trust every client. The node checks the resolved addresses and connects only to those, which defeats
//! DNS rebinding. If a proxy is configured, it resolves names and must enforce this itself.

use std::{
    error::Error,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use url::{Host, Url};

/// The only reason given for a blocked host, so that clients cannot probe the network.
pub(crate) const REFUSED: &str = "its host is in a private network";

/// Typical path components and first host labels of sign-in pages.
const SIGN_IN: &[&str] = &[
    "login",
    "log_in",
    "log-in",
    "signin",
    "sign_in",
    "sign-in",
    "logon",
    "sso",
    "saml",
    "saml2",
    "oauth",
    "oauth2",
    "openid-connect",
    "_signin",
];

/// Returns whether a redirect leads to a URL that looks like a sign-in page. Words that the original URL also has, such as the
/// name of a package, do not count.
pub(crate) fn leads_to_sign_in(from: &Url, to: &Url) -> bool {
    sign_in_words(to).any(|word| sign_in_words(from).all(|requested| requested != word))
}

fn sign_in_words(url: &Url) -> impl Iterator<Item = &'static str> {
    let parts = url.domain().into_iter().chain(url.path().split('/'));
    let stems = parts.filter_map(|part| part.split(['.', ';']).next());
    let accounts = url.domain().is_some_and(|name| name.starts_with("accounts.")).then_some("accounts");
    stems.filter_map(|stem| SIGN_IN.iter().copied().find(|word| stem.eq_ignore_ascii_case(word))).chain(accounts)
}

/// Returns whether `ip` is not an address of the public internet.
pub(crate) fn is_private(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(ip) => is_private_v4(ip),
        IpAddr::V6(ip) => is_private_v6(ip),
    }
}

fn is_private_v4(ip: Ipv4Addr) -> bool {
    let [a, b, c, _] = ip.octets();
    let shared = a == 100 && (64..128).contains(&b);
    let special = a == 0 || a >= 224 || (a, b, c) == (192, 0, 0) || (a == 198 && (18..20).contains(&b));
    ip.is_loopback() || ip.is_private() || ip.is_link_local() || shared || special
}

fn is_private_v6(ip: Ipv6Addr) -> bool {
    let [a, b, c, d, e, f, g, h] = ip.segments();
    let embedded = |high: u16, low: u16| {
        let [a, b] = high.to_be_bytes();
        let [c, d] = low.to_be_bytes();
        is_private_v4(Ipv4Addr::new(a, b, c, d))
    };
    let local = (a & 0xfe00) == 0xfc00 || (a & 0xff80) == 0xfe80 || (a & 0xff00) == 0xff00;
    let translated = match (a, b) {
        // NAT64 and 6to4 lead to the embedded address.
        (0x64, 0xff9b) if [c, d, e, f] == [0; 4] => embedded(g, h),
        (0x64, 0xff9b) => true,
        (0x2002, _) => embedded(b, c),
        // `::`, `::1`, and the former IPv4-compatible addresses.
        (0, 0) => [c, d, e, f] == [0; 4],
        _ => false,
    };
    local || translated
}

/// Returns whether a host, as written, is this machine or a private address. Other names have to be resolved.
pub(crate) fn is_private_host(host: &Host<&str>) -> bool {
    match host {
        Host::Ipv4(ip) => is_private((*ip).into()),
        Host::Ipv6(ip) => is_private((*ip).into()),
        Host::Domain(name) => {
            let name = name.trim_end_matches('.').to_ascii_lowercase();
            name == "localhost" || name.ends_with(".localhost")
        }
    }
}

/// Resolves `host`, and checks that all its addresses are public.
///
/// # Errors
/// [`io::ErrorKind::PermissionDenied`] if one is not public; otherwise the name cannot be resolved.
pub(crate) async fn public_addresses(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let found: Vec<SocketAddr> = tokio::net::lookup_host((host, port)).await?.collect();
    if found.is_empty() {
        return Err(io::ErrorKind::NotFound.into());
    }
    // One private address is enough to reject the name.
    if found.iter().any(|address| is_private(address.ip())) {
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, REFUSED));
    }
    Ok(found)
}

/// Returns whether a redirect stays on the same scheme, host and port, or only upgrades to HTTPS. Credentials may
/// follow such a redirect.
pub(crate) fn is_same_host(from: &Url, to: &Url) -> bool {
    let port = |url: &Url| url.port_or_known_default();
    let upgraded = from.scheme() == "http" && to.scheme() == "https" && to.port().is_none();
    from.host() == to.host() && ((from.scheme() == to.scheme() && port(from) == port(to)) || upgraded)
}

/// Returns the reason why a redirect must not be followed, if any. `origin` is the configured URL, and `private` allows
/// private networks.
pub(crate) fn redirect_refusal(from: &Url, to: &Url, origin: &Url, private: bool) -> Option<&'static str> {
    let is_origins = |url: &Url| url == origin || is_same_host(origin, url);
    if from.scheme() == "https" && to.scheme() != "https" {
        return Some("it leads from HTTPS to an insecure scheme");
    }
    if private || is_origins(to) {
        return None;
    }
    // The source's name may resolve to any address, so its other ports would be reachable, too.
    if to.host() == origin.host() {
        return Some("it leads to another port of its host, which needs --private-origins");
    }
    // Names are checked when they are resolved.
    to.host()
        .is_none_or(|host| is_private_host(&host))
        .then_some("it leads to a private network, which needs --private-origins")
}

/// Resolves names to public addresses only.
pub(super) struct GuardedResolver;

impl Resolve for GuardedResolver {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move {
            let found = public_addresses(name.as_str(), 0).await?;
            Ok::<Addrs, Box<dyn Error + Send + Sync>>(Box::new(found.into_iter()))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_outside_the_public_internet_are_private() {
        for private in [
            "127.0.0.1",
            "127.9.9.9",
            "0.0.0.0",
            "10.1.2.3",
            "172.16.0.1",
            "172.31.255.255",
            "192.168.1.1",
            "100.64.0.1",
            "100.127.255.255",
            "169.254.169.254",
            "192.0.0.1",
            "198.18.0.1",
            "224.0.0.1",
            "255.255.255.255",
            "::",
            "::1",
            "::ffff:127.0.0.1",
            "::ffff:10.0.0.1",
            "::127.0.0.1",
            "fc00::1",
            "fdff::1",
            "fe80::1",
            "fec0::1",
            "ff02::1",
            "64:ff9b::a00:1",
            "64:ff9b:1::1",
            "2002:7f00:1::1",
        ] {
            assert!(is_private(private.parse().unwrap()), "{private}");
        }
        for public in [
            "1.1.1.1",
            "172.15.0.1",
            "172.32.0.1",
            "100.63.0.1",
            "100.128.0.1",
            "192.169.0.1",
            "2606:4700::1111",
            "::ffff:1.1.1.1",
            "64:ff9b::101:101",
            "2002:101:101::1",
        ] {
            assert!(!is_private(public.parse().unwrap()), "{public}");
        }
    }

    #[tokio::test]
    async fn a_name_is_checked_by_the_addresses_that_it_resolves_to() {
        let refused = public_addresses("localhost", 80).await.unwrap_err();
        assert_eq!((refused.kind(), refused.to_string().as_str()), (io::ErrorKind::PermissionDenied, REFUSED));
        assert!(GuardedResolver.resolve("localhost".parse().unwrap()).await.is_err());
    }

    #[test]
    fn a_redirect_stays_with_its_host_and_never_goes_from_https_to_http() {
        let same = |from: &str, to: &str| is_same_host(&Url::parse(from).unwrap(), &Url::parse(to).unwrap());
        for to in ["https://h.example/b", "https://h.example:443/b", "https://H.example/a?b"] {
            assert!(same("https://h.example/a", to), "{to}");
        }
        assert!(
            same("http://h.example/a", "https://h.example/a") && same("http://h.example:81/", "http://h.example:81/b")
        );
        for to in ["http://h.example/a", "https://h.example:444/a", "https://other.example/a", "https://a.h.example/"] {
            assert!(!same("https://h.example/a", to), "{to}");
        }
        assert!(!same("http://127.0.0.1:81/", "http://127.0.0.1:82/"));
    }

    #[test]
    fn a_redirect_goes_to_the_origin_or_to_a_public_host_and_never_back_from_https() {
        let refused = |origin: &str, to: &str, private| {
            let origin = Url::parse(origin).unwrap();
            let to = Url::parse(to).unwrap();
            redirect_refusal(&origin, &to, &origin, private).is_some()
        };
        for (origin, to) in [
            ("https://h.example/a", "http://h.example/a"),
            ("https://h.example/a", "http://cdn.example/a"),
            ("http://h.example/a", "http://127.0.0.1/a"),
            ("http://h.example/a", "http://169.254.169.254/latest"),
            ("http://h.example/a", "http://[::1]/a"),
            ("http://h.example/a", "http://localhost/a"),
            ("http://127.0.0.1:81/a", "http://127.0.0.1:82/a"),
            ("http://10.0.0.1/a", "http://10.0.0.2/a"),
        ] {
            assert!(refused(origin, to, false), "{origin} {to}");
        }
        for (origin, to) in [
            ("http://10.0.0.1:81/a", "http://10.0.0.1:81/b"),
            ("http://h.example/a", "https://h.example/a"),
            ("https://h.example/a", "https://cdn.example/a"),
        ] {
            assert!(!refused(origin, to, false), "{origin} {to}");
        }
        assert!(!refused("http://10.0.0.1/a", "http://10.0.0.2/a", true));
        assert!(refused("https://10.0.0.1/a", "http://10.0.0.1/a", true));
    }
}
