//! TLS for the driver, with rustls and the rules of libpq ("SSL Support" in PostgreSQL's manual).
//!
//! The chain is verified in every mode if there are root certificates, and the host name only with `verify-full`. Files are read for
//! each new connection, so that renewed certificates take effect. Unlike in libpq, only a default file may be missing.

use std::{
    convert::Infallible,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use anyhow::{Context, bail, ensure};
use deadpool_postgres::tokio_postgres::{
    Socket,
    tls::{MakeTlsConnect, TlsConnect},
};
use futures::{FutureExt, TryFutureExt, future::BoxFuture};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{WebPkiSupportedAlgorithms, ring, verify_tls13_signature_with_raw_key},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject},
    server::ParsedCertificate,
    sign::{CertifiedKey, SingleCertAndKey},
};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::{
    certificate::Certificate,
    settings::{TlsMode, TlsRoots, TlsSettings},
};

/// The TLS settings of one connection.
#[derive(Clone)]
pub(super) struct TlsConnector {
    inner: MakeRustlsConnect,
    was_used: Arc<AtomicBool>,
}

pub(super) struct TlsHandshake {
    inner: <MakeRustlsConnect as MakeTlsConnect<Socket>>::TlsConnect,
    was_used: Arc<AtomicBool>,
}

type TlsSocket = <MakeRustlsConnect as MakeTlsConnect<Socket>>::Stream;

#[derive(Debug)]
struct Verifier {
    /// Without these, any certificate is accepted.
    roots: Option<Roots>,
    checks_host: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

#[derive(Debug)]
struct Roots {
    store: RootCertStore,
    /// The certificates of the file. There are none for the system's roots, to which only webpki's stricter rules apply.
    private: Vec<CertificateDer<'static>>,
}

impl TlsConnector {
    pub(super) async fn load(settings: &TlsSettings) -> Result<Self, String> {
        let settings = settings.clone();
        let loading = tokio::task::spawn_blocking(move || Self::read_files(&settings));
        loading.await.map_err(|error| error.to_string())?.map_err(|error| format!("{error:#}"))
    }

    pub(super) fn unverified() -> Self {
        Self::new(None, TlsMode::Require, None)
    }

    /// Returns whether the server has agreed to a handshake.
    pub(super) fn was_used(&self) -> bool {
        self.was_used.load(Ordering::Relaxed)
    }

    fn read_files(settings: &TlsSettings) -> anyhow::Result<Self> {
        let roots = read_roots(settings)?;
        let revoked = default_file("root.crl");
        ensure!(
            roots.is_none() || !revoked.exists(),
            "the store cannot check the revocation list {}; remove it, or use a pool of your own",
            revoked.display()
        );
        Ok(Self::new(roots, settings.mode, read_client_key(settings)?))
    }

    fn new(roots: Option<Roots>, mode: TlsMode, client_key: Option<CertifiedKey>) -> Self {
        let provider = crate::util::crypto::provider();
        let algorithms = provider.signature_verification_algorithms;
        let verifier = Verifier { roots, checks_host: mode == TlsMode::VerifyFull, algorithms };
        let builder = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match client_key {
            Some(key) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key))),
            None => builder.with_no_client_auth(),
        };
        // `sslnegotiation=direct` requires it.
        config.alpn_protocols = vec![b"postgresql".to_vec()];
        Self { inner: MakeRustlsConnect::new(config), was_used: Arc::default() }
    }
}

fn read_roots(settings: &TlsSettings) -> anyhow::Result<Option<Roots>> {
    let mut store = RootCertStore::empty();
    let path = match &settings.roots {
        TlsRoots::System => {
            let found = rustls_native_certs::load_native_certs();
            store.add_parsable_certificates(found.certs);
            ensure!(!store.is_empty(), "sslrootcert=system has found no root certificates: {:?}", found.errors);
            return Ok(Some(Roots { store, private: Vec::new() }));
        }
        TlsRoots::File(path) => path.clone(),
        TlsRoots::DefaultFile => default_file("root.crt"),
    };
    if settings.roots == TlsRoots::DefaultFile && settings.mode < TlsMode::VerifyCa && !path.exists() {
        return Ok(None);
    }
    let private = read_certificates(&path).with_context(|| {
        format!("cannot read the root certificates in {}; set sslrootcert to a PEM file or to `system`", path.display())
    })?;
    store.add_parsable_certificates(private.iter().cloned());
    Ok(Some(Roots { store, private }))
}

fn read_client_key(settings: &TlsSettings) -> anyhow::Result<Option<CertifiedKey>> {
    let path = settings.certificate.clone().unwrap_or_else(|| default_file("postgresql.crt"));
    if settings.certificate.is_none() && !path.exists() {
        return Ok(None);
    }
    let chain = read_certificates(&path).with_context(|| format!("cannot read sslcert {}", path.display()))?;
    let key_path = settings.key.clone().unwrap_or_else(|| default_file("postgresql.key"));
    let unreadable = || format!("cannot read sslkey {}, which must be an unencrypted PEM key", key_path.display());
    let key = PrivateKeyDer::from_pem_file(&key_path).with_context(unreadable)?;
    let key = ring::sign::any_supported_type(&key).with_context(unreadable)?;
    // The same check in rustls rejects certificates of version 1.
    if let (Some(certificate), Some(public_key)) = (Certificate::parse(&chain[0]), key.public_key())
        && certificate.public_key != public_key
    {
        bail!("sslkey {} does not belong to sslcert {}", key_path.display(), path.display());
    }
    Ok(Some(CertifiedKey::new(chain, key)))
}

fn read_certificates(path: &Path) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let certificates = CertificateDer::pem_file_iter(path)?.collect::<Result<Vec<_>, _>>()?;
    ensure!(!certificates.is_empty(), "the file has no certificate");
    Ok(certificates)
}

/// Returns where libpq looks for a file, or an empty path if the user has no home.
fn default_file(name: &str) -> PathBuf {
    let folder = if cfg!(windows) {
        std::env::var_os("APPDATA").map(|data| Path::new(&data).join("postgresql"))
    } else {
        std::env::home_dir().map(|home| home.join(".postgresql"))
    };
    folder.map(|folder| folder.join(name)).unwrap_or_default()
}

impl Roots {
    fn verify_chain(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Result<(), rustls::Error> {
        let certificate = parse(der)?;
        // webpki accepts neither a root as the server's own certificate, nor version 1.
        let is_root = certificate.is_self_issued() && self.private.contains(der);
        if !is_root && (!certificate.is_version_1() || self.private.is_empty()) {
            let parsed = ParsedCertificate::try_from(der)?;
            let result =
                verify_server_cert_signed_by_trust_anchor(&parsed, &self.store, intermediates, now, algorithms.all);
            // For an unknown self-signed certificate, webpki only complains that it is a CA.
            if result.is_err() && certificate.is_self_issued() {
                return Err(CertificateError::UnknownIssuer.into());
            }
            return result;
        }
        if !is_root && !self.has_signed(&certificate, algorithms) {
            return Err(CertificateError::UnknownIssuer.into());
        }
        if !certificate.is_valid_at(now) {
            return Err(CertificateError::Expired.into());
        }
        Ok(())
    }

    fn has_signed(&self, certificate: &Certificate, algorithms: WebPkiSupportedAlgorithms) -> bool {
        let mut roots = self.store.roots.iter();
        roots.any(|root| root.name_constraints.is_none() && certificate.is_signed_by(root, algorithms.all))
    }

    fn verify_host(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
    ) -> Result<(), rustls::Error> {
        // webpki checks only alternative names against name constraints, so a Common Name could evade them.
        let mut authorities = self.private.iter().chain(intermediates).map(|der| Certificate::parse(der));
        if self.private.is_empty() || authorities.any(|ca| ca.is_none_or(|ca| ca.has_name_constraints())) {
            return verify_server_name(&ParsedCertificate::try_from(der)?, host);
        }
        if !parse(der)?.is_for_host(&host.to_str()) {
            return Err(CertificateError::NotValidForName.into());
        }
        Ok(())
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if let Some(roots) = &self.roots {
            roots.verify_chain(der, intermediates, now, self.algorithms)?;
            if self.checks_host {
                roots.verify_host(der, intermediates, host)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let public_key = parse(der)?.public_key;
        let key = webpki::RawPublicKeyEntity::try_from(&public_key).map_err(|_| CertificateError::BadEncoding)?;
        let schemes = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        for algorithm in schemes.flat_map(|(_, algorithms)| *algorithms) {
            if key.verify_signature(*algorithm, message, signed.signature()).is_ok() {
                return Ok(HandshakeSignatureValid::assertion());
            }
        }
        Err(CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature_with_raw_key(message, &parse(der)?.public_key, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn parse(der: &[u8]) -> Result<Certificate, CertificateError> {
    Certificate::parse(der).ok_or(CertificateError::BadEncoding)
}

/// Adds what to do to the most common errors of a handshake.
fn explain(error: io::Error) -> io::Error {
    let Some(rustls::Error::InvalidCertificate(cause)) = error.get_ref().and_then(|inner| inner.downcast_ref()) else {
        return error;
    };
    let advice = match cause {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => "sslrootcert must have the server's CA",
        CertificateError::NotValidForName => "connect with a host name that the certificate has",
        _ => return error,
    };
    io::Error::other(format!("{error}; {advice}"))
}

impl MakeTlsConnect<Socket> for TlsConnector {
    type Stream = TlsSocket;
    type TlsConnect = TlsHandshake;
    type Error = Infallible;

    fn make_tls_connect(&mut self, host: &str) -> Result<TlsHandshake, Infallible> {
        let inner = MakeTlsConnect::<Socket>::make_tls_connect(&mut self.inner, host)?;
        Ok(TlsHandshake { inner, was_used: self.was_used.clone() })
    }
}

impl TlsConnect<Socket> for TlsHandshake {
    type Stream = TlsSocket;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<TlsSocket>>;

    fn connect(self, socket: Socket) -> Self::Future {
        self.was_used.store(true, Ordering::Relaxed);
        self.inner.connect(socket).map_err(explain).boxed()
    }
}
