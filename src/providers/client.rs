//! The HTTP client for origins.

use std::{sync::LazyLock, time::Duration};

/// How long connecting to an origin may take.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an origin may send nothing.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// An HTTP client cannot even be built without a crypto provider. If the process has chosen one, it
/// stays.
pub(super) fn choose_crypto() {
    if rustls::crypto::CryptoProvider::get_default().is_none() {
        let _ = rustls::crypto::ring::default_provider().install_default();
    }
}

/// Whether the system has no certificate authorities, as in many containers. A client that is to trust them cannot be built
/// then, not even for plain HTTP.
pub(super) fn lacks_authorities() -> bool {
    static LACKS: LazyLock<bool> = LazyLock::new(|| {
        choose_crypto();
        let lacks = reqwest::Client::builder().build().is_err();
        if lacks {
            tracing::warn!(
                "origins with HTTPS need certificate authorities: install ca-certificates, or set SSL_CERT_FILE"
            );
        }
        lacks
    });
    *LACKS
}

/// A client with these limits, for its user to set up further.
pub(super) fn client() -> reqwest::ClientBuilder {
    choose_crypto();
    let client = reqwest::Client::builder().connect_timeout(CONNECT_TIMEOUT).read_timeout(READ_TIMEOUT);
    if lacks_authorities() { client.tls_certs_only([]) } else { client }
}
