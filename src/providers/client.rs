//! The HTTP client for origins.

use std::{sync::LazyLock, time::Duration};

use http::HeaderValue;

use super::origin_ca::OriginCa;

/// The timeout for connecting to an origin.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for each read. A whole download has none.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// Many servers reject requests without a `User-Agent`.
pub(super) const USER_AGENT: HeaderValue =
    HeaderValue::from_static(concat!("datad-gossip/", env!("CARGO_PKG_VERSION")));

/// Returns a client builder with the timeouts, the user agent and the trusted CAs.
pub(super) fn builder(ca: &OriginCa) -> reqwest::ClientBuilder {
    install_crypto_provider();
    let builder =
        reqwest::Client::builder().connect_timeout(CONNECT_TIMEOUT).read_timeout(READ_TIMEOUT).user_agent(USER_AGENT);
    let private = ca.certificates().iter().filter_map(|der| reqwest::Certificate::from_der(der).ok());
    if lacks_system_cas() { builder.tls_certs_only(private) } else { builder.tls_certs_merge(private) }
}

/// Installs ring as the process's rustls provider, unless it has one. Building a client requires it.
pub(super) fn install_crypto_provider() {
    if rustls::crypto::CryptoProvider::get_default().is_none() {
        let _ = rustls::crypto::ring::default_provider().install_default();
    }
}

/// Returns whether the system has no CA certificates, as in many containers. A client that relies on them then fails to build,
/// even for plain HTTP.
pub(super) fn lacks_system_cas() -> bool {
    static LACKS: LazyLock<bool> = LazyLock::new(|| {
        install_crypto_provider();
        let lacks = reqwest::Client::builder().build().is_err();
        if lacks {
            tracing::warn!(
                "no system CA certificates found; for HTTPS origins, install ca-certificates or set --origin-ca"
            );
        }
        lacks
    });
    *LACKS
}
