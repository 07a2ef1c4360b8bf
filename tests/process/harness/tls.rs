//! One port for HTTPS and HTTP in front of an origin, so that a redirect from one to the other stays with its host and
//! port. A client can also use it as its proxy: then each host is this origin.

use std::{
    net::SocketAddr,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use rcgen::{BasicConstraints, Certificate, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};
use tokio_rustls::{TlsAcceptor, rustls};
use tokio_util::task::AbortOnDropHandle;

use super::Upstream;

/// The first byte of a TLS connection: a record that carries a handshake.
const HANDSHAKE: u8 = 0x16;
/// The first byte of `CONNECT HOST:PORT`, with which a client asks a proxy for a connection.
const CONNECT: u8 = b'C';

/// The hosts that its certificate is for.
const HOSTS: [&str; 2] = ["127.0.0.1", "github.com"];

/// The port; it is gone once this is dropped.
pub(crate) struct Tls {
    address: SocketAddr,
    authority: tempfile::TempDir,
    unencrypted: Arc<AtomicUsize>,
    _accepting: AbortOnDropHandle<()>,
}

impl Tls {
    /// Passes on to `upstream` what arrives, over TLS or not.
    pub(crate) async fn before(upstream: &Upstream) -> Self {
        Self::before_address(upstream.address()).await
    }

    /// Does the same for any server.
    pub(crate) async fn before_address(to: SocketAddr) -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let ca = params.self_signed(&key).unwrap();
        let own_key = KeyPair::generate().unwrap();
        let own = CertificateParams::new(HOSTS.map(str::to_owned)).unwrap();
        let own = own.signed_by(&own_key, &Issuer::from_params(&params, &key)).unwrap();
        Self::with_certificate(to, &own, &own_key, &ca).await
    }

    /// Uses a certificate like that of `openssl req -x509`, which is its own authority.
    pub(crate) async fn self_signed(to: SocketAddr, has_alternative_names: bool) -> Self {
        let names = HOSTS.into_iter().filter(|_| has_alternative_names).map(str::to_owned);
        let mut params = CertificateParams::new(Vec::from_iter(names)).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "localhost");
        let key = KeyPair::generate().unwrap();
        let own = params.self_signed(&key).unwrap();
        Self::with_certificate(to, &own, &key, &own).await
    }

    pub(crate) async fn with_certificate(
        to: SocketAddr,
        own: &Certificate,
        own_key: &KeyPair,
        ca: &Certificate,
    ) -> Self {
        let authority = tempfile::tempdir().unwrap();
        std::fs::write(authority.path().join("ca.pem"), ca.pem()).unwrap();
        #[allow(deprecated, reason = "ring has no post-quantum key exchange; see docs/security.md")]
        let crypto = Arc::new(rustls::crypto::ring::default_provider());
        let config = rustls::ServerConfig::builder_with_provider(crypto).with_safe_default_protocol_versions().unwrap();
        let private = rustls::pki_types::PrivateKeyDer::try_from(own_key.serialize_der()).unwrap();
        let config = config.with_no_client_auth().with_single_cert(vec![own.der().clone()], private).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let unencrypted = Arc::new(AtomicUsize::new(0));
        let (acceptor, count) = (TlsAcceptor::from(Arc::new(config)), unencrypted.clone());
        let accepting = AbortOnDropHandle::new(tokio::spawn(async move {
            let mut connections = tokio::task::JoinSet::new();
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                while connections.try_join_next().is_some() {}
                connections.spawn(pass_on(stream, acceptor.clone(), to, count.clone()));
            }
        }));
        Self { address, authority, unencrypted, _accepting: accepting }
    }

    pub(crate) fn https(&self) -> String {
        format!("https://{}", self.address)
    }

    pub(crate) fn http(&self) -> String {
        format!("http://{}", self.address)
    }

    /// The certificate of the authority that a client has to trust.
    pub(crate) fn authority(&self) -> PathBuf {
        self.authority.path().join("ca.pem")
    }

    /// Connections that were made without TLS.
    pub(crate) fn unencrypted(&self) -> usize {
        self.unencrypted.load(Ordering::Relaxed)
    }
}

async fn pass_on(mut stream: TcpStream, acceptor: TlsAcceptor, to: SocketAddr, unencrypted: Arc<AtomicUsize>) {
    let mut first = [0];
    let (Ok(1), Ok(mut upstream)) = (stream.peek(&mut first).await, TcpStream::connect(to).await) else { return };
    if first[0] == CONNECT && grant(&mut stream).await.is_ok() {
        first[0] = HANDSHAKE;
    }
    if first[0] != HANDSHAKE {
        unencrypted.fetch_add(1, Ordering::Relaxed);
        let _ = tokio::io::copy_bidirectional(&mut stream, &mut upstream).await;
    } else if let Ok(mut stream) = acceptor.accept(stream).await {
        let _ = tokio::io::copy_bidirectional(&mut stream, &mut upstream).await;
    }
}

/// Reads a request for a connection, and grants it.
async fn grant(stream: &mut TcpStream) -> std::io::Result<()> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await?);
    }
    stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await
}
