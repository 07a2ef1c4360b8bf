//! The certificate authorities that the node trusts for origins: the system's, and private ones.

use std::{
    env::var_os,
    path::Path,
    sync::{Arc, LazyLock},
};

use rustls::{
    ClientConfig, RootCertStore,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, pem::PemObject},
};

use super::verifier::Verifier;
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

/// The certificates that the variables of git and curl name. They only add trust.
static VARIABLE_CAS: LazyLock<Vec<CertificateDer<'static>>> = LazyLock::new(|| {
    let load =
        |file: Option<&Path>, folder: Option<&Path>| rustls_native_certs::load_certs_from_paths(file, folder).certs;
    let files = ["GIT_SSL_CAINFO", "CURL_CA_BUNDLE"].into_iter().filter_map(var_os);
    let mut found = Vec::from_iter(files.flat_map(|file| load(Some(file.as_ref()), None)));
    found.extend(load(None, var_os("GIT_SSL_CAPATH").as_ref().map(Path::new)));
    found.retain(|one| !SYSTEM_CAS.contains(one) && RootCertStore::empty().add(one.clone()).is_ok());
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

    pub(crate) fn client_config(&self) -> ClientConfig {
        install_crypto_provider();
        let provider = CryptoProvider::get_default().expect("a provider is installed");
        let builder = ClientConfig::builder_with_provider(Arc::clone(provider))
            .with_safe_default_protocol_versions()
            .expect("the provider supports a default version");
        let system = SYSTEM_CAS.iter().map(|certificate| CertificateDer::from_slice(certificate));
        let trusted = self.certificates().cloned().chain(system).collect();
        let verifier = Verifier::new(trusted, provider.signature_verification_algorithms);
        builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier)).with_no_client_auth()
    }

    /// Returns the certificates that are trusted beside the system's. Blocks.
    pub(crate) fn certificates(&self) -> impl Iterator<Item = &CertificateDer<'static>> {
        self.0.iter().chain(&*VARIABLE_CAS)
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
        Some(self.certificates().chain(&*SYSTEM_CAS).map(to_pem).collect())
    }
}
