//! Floods of machines that talk to a node as other nodes do, with certificates and without.

use std::{
    collections::VecDeque,
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use datad_gossip::Credentials;
use quinn::{ClientConfig, Connection, Endpoint, RecvStream, SendStream, crypto::rustls::QuicClientConfig};
use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};
use tokio::time::sleep;

use super::{
    super::harness::{Authority, Serve},
    Target,
    clients::keep,
};

/// The streams that it has open: almost as many as the node allows.
const STREAMS: usize = 1_000;
/// A member that floods.
const MEMBER: &str = "flooder";

/// What machines show to a node.
pub(super) struct Peers {
    /// Where the node listens.
    to: SocketAddr,
    /// Its name, which its certificate has to have.
    node: String,
    anonymous: ClientConfig,
    member: ClientConfig,
    impostors: Vec<ClientConfig>,
}

impl Peers {
    pub(super) fn of(node: &Serve, authority: &Authority) -> Self {
        let trust = authority.file();
        let expired = authority.sign_with("expired", |params| params.not_after = rcgen::date_time_ymd(2020, 1, 1));
        let stranger = Authority::new();
        // The last one is a member's, who then claims to be another one.
        let impostors = [stranger.sign(MEMBER), expired, authority.sign("other")];
        Self {
            to: SocketAddr::from((Ipv4Addr::LOCALHOST, node.port)),
            node: node.name.clone(),
            anonymous: config(&trust, None),
            member: config(&trust, Some(&authority.sign(MEMBER))),
            impostors: impostors.iter().map(|shown| config(&trust, Some(shown))).collect(),
        }
    }
}

fn config(trust: &std::path::Path, shown: Option<&Credentials>) -> ClientConfig {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(trust).unwrap()).unwrap();
    #[allow(deprecated, reason = "ring has no post-quantum key exchange; see docs/security.md")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = rustls::ClientConfig::builder_with_provider(provider);
    let builder = builder.with_protocol_versions(&[&rustls::version::TLS13]).unwrap().with_root_certificates(roots);
    let mut crypto = match shown {
        Some(Credentials::Pem { certificate, key, .. }) => {
            let chain = vec![CertificateDer::from_pem_file(certificate).unwrap()];
            builder.with_client_auth_cert(chain, PrivateKeyDer::from_pem_file(key).unwrap()).unwrap()
        }
        _ => builder.with_no_client_auth(),
    };
    crypto.alpn_protocols = vec![b"datad/1".to_vec()];
    ClientConfig::new(Arc::new(QuicClientConfig::try_from(crypto).unwrap()))
}

fn endpoint() -> Endpoint {
    Endpoint::client((Ipv4Addr::new(127, 0, 0, 66), 0).into()).unwrap()
}

async fn connect(endpoint: &Endpoint, target: &Target, config: &ClientConfig) -> io::Result<Connection> {
    let peers = &target.peers;
    let connecting = endpoint.connect_with(config.clone(), peers.to, &peers.node).map_err(io::Error::other)?;
    Ok(connecting.await?)
}

/// Opens a stream with a hello: its length, then the variant, the revision, the name, the incarnation and an address. Returns whether the node accepts it.
async fn greet(connection: &Connection) -> io::Result<bool> {
    let (mut send, mut recv) = connection.open_bi().await?;
    let name = [&[MEMBER.len() as u8][..], MEMBER.as_bytes()].concat();
    let hello = [&[0, 6][..], &name, &[1, 0, 127, 0, 0, 66, 1]].concat();
    send.write_all(&(hello.len() as u32).to_le_bytes()).await?;
    send.write_all(&hello).await?;
    let mut reply = [0; 5];
    recv.read_exact(&mut reply).await.map_err(io::Error::other)?;
    Ok(reply[4] == 0)
}

pub(super) async fn anonymous(target: Arc<Target>) {
    let endpoint = endpoint();
    keep(256, async || {
        let connection = connect(&endpoint, &target, &target.peers.anonymous).await?;
        connection.closed().await;
        Ok(())
    })
    .await;
}

pub(super) async fn impostors(target: Arc<Target>) {
    let endpoint = endpoint();
    keep(64, async || {
        for impostor in &target.peers.impostors {
            if let Ok(connection) = connect(&endpoint, &target, impostor).await {
                assert!(!greet(&connection).await.unwrap_or_default(), "an impostor is accepted");
            }
        }
        Ok(())
    })
    .await;
}

/// A connection that the node accepts as that of a member.
async fn join(endpoint: &Endpoint, target: &Target) -> io::Result<Connection> {
    let connection = connect(endpoint, target, &target.peers.member).await?;
    assert!(greet(&connection).await?, "a member is refused");
    Ok(connection)
}

pub(super) async fn restless(target: Arc<Target>) {
    let endpoint = endpoint();
    keep(32, async || {
        join(&endpoint, &target).await?.close(0_u8.into(), b"");
        Ok(())
    })
    .await;
}

pub(super) async fn silent(target: Arc<Target>) {
    let endpoint = endpoint();
    keep(4, async || {
        let connection = join(&endpoint, &target).await?;
        let mut open: VecDeque<(SendStream, RecvStream)> = VecDeque::new();
        loop {
            if open.len() == STREAMS {
                open.pop_front();
            }
            let mut stream = connection.open_bi().await?;
            stream.0.write_all(&[1]).await?;
            open.push_back(stream);
        }
    })
    .await;
}

pub(super) async fn greedy(target: Arc<Target>) {
    let endpoint = endpoint();
    // The variant of a request, its key, for a client, its method, path and fields.
    let request = [&[3, 5][..], b"large", &[0, 3], b"GET", &[6], b"/large", &[0]].concat();
    let request = [&(request.len() as u32).to_le_bytes()[..], &request].concat();
    keep(4, async || {
        let connection = join(&endpoint, &target).await?;
        let mut unread = Vec::new();
        for _ in 0..STREAMS {
            let (mut send, mut recv) = connection.open_bi().await?;
            send.write_all(&request).await?;
            send.finish()?;
            let mut head = [0; 5];
            recv.read_exact(&mut head).await.map_err(io::Error::other)?;
            assert!(head[4] == 0 || unread.len() > 100, "the node refuses a request");
            unread.push(recv);
        }
        connection.closed().await;
        Ok(())
    })
    .await;
}

pub(super) async fn rubbish(target: Arc<Target>) {
    let endpoint = endpoint();
    keep(4, async || {
        let connection = join(&endpoint, &target).await?;
        let mut unread = Vec::new();
        loop {
            let (mut send, recv) = connection.open_bi().await?;
            // The variant of a feed, and a position: from the beginning.
            send.write_all(&[4, 0, 0, 0, 2, 0, 0, 0]).await?;
            unread.push((send, recv));
            if unread.len() == STREAMS {
                unread.clear();
            }
            for _ in 0..10 {
                let mut gossip = connection.open_uni().await?;
                gossip.write_all(&[7; 60_000]).await?;
                gossip.finish()?;
            }
            sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}
