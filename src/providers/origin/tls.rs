//! The certificate authorities that the node trusts for origins: the system's, and private ones.

use std::sync::LazyLock;

use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, pem::PemObject},
};

use crate::syntax::decode_pem;

/// Many containers have none.
pub(crate) static SYSTEM_CAS: LazyLock<Vec<CertificateDer<'static>>> = LazyLock::new(|| {
    let found = rustls_native_certs::load_native_certs().certs;
    if found.is_empty() {
        tracing::warn!(
            "no system CA certificates found; for HTTPS origins, install ca-certificates or set --origin-ca"
        );
    }
    found
});

/// Installs ring as the process's rustls provider, unless it has one. Building a client requires it.
pub(crate) fn install_crypto_provider() {
    let _ = crate::util::crypto::provider().install_default();
}

/// Validated CA certificates. Empty by default.
#[derive(Debug, Clone, Default)]
pub(crate) struct OriginCa(Vec<CertificateDer<'static>>);

impl OriginCa {
    /// Parses one or more PEM certificates.
    pub(crate) fn parse(pem: &[u8]) -> Result<Self, String> {
        let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&decode_pem(pem)).collect();
        let certificates = certificates.map_err(|_| "the CA file is not valid PEM")?;
        if certificates.is_empty() {
            return Err("the CA file contains no PEM certificate".to_owned());
        }
        for (number, certificate) in (1..).zip(&certificates) {
            let added = RootCertStore::empty().add(certificate.clone());
            added.map_err(|_| format!("certificate {number} of the CA file is malformed"))?;
        }
        Ok(Self(certificates))
    }

    pub(super) fn client_config(&self) -> ClientConfig {
        install_crypto_provider();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(self.0.iter().chain(&*SYSTEM_CAS).cloned());
        ClientConfig::builder().with_root_certificates(roots).with_no_client_auth()
    }

    pub(crate) fn certificates(&self) -> &[CertificateDer<'static>] {
        &self.0
    }

    /// Returns these certificates and the system's as PEM, or `None` without a private CA. git needs both in one file, because
    /// its CA setting replaces the default. Blocks.
    #[cfg(feature = "git")]
    pub(crate) fn bundle(&self) -> Option<String> {
        use base64::{Engine, prelude::BASE64_STANDARD};
        /// Encodes to the 64 characters of a PEM line.
        const LINE_BYTES: usize = 48;
        let to_pem = |certificate: &CertificateDer<'_>| {
            let lines: Vec<_> = certificate.chunks(LINE_BYTES).map(|line| BASE64_STANDARD.encode(line)).collect();
            format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
        };
        if self.0.is_empty() {
            return None;
        }
        Some(self.0.iter().chain(&*SYSTEM_CAS).map(to_pem).collect())
    }
}
