//! Keeps a node from lending its credentials for origins to anonymous clients, unless the operator has said so.

use std::net::SocketAddr;

use datad_gossip::providers::Files;
use url::Url;

use super::{
    failure::Failure,
    provider::{Origin, Upstream, has_user},
    settings::OwnOptions,
};

/// Who can read from a node. It stays the same until the node restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Exposure {
    /// Only this machine, or those whom the operator has chosen.
    Intended,
    /// Anyone who can reach this address, because no setting says otherwise.
    Unstated(SocketAddr),
}

impl Exposure {
    pub(super) fn of(options: &OwnOptions) -> Self {
        // Without `--auth`, a client CA demands a certificate of every client.
        let is_stated = options.auth.auth.is_some() || options.http_tls_client_ca.is_some();
        match options.http {
            Some(http) if !is_stated && !http.ip().to_canonical().is_loopback() => Self::Unstated(http),
            _ => Self::Intended,
        }
    }

    /// Fails if anyone could read what only the node's credentials can fetch.
    pub(super) fn check(self, origin: &Origin, upstream: &Upstream) -> Result<(), Failure> {
        let Self::Unstated(http) = self else { return Ok(()) };
        let source = if upstream.has_credentials() { Some("--origin-credentials") } else { credentials_in(origin) };
        let Some(source) = source else { return Ok(()) };
        Err(Failure::Usage(format!(
            "this node has credentials for an origin ({source}), so anyone who can reach {http} could read private data; \
             start it with --auth tokens or --auth origin, or with --auth none if that is intended"
        )))
    }
}

/// Names the credentials that the URLs of an origin contain or imply. Those of an `--exec` program are unknown.
fn credentials_in(origin: &Origin) -> Option<&'static str> {
    match origin {
        Origin::Git { template, others, .. } => {
            others.iter().map(|(_, template)| template).chain([template]).find_map(|url| credentials_of_url(url))
        }
        Origin::Files { source, .. } if is_bucket(source) => credentials_of_bucket(),
        Origin::Files { source, .. } => credentials_of_url(source),
        Origin::Both { git, files, .. } => credentials_in(git).or_else(|| credentials_in(files)),
        Origin::Mirrors { mirrors, others } => {
            let of_mirrors = mirrors.iter().find_map(|mirror| credentials_of_mirror(&mirror.url));
            of_mirrors.or_else(|| credentials_in(others.as_deref()?))
        }
        Origin::Exec { .. } => None,
    }
}

/// A mirror takes every HTTP URL for a web server, even that of a bucket.
fn credentials_of_mirror(url: &str) -> Option<&'static str> {
    let is_http = Url::parse(url).is_ok_and(|url| matches!(url.scheme(), "http" | "https"));
    if is_bucket(url) && !is_http { credentials_of_bucket() } else { credentials_of_url(url) }
}

fn credentials_of_url(url: &str) -> Option<&'static str> {
    let (scheme, rest) = url.split_once("://")?;
    let path = rest.split_once('/').map_or("", |(_, path)| path);
    if scheme.eq_ignore_ascii_case("ssh") {
        Some("its keys for ssh")
    } else if has_user(url) {
        Some("the user in a URL")
    } else if path.starts_with("t/") && !scheme.eq_ignore_ascii_case("file") {
        Some("the token in a path /t/TOKEN")
    } else {
        None
    }
}

fn is_bucket(source: &str) -> bool {
    source.contains("://")
        && Url::parse(source).is_ok_and(|url| url.scheme() != "file")
        && !Files::is_web_source(source)
}

/// Counts S3 as a credential unless signing is turned off, because the IAM role of a machine or a pod needs no variable.
fn credentials_of_bucket() -> Option<&'static str> {
    let skips = std::env::var("AWS_SKIP_SIGNATURE").unwrap_or_default().to_ascii_lowercase();
    let is_signed = !["1", "true", "on", "yes", "y"].contains(&skips.as_str());
    is_signed.then_some("S3, unless AWS_SKIP_SIGNATURE=true")
}
