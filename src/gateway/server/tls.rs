//! HTTPS, with certificates that are reloaded when their files change.
//!
//! ```text
//!   TCP --first byte--> a handshake: TLS --> requests          anything else: redirect to HTTPS and close
//! ```

use std::{
    collections::VecDeque,
    convert::Infallible,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures::stream::{self, BoxStream, StreamExt};
use http::{Request, Response, StatusCode, header};
use http_body_util::Empty;
use hyper::{
    body::{Bytes, Incoming},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use rustls::{
    ContentType, RootCertStore, ServerConfig,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, Der, PrivateKeyDer, TrustAnchor, UnixTime, pem::PemObject},
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
    sign::{CertifiedKey, SingleCertAndKey},
};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::mpsc,
    task::{AbortHandle, JoinSet},
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tracing::{debug, warn};

use super::{
    listen::{ACCEPT_BACKOFF, Listen, Revoked},
    turns::Turns,
};
use crate::{
    client::Client,
    core::health::{CertificateKind, Expiries},
    gateway::{
        auth::{access::Peer, certificate::subject_of},
        reloadable::{POLL_INTERVAL, Reloadable, file_error},
    },
    syntax::{read_pem, x509::expiry_times},
    util::header::header_value,
};

/// Concurrent handshakes. A further one evicts the oldest, so that silent clients cannot lock others out.
const HANDSHAKES_MAX: usize = 1_024;
/// The timeout for a handshake, or for the headers of a plain HTTP request.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// A gateway's TLS certificate, from PEM files. Clones share their state.
#[derive(Debug, Clone)]
pub struct Certificate(Arc<Reloadable<TlsConfig>>);

struct TlsConfig {
    server: Arc<ServerConfig>,
    /// The chain and the key inside `server`, which stay if their files become invalid.
    identity: Arc<CertifiedKey>,
    /// The verifier inside `server`, to check open connections again after a reload.
    clients: Arc<dyn ClientCertVerifier>,
    expiries: Vec<Expiries>,
}

/// The policy for client certificates (mutual TLS).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClientCertificate {
    /// No certificate is requested.
    NotAsked,
    /// A certificate is optional, and must be signed by a CA in this file. Its common name is the subject for
    /// [`Rights`](crate::gateway::Rights).
    Accepted(PathBuf),
    /// A certificate from a CA in this file is required.
    Demanded(PathBuf),
}

impl ClientCertificate {
    fn authorities(&self) -> Option<&PathBuf> {
        match self {
            Self::NotAsked => None,
            Self::Accepted(file) | Self::Demanded(file) => Some(file),
        }
    }
}

impl Certificate {
    /// Reads the certificate chain and its private key.
    ///
    /// # Errors
    /// A file is unreadable or invalid, or the key does not match the certificate.
    pub fn read(chain: &Path, key: &Path, clients: ClientCertificate) -> io::Result<Self> {
        let chain = chain.to_owned();
        let key = key.to_owned();
        let files =
            [Some(&chain), Some(&key), clients.authorities()].into_iter().flatten().cloned().collect::<Vec<_>>();
        let read = Reloadable::new(files, move |previous, errors| config(&chain, &key, &clients, previous, errors));
        read.map(|read| Self(Arc::new(read)))
    }

    /// Reloads the files when they change. Never returns. Open connections continue, unless their client's CA was
    /// removed. After an invalid chain or key, the previous ones stay. A CA that cannot be read is no longer trusted.
    pub async fn follow(&self) {
        self.0.follow().await;
    }

    /// Keeps the node informed of unusable files, and of when the certificates in use expire.
    pub(crate) async fn report_to(&self, node: &Client) -> Infallible {
        node.shared().lifecycle.access_files.monitor(&self.0.problems);
        loop {
            node.shared().lifecycle.certificates.replace_all(self.0.current.load().expiries.clone());
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Reads the files. The gateway's own certificate and its clients' CAs are loaded independently, so that an invalid
/// certificate cannot keep a removed CA trusted.
fn config(
    chain: &Path,
    key: &Path,
    clients: &ClientCertificate,
    previous: Option<&TlsConfig>,
    errors: &mut Vec<io::Error>,
) -> io::Result<TlsConfig> {
    let crypto = Arc::new(crate::util::crypto::provider());
    let identity = match (read_identity(chain, key, &crypto), previous) {
        (Ok(identity), _) => Arc::new(identity),
        (Err(error), Some(previous)) => {
            errors.push(error);
            previous.identity.clone()
        }
        (Err(error), None) => return Err(error),
    };
    let mut expiries = vec![Expiries { kind: CertificateKind::Https, times: expiry_times(&identity.cert) }];
    let verifier = match clients.authorities() {
        None => WebPkiClientVerifier::no_client_auth(),
        Some(file) => {
            let authorities = read_authorities(file, errors);
            expiries.push(Expiries { kind: CertificateKind::ClientCa, times: expiry_times(&authorities) });
            client_verifier(authorities, clients, crypto.clone())?
        }
    };
    let config = ServerConfig::builder_with_provider(crypto).with_safe_default_protocol_versions();
    let config = config.map_err(io::Error::other)?.with_client_cert_verifier(verifier.clone());
    let mut config = config.with_cert_resolver(Arc::new(SingleCertAndKey::from(identity.clone())));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(TlsConfig { server: Arc::new(config), identity, clients: verifier, expiries })
}

fn read_identity(chain_file: &Path, key_file: &Path, crypto: &CryptoProvider) -> io::Result<CertifiedKey> {
    let pem = read_pem(chain_file).map_err(|error| file_error(chain_file, error))?;
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
    let chain = chain.map_err(|error| file_error(chain_file, error))?;
    if chain.is_empty() {
        return Err(file_error(chain_file, "no certificate found"));
    }
    let pem = read_pem(key_file).map_err(|error| file_error(key_file, error))?;
    let key = PrivateKeyDer::from_pem_slice(&pem).map_err(|error| file_error(key_file, error))?;
    CertifiedKey::from_der(chain, key, crypto).map_err(|error| file_error(chain_file, error))
}

/// Returns the usable CA certificates of a file. Adds an error if it has none, or has a damaged one.
fn read_authorities(file: &Path, errors: &mut Vec<io::Error>) -> Vec<CertificateDer<'static>> {
    const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
    let pem = match read_pem(file) {
        Ok(pem) => format!("\n{}", String::from_utf8_lossy(&pem)),
        Err(error) => {
            errors.push(file_error(file, error));
            return Vec::new();
        }
    };
    let mut authorities = Vec::new();
    let mut damage = None;
    // Parse each PEM section separately, because the parser stops at the first error.
    for section in pem.split(&format!("\n{BEGIN}")).skip(1) {
        match CertificateDer::from_pem_slice(format!("{BEGIN}{section}").as_bytes()) {
            Ok(certificate) if RootCertStore::empty().add(certificate.clone()).is_ok() => authorities.push(certificate),
            Ok(_) => {}
            Err(error) => damage = Some(file_error(file, error)),
        }
    }
    errors.extend(damage.or_else(|| authorities.is_empty().then(|| file_error(file, "no certificate found"))));
    authorities
}

fn client_verifier(
    authorities: Vec<CertificateDer<'static>>,
    clients: &ClientCertificate,
    crypto: Arc<CryptoProvider>,
) -> io::Result<Arc<dyn ClientCertVerifier>> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(authorities);
    let subjects = roots.subjects();
    if roots.is_empty() {
        // rustls requires at least one CA. This placeholder has no key, so it verifies no signature.
        let nothing = Der::from_slice(&[]);
        roots.roots.push(TrustAnchor {
            subject: nothing.clone(),
            subject_public_key_info: nothing,
            name_constraints: None,
        });
    }
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), crypto);
    let mut verifier = verifier.clear_root_hint_subjects().add_root_hint_subjects(subjects);
    if matches!(clients, ClientCertificate::Accepted(_)) {
        verifier = verifier.allow_unauthenticated();
    }
    verifier.build().map_err(io::Error::other)
}

/// A listener whose connections have finished their handshakes.
pub(crate) struct TlsListener {
    address: String,
    certificate: Certificate,
    opened: mpsc::Receiver<(TlsStream<TcpStream>, Peer)>,
    closing: CancellationToken,
    _accepting: AbortOnDropHandle<()>,
}

impl TlsListener {
    pub(crate) fn new(listener: TcpListener, certificate: Certificate) -> io::Result<Self> {
        Self::with_handshake_limit(listener, certificate, HANDSHAKES_MAX)
    }

    fn with_handshake_limit(
        listener: TcpListener,
        certificate: Certificate,
        handshakes_max: usize,
    ) -> io::Result<Self> {
        let address = listener.address()?;
        let (sender, opened) = mpsc::channel(1);
        let closing = CancellationToken::new();
        let turns = Turns::new();
        let accept = accept(listener, certificate.clone(), handshakes_max, sender, closing.clone(), turns.clone());
        // If it ran ahead of the handshakes, it would evict those that only wait for their turn.
        let _accepting = AbortOnDropHandle::new(tokio::spawn(turns.share(accept)));
        Ok(Self { address, certificate, opened, closing, _accepting })
    }
}

impl Listen for TlsListener {
    type Stream = TlsStream<TcpStream>;

    fn address(&self) -> io::Result<String> {
        Ok(self.address.clone())
    }

    fn revoked(&self, stream: &Self::Stream) -> Revoked {
        let (leaf, intermediates) = stream.get_ref().1.peer_certificates()?.split_first()?;
        let leaf = leaf.clone();
        let intermediates = intermediates.to_vec();
        let certificate = self.certificate.clone();
        // Expiry is judged at the handshake only, so that short-lived certificates do not cut downloads.
        let handshake = UnixTime::now();
        Some(Box::pin(async move {
            let mut checked = None;
            loop {
                tokio::time::sleep(POLL_INTERVAL).await;
                let config = certificate.0.current.load_full();
                let is_new = checked.replace(config.clone()).is_none_or(|checked| !Arc::ptr_eq(&checked, &config));
                if is_new && config.clients.verify_client_cert(&leaf, &intermediates, handshake).is_err() {
                    return;
                }
            }
        }))
    }

    async fn next(&mut self) -> io::Result<(Self::Stream, Peer)> {
        match self.opened.recv().await {
            Some(opened) => Ok(opened),
            None => std::future::pending().await,
        }
    }

    fn close(self) -> BoxStream<'static, (Self::Stream, Peer, Revoked)> {
        self.closing.cancel();
        Box::pin(stream::unfold(self, |mut listener| async {
            let (stream, peer) = listener.opened.recv().await?;
            let revoked = listener.revoked(&stream);
            Some(((stream, peer, revoked), listener))
        }))
    }
}

async fn accept(
    mut listener: TcpListener,
    certificate: Certificate,
    handshakes_max: usize,
    opened: mpsc::Sender<(TlsStream<TcpStream>, Peer)>,
    closing: CancellationToken,
    turns: Turns,
) {
    let begin = |stream, peer| turns.share(handshake(stream, peer, certificate.clone(), opened.clone()));
    let mut handshakes = JoinSet::new();
    let mut by_age = VecDeque::<AbortHandle>::new();
    loop {
        while handshakes.try_join_next().is_some() {}
        by_age.retain(|handshake| !handshake.is_finished());
        let accepted = tokio::select! {
            accepted = listener.next() => accepted,
            () = closing.cancelled() => break,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        if by_age.len() >= handshakes_max
            && let Some(oldest) = by_age.pop_front()
        {
            oldest.abort();
        }
        by_age.push_back(handshakes.spawn(begin(stream, peer)));
    }
    let mut backlog = listener.close();
    while let Some((stream, peer, _)) = backlog.next().await {
        handshakes.spawn(begin(stream, peer));
    }
    while handshakes.join_next().await.is_some() {}
}

/// Sends the connection to `opened` if its handshake succeeds in time.
async fn handshake(
    stream: TcpStream,
    peer: Peer,
    certificate: Certificate,
    opened: mpsc::Sender<(TlsStream<TcpStream>, Peer)>,
) {
    let config = certificate.0.current.load().server.clone();
    match tokio::time::timeout(HANDSHAKE_TIMEOUT, open(stream, config)).await {
        Ok(Ok(Some(stream))) => {
            let peer = certified(peer, &stream);
            drop(opened.send((stream, peer)).await);
        }
        Ok(Ok(None)) => {}
        Ok(Err(error)) => debug!(%peer, %error, "TLS handshake failed"),
        Err(_) => debug!(%peer, "TLS handshake timed out"),
    }
}

/// Marks `peer` as encrypted, and adds its certificate's common name.
fn certified(mut peer: Peer, stream: &TlsStream<TcpStream>) -> Peer {
    if let Peer::Tcp { is_encrypted, certified, .. } = &mut peer {
        *is_encrypted = true;
        let presented = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        *certified = presented.and_then(subject_of);
    }
    peer
}

/// Performs the handshake. Returns `None` after redirecting a plain HTTP client.
async fn open(stream: TcpStream, config: Arc<ServerConfig>) -> io::Result<Option<TlsStream<TcpStream>>> {
    let mut first = [0];
    if stream.peek(&mut first).await? == 1 && first[0] != u8::from(ContentType::Handshake) {
        let mut server = http1::Builder::new();
        server.timer(TokioTimer::new()).header_read_timeout(HANDSHAKE_TIMEOUT).keep_alive(false);
        server.serve_connection(TokioIo::new(stream), service_fn(redirect)).await.map_err(io::Error::other)?;
        return Ok(None);
    }
    TlsAcceptor::from(config).accept(stream).await.map(Some)
}

/// Redirects to the same URL with HTTPS.
async fn redirect(request: Request<Incoming>) -> Result<Response<Empty<Bytes>>, Infallible> {
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
    let moved = host.and_then(|host| {
        let to = Response::builder().status(StatusCode::PERMANENT_REDIRECT);
        let location = header_value(&format!("https://{host}{path}")).ok()?;
        to.header(header::LOCATION, location).body(Empty::new()).ok()
    });
    Ok(moved.unwrap_or_else(|| {
        let mut refusal = Response::new(Empty::new());
        *refusal.status_mut() = StatusCode::BAD_REQUEST;
        refusal
    }))
}

#[cfg(test)]
mod tests {
    use rustls::{ClientConfig, pki_types::ServerName};
    use tokio_rustls::TlsConnector;

    use super::*;

    /// Returns a certificate with its files in `folder`, and a client that trusts it.
    fn self_signed(folder: &Path) -> (Certificate, TlsConnector) {
        let chain = folder.join("cert.pem");
        let key = folder.join("key.pem");
        let own = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap();
        std::fs::write(&chain, own.cert.pem()).unwrap();
        std::fs::write(&key, own.signing_key.serialize_pem()).unwrap();
        let mut known = RootCertStore::empty();
        known.add(own.cert.der().clone()).unwrap();
        let config = ClientConfig::builder_with_provider(Arc::new(crate::util::crypto::provider()));
        let config = config.with_safe_default_protocol_versions().unwrap();
        let connector = TlsConnector::from(Arc::new(config.with_root_certificates(known).with_no_client_auth()));
        (Certificate::read(&chain, &key, ClientCertificate::NotAsked).unwrap(), connector)
    }

    #[test]
    fn a_removed_ca_is_not_trusted_whatever_else_is_wrong() {
        let folder = tempfile::tempdir().unwrap();
        self_signed(folder.path());
        let [chain, key, authorities] = ["cert.pem", "key.pem", "ca.pem"].map(|name| folder.path().join(name));
        let [kept, removed] =
            ["a", "b"].map(|name| rcgen::generate_simple_self_signed([name.to_owned()]).unwrap().cert);
        std::fs::write(&authorities, kept.pem() + &removed.pem()).unwrap();
        let files = Certificate::read(&chain, &key, ClientCertificate::Demanded(authorities.clone())).unwrap().0;
        let trusted = || {
            let clients = files.current.load().clients.clone();
            assert!(clients.client_auth_mandatory());
            [&kept, &removed].map(|client| clients.verify_client_cert(client.der(), &[], UnixTime::now()).is_ok())
        };
        assert_eq!(trusted(), [true, true]);

        std::fs::write(&key, "no key").unwrap();
        std::fs::write(&authorities, format!("-----BEGIN CERTIFICATE-----\n!\n{}", kept.pem())).unwrap();
        files.reload().unwrap_err();
        assert_eq!((trusted(), files.problems.load().len()), ([true, false], 2));
        std::fs::remove_file(&authorities).unwrap();
        files.reload().unwrap_err();
        assert_eq!(trusted(), [false, false]);
    }

    #[tokio::test]
    async fn closing_completes_the_handshakes_of_the_backlog() {
        let folder = tempfile::tempdir().unwrap();
        let (certificate, connector) = self_signed(folder.path());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        // It blocks, so the reactor does not see the connection before the listener closes.
        let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        client.set_nonblocking(true).unwrap();
        let client = TcpStream::from_std(client).unwrap();
        let mut begun = TlsListener::new(listener, certificate).unwrap().close();
        let shaken = connector.connect(ServerName::try_from("localhost").unwrap(), client);
        let (client, served) = tokio::join!(shaken, begun.next());
        assert!(client.is_ok() && served.is_some());
    }

    #[tokio::test]
    async fn silent_clients_keep_no_others_out() {
        let folder = tempfile::tempdir().unwrap();
        let (certificate, connector) = self_signed(folder.path());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut encrypted = TlsListener::with_handshake_limit(listener, certificate, 2).unwrap();
        let mut silent = Vec::new();
        for _ in 0..5 {
            silent.push(TcpStream::connect(address).await.unwrap());
        }
        let client = TcpStream::connect(address).await.unwrap();
        let both = async {
            let shaken = connector.connect(ServerName::try_from("localhost").unwrap(), client);
            tokio::join!(shaken, encrypted.next())
        };
        // Without eviction, the silent clients would time out only after twice this time.
        let (client, served) = tokio::time::timeout(HANDSHAKE_TIMEOUT / 2, both).await.unwrap();
        assert!(client.is_ok() && served.is_ok());
    }
}
