//! Downloads a JWT issuer's keys. Anyone who controls the response can sign tokens, so it must come over TLS or from this
//! machine. TLS trusts the system's CAs, or those in `SSL_CERT_FILE`.

use std::{fmt, io};

use anyhow::ensure;
use async_trait::async_trait;
use datad_gossip::gateway::JwksSource;
use reqwest::{Client, StatusCode, header, redirect::Policy};
use url::{Host, Url};

/// Real key sets have a few kilobytes.
const DOCUMENT_BYTES_MAX: usize = 1 << 20;
const REDIRECTS_MAX: usize = 5;

pub(super) struct JwksUrl {
    url: Url,
    client: Client,
}

impl JwksUrl {
    /// Validates the URL. Sends no request.
    pub(super) fn new(text: &str) -> Result<Self, String> {
        let url = parse(text).map_err(|reason| format!("invalid URL in --jwt-keys: {reason}"))?;
        let origin = url.origin();
        let same_origin = Policy::custom(move |attempt| {
            if attempt.url().origin() == origin {
                Policy::limited(REDIRECTS_MAX).redirect(attempt)
            } else {
                attempt.error("it redirects to another server; set --jwt-keys to the final URL")
            }
        });
        let mut client = Client::builder().user_agent("datad-gossip").redirect(same_origin);
        if is_loopback(&url) {
            client = client.no_proxy();
        }
        if url.scheme() == "http" {
            // Works on systems without CA certificates.
            client = client.tls_certs_only([]);
        }
        let client = client.build().map_err(|error| {
            format!(
                "cannot use --jwt-keys: {:#}; install ca-certificates, or set SSL_CERT_FILE",
                anyhow::Error::new(error)
            )
        })?;
        Ok(Self { url, client })
    }

    async fn download(&self) -> anyhow::Result<String> {
        let request = self.client.get(self.url.clone()).header(header::CACHE_CONTROL, "no-cache");
        let mut response = request.send().await.map_err(reqwest::Error::without_url)?;
        ensure!(response.status() == StatusCode::OK, "the server responded with {}", response.status());
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(reqwest::Error::without_url)? {
            ensure!(body.len() + chunk.len() <= DOCUMENT_BYTES_MAX, "the document exceeds {DOCUMENT_BYTES_MAX} bytes");
            body.extend_from_slice(&chunk);
        }
        Ok(String::from_utf8(body)?)
    }
}

#[async_trait]
impl JwksSource for JwksUrl {
    async fn fetch(&self) -> io::Result<String> {
        self.download().await.map_err(|error| io::Error::other(format!("{error:#}")))
    }
}

/// Omits the query, which may contain an API key.
impl fmt::Debug for JwksUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url[..url::Position::AfterPath])
    }
}

fn parse(text: &str) -> anyhow::Result<Url> {
    let url = Url::parse(text)?;
    ensure!(url.username().is_empty() && url.password().is_none(), "it must not contain a user or password");
    let is_secure = url.scheme() == "https" || (url.scheme() == "http" && is_loopback(&url));
    ensure!(is_secure, "it must use https, or http with a loopback address");
    Ok(url)
}

fn is_loopback(url: &Url) -> bool {
    url.host().is_some_and(|host| match host {
        Host::Domain(name) => name == "localhost",
        Host::Ipv4(address) => address.is_loopback(),
        Host::Ipv6(address) => address.is_loopback(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_https_and_loopback_urls_are_accepted() {
        for good in ["https://id.example/keys", "http://127.0.0.1:1/k", "http://[::1]/k", "http://LOCALHOST/k"] {
            assert!(parse(good).is_ok(), "{good}");
        }
        for bad in ["http://id.example/k", "http://localhost.example/k", "file:///k", "https://a:b@id.example/k", "://"]
        {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
