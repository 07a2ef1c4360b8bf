//! Two endpoints on loopback: what they exchange, and what a misbehaving peer costs.

mod membership;

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use http::{Request, Response};
use http_body_util::BodyExt;
use quinn::ConnectionError;

use super::{
    errors::code,
    identity::{ClusterKey, Credentials, Identity},
    peer::PART_STREAMS_MAX,
    slot::ConnectionState,
    transport::{DIAL_TIMEOUT, HANDSHAKES_AHEAD, HANDSHAKES_MAX},
    wire::{
        Call, Delta, Hello, HelloRefusal, MemberNews, NodeRequest, Position, Purpose, Rejection, Reply, RequestHead,
        calls::Vouch,
    },
    *,
};
use crate::{
    config::Profile,
    core::registry::{Change, ClaimState, Incarnation, Version},
    key::{Key, NodeName},
    limits::Limits,
    provider::{self, Body, CLIENT, body, full},
    util::codec,
    world::Machine,
};

const TIMEOUT: Duration = Duration::from_secs(20);
const CHUNK: &[u8] = &[0; 64 << 10];

/// Answers every call with its own content, and every request with its own body.
#[derive(Default)]
struct Echo {
    calls: AtomicUsize,
    /// Bytes that were read from endless bodies.
    pulled: Arc<AtomicUsize>,
    refuse: Option<HelloRefusal>,
    /// Whether no call is answered, as on a connection whose other end is gone.
    is_mute: AtomicBool,
    last_gossip: tokio::sync::watch::Sender<Bytes>,
}

#[async_trait]
impl PeerService for Echo {
    fn service(
        &self,
        _: &NodeName,
        call: super::wire::multiplex::ReceivedCall<'_>,
        address: crate::provider::ReturnAddress,
    ) -> Result<super::StartedCall, Rejection> {
        address.accept().reply(Bytes::copy_from_slice(call.body));
        Ok(super::StartedCall::default())
    }

    fn admit(&self, _hello: &Hello, _connected: Option<SocketAddr>) -> Result<(), HelloRefusal> {
        self.refuse.clone().map_or(Ok(()), Err)
    }

    fn gossip(&self, _from: SocketAddr, message: Bytes) {
        self.last_gossip.send_replace(message);
    }

    async fn call(&self, _from: &Peer, call: Call) -> Reply {
        self.calls.fetch_add(1, Ordering::Relaxed);
        match call {
            Call::Vouch(vouch) if !self.is_mute.load(Ordering::Relaxed) => {
                Vouch::respond(Ok(vec![true; vouch.keys.len()]))
            }
            _ => std::future::pending().await,
        }
    }

    fn feed(&self, _from: &NodeName, position: Position) -> BoxStream<'static, Delta> {
        let delta = |version| Delta {
            incarnation: Incarnation(1),
            from: Version(version - 1),
            to: Version(version),
            reach: Version(version),
            head: Version(3),
            floor: Version(0),
            scanned: None,
            changes: vec![Change { version: Version(version), key: key("k"), state: Some(ClaimState::READY) }],
        };
        stream::iter((position.version.0 + 1..=3).map(delta)).boxed()
    }

    fn watch(&self, _from: &NodeName) -> Option<BoxStream<'static, MemberNews>> {
        None
    }

    async fn exchange(
        &self,
        _from: &NodeName,
        head: RequestHead,
        request: Request<Body>,
    ) -> Result<Response<Body>, Rejection> {
        match head.key.as_str() {
            "refused" => Err(Rejection::NotHeld),
            "broken" => {
                let parts = [Ok(Bytes::from_static(b"half")), Err(std::io::Error::other("gone"))];
                let frames = stream::iter(parts.into_iter().map(|part| part.map(http_body::Frame::data)));
                Ok(Response::new(body(http_body_util::StreamBody::new(frames))))
            }
            "never" => std::future::pending().await,
            "early" => Ok(Response::new(full("no need to read that"))),
            "endless" => {
                let pulled = self.pulled.clone();
                let frames = stream::repeat_with(move || {
                    pulled.fetch_add(CHUNK.len(), Ordering::Relaxed);
                    Ok::<_, std::io::Error>(http_body::Frame::data(Bytes::from_static(CHUNK)))
                });
                Ok(Response::new(body(http_body_util::StreamBody::new(frames))))
            }
            _ => Ok(Response::new(request.into_body())),
        }
    }
}

fn key(text: &str) -> Key {
    Key::new(text).unwrap()
}

fn name(text: &str) -> NodeName {
    NodeName::new(text).unwrap()
}

struct TestNode {
    net: Arc<Net>,
    inbound: Arc<Echo>,
    _serving: Arc<dyn PeerService>,
}

fn node(text: &str, secret: &ClusterKey, inbound: Echo) -> TestNode {
    node_of(None, text, secret, inbound)
}

fn node_of(cluster: Option<&str>, text: &str, secret: &ClusterKey, inbound: Echo) -> TestNode {
    let identity = Identity::new(&name(text), cluster, &Credentials::ClusterKey(secret.clone())).unwrap();
    let listen = "127.0.0.1:0".parse().unwrap();
    let net = Net::new(
        &Machine::default(),
        name(text),
        identity,
        crate::world::World::bind(&Machine::default(), listen).unwrap(),
        None,
        &Profile::local(),
    )
    .unwrap();
    let inbound = Arc::new(inbound);
    let serving: Arc<dyn PeerService> = inbound.clone();
    net.serve(&serving);
    TestNode { net, inbound, _serving: serving }
}

/// A client without a certificate.
fn without_certificate() -> quinn::Endpoint {
    let mut crypto = rustls::ClientConfig::builder_with_provider(Arc::new(crate::util::crypto::provider()))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(identity::tests::Credulous))
        .with_no_client_auth();
    crypto.alpn_protocols = vec![wire::ALPN.to_vec()];
    let mut endpoint = quinn::Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
    let crypto = quinn::crypto::rustls::QuicClientConfig::try_from(crypto).unwrap();
    endpoint.set_default_client_config(quinn::ClientConfig::new(Arc::new(crypto)));
    endpoint
}

async fn udp() -> tokio::net::UdpSocket {
    tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap()
}

fn pair() -> (TestNode, TestNode) {
    let secret = ClusterKey::generate();
    (node("a", &secret, Echo::default()), node("b", &secret, Echo::default()))
}

#[tokio::test]
async fn large_gossip_is_sent_compressed_and_delivered_unchanged() {
    let (a, b) = pair();
    let message = Bytes::from(vec![7; 10_000]);
    a.net.peer(b.net.advertise(), None).await.unwrap();
    let mut received = b.inbound.last_gossip.subscribe();
    a.net.gossip(b.net.advertise(), message.clone(), |_| true);
    tokio::time::timeout(TIMEOUT, received.changed()).await.unwrap().unwrap();
    assert_eq!(*received.borrow(), message);
    assert!(matches!(a.net.gossip_sent(), (1, 1..100, 10_000)), "{:?}", a.net.gossip_sent());
}

#[tokio::test]
async fn members_of_one_cluster_call_follow_and_exchange() {
    let (a, b) = pair();
    let peer = a.net.peer(b.net.advertise(), Some(&name("b"))).await.unwrap();
    let reply = peer.call(Vouch { keys: vec![key("x")], ring: 0 }, Duration::from_secs(5)).await.unwrap();
    assert_eq!(reply, vec![true]);

    let position = Position { incarnation: Incarnation(1), version: Version(1), base: Version(0) };
    let deltas: Vec<_> = peer.follow(position).await.unwrap().map(|delta| delta.unwrap().to.0).collect().await;
    assert_eq!(deltas, [2, 3]);

    let sent = Bytes::from(vec![7; 5_000_000]);
    let request = Request::post("/x").body(full(sent.clone())).unwrap();
    let response = peer.exchange(&key("x"), Purpose::Serve, request).await.unwrap();
    assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), sent);
}

#[tokio::test]
async fn one_connection_serves_both_directions() {
    let (a, b) = pair();
    a.net.peer(b.net.advertise(), None).await.unwrap();
    let back = b.net.peer(a.net.advertise(), Some(&name("a"))).await.unwrap();
    back.call(Vouch { keys: vec![], ring: 0 }, Duration::from_secs(5)).await.unwrap();
    assert_eq!((a.net.connections(), b.net.connections()), (1, 1));
    assert_eq!(a.inbound.calls.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn a_connection_outlasts_a_stall_of_both_ends_but_not_a_long_suspension() {
    for (idle_timeouts, is_kept) in [(2, true), (20, false)] {
        let (a, b) = pair();
        let peer = a.net.peer(b.net.advertise(), None).await.unwrap();
        advance(Profile::local().idle_timeout * idle_timeouts).await;
        if !is_kept {
            peer.connection.closed().await;
        }
        let again = a.net.peer(b.net.advertise(), None).await.unwrap();
        again.call(Vouch { keys: vec![], ring: 0 }, TIMEOUT).await.unwrap();
        assert_eq!(Arc::ptr_eq(&peer, &again), is_kept);
    }
}

#[tokio::test]
async fn of_many_connections_to_one_peer_only_those_in_use_stay() {
    let (a, b) = pair();
    let mut all = Vec::new();
    for _ in 0..4 {
        a.net.slots.lock().unwrap().clear();
        all.push(a.net.peer(b.net.advertise(), None).await.unwrap().connection.clone());
    }
    while all.iter().filter(|connection| connection.close_reason().is_none()).count() > 2 {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    for (from, to) in [(&a, &b), (&b, &a)] {
        let peer = from.net.peer(to.net.advertise(), None).await.unwrap();
        peer.call(Vouch { keys: vec![], ring: 0 }, TIMEOUT).await.unwrap();
    }
}

/// Makes the clock jump.
async fn advance(by: Duration) {
    tokio::time::pause();
    tokio::time::advance(by).await;
    tokio::time::resume();
}

#[tokio::test]
async fn a_peer_that_dials_again_has_lost_its_end_of_an_older_connection() {
    for (age, is_replaced) in [(Duration::ZERO, false), (DIAL_TIMEOUT + Duration::from_millis(100), true)] {
        let (a, b) = pair();
        let old = a.net.peer(b.net.advertise(), None).await.unwrap();
        // The other end forgets it silently, as with a connection that was idle for too long.
        advance(age).await;
        b.net.slots.lock().unwrap().clear();
        b.inbound.is_mute.store(true, Ordering::Relaxed);
        b.net.peer(a.net.advertise(), None).await.unwrap();
        if is_replaced {
            let reason = tokio::time::timeout(TIMEOUT, old.connection.closed()).await.unwrap();
            assert!(matches!(reason, ConnectionError::LocallyClosed), "{reason}");
        }
        b.inbound.is_mute.store(false, Ordering::Relaxed);
        let now = a.net.peer(b.net.advertise(), None).await.unwrap();
        assert_eq!(!Arc::ptr_eq(&old, &now), is_replaced);
        now.call(Vouch { keys: vec![], ring: 0 }, TIMEOUT).await.unwrap();
    }
}

#[tokio::test]
async fn a_peer_that_dials_another_address_of_a_node_breaks_nothing_that_is_under_way() {
    let (a, b) = pair();
    let old = a.net.peer(b.net.advertise(), None).await.unwrap();
    let endless = old.exchange(&key("endless"), Purpose::Serve, Request::new(provider::empty())).await.unwrap();
    advance(DIAL_TIMEOUT + Duration::from_millis(100)).await;
    // It knows that connection by another address.
    let kept = std::mem::take(&mut *b.net.slots.lock().unwrap());
    b.net.peer(a.net.advertise(), None).await.unwrap();
    let is_asked = async {
        while b.inbound.calls.load(Ordering::Relaxed) == 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, is_asked).await.unwrap();
    let now = a.net.peer(b.net.advertise(), None).await.unwrap();
    assert!(!Arc::ptr_eq(&old, &now));
    now.call(Vouch { keys: vec![], ring: 0 }, TIMEOUT).await.unwrap();
    let mut body = endless.into_body();
    for _ in 0..100 {
        tokio::time::timeout(TIMEOUT, body.frame()).await.unwrap().unwrap().unwrap();
    }
    assert!(old.is_open());
    drop(kept);
}

#[tokio::test]
async fn addresses_that_never_answer_do_not_keep_a_peer_from_connecting() {
    let (a, b) = pair();
    let endpoint = without_certificate();
    let sink = udp().await;
    let mute = udp().await;
    let mut datagram = vec![0; 2_000];
    let mut given_up = Vec::new();
    // Handshakes end after a while, so a slow machine cannot begin half of the limit at once. A few
    // are enough.
    const FEW: usize = 8;
    let slots = u32::try_from(HANDSHAKES_MAX / 2 - FEW).unwrap();
    let _others = b.net.handshakes.acquire_many(slots).await.unwrap();
    for _ in 0..2 * FEW {
        given_up.push(endpoint.connect(sink.local_addr().unwrap(), "datad").unwrap());
        let bytes = sink.recv(&mut datagram).await.unwrap();
        mute.send_to(&datagram[..bytes], b.net.advertise()).await.unwrap();
        tokio::task::yield_now().await;
    }
    let half = async {
        while b.net.handshakes.available_permits() > HANDSHAKES_MAX / 2 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, half).await.expect("the datagrams begin handshakes");
    a.net.peer(b.net.advertise(), None).await.unwrap();
}

#[tokio::test]
async fn a_refused_request_says_why_and_a_broken_body_is_never_a_short_success() {
    let (a, b) = pair();
    let peer = a.net.peer(b.net.advertise(), None).await.unwrap();
    let get = || Request::get("/x").body(provider::empty()).unwrap();
    let refused = peer.exchange(&key("refused"), Purpose::Serve, get()).await.unwrap_err();
    assert!(matches!(refused, ExchangeError::Refused(Rejection::NotHeld)), "{refused}");
    // The reset may overtake the head; either way there is an error.
    if let Ok(response) = peer.exchange(&key("broken"), Purpose::Serve, get()).await {
        assert!(response.into_body().collect().await.is_err());
    }
}

#[tokio::test]
async fn an_answer_that_comes_before_the_request_was_read_arrives() {
    let (a, b) = pair();
    let peer = a.net.peer(b.net.advertise(), None).await.unwrap();
    for _ in 0..20 {
        let long = full(vec![7; 2 * Limits::default().stream_window_bytes]);
        let request = Request::post("/x").body(long).unwrap();
        let response = peer.exchange(&key("early"), Purpose::Serve, request).await.unwrap();
        assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), "no need to read that");
    }
}

#[tokio::test]
async fn a_request_with_too_long_a_head_is_the_fault_of_its_sender_alone() {
    let (a, b) = pair();
    let peer = a.net.peer(b.net.advertise(), None).await.unwrap();
    let request = Request::get("/x").header("x", "y".repeat(codec::OPENING_BYTES_MAX)).body(provider::empty()).unwrap();
    let error = peer.exchange(&key("x"), Purpose::Serve, request).await.unwrap_err();
    assert!(matches!(error, ExchangeError::Refused(Rejection::Malformed(_))), "{error}");
}

#[tokio::test]
async fn a_request_whose_body_breaks_off_is_not_the_fault_of_the_peer() {
    let (a, b) = pair();
    let peer = a.net.peer(b.net.advertise(), None).await.unwrap();
    let frames =
        stream::iter([Ok(http_body::Frame::data(Bytes::from_static(CHUNK))), Err(std::io::Error::other("gone"))]);
    let request = Request::post("/x").body(body(http_body_util::StreamBody::new(frames))).unwrap();
    let error = peer.exchange(&key("never"), Purpose::Serve, request).await.unwrap_err();
    assert!(matches!(error, ExchangeError::Request(_)), "{error}");
}

#[tokio::test]
async fn an_address_with_too_many_handshakes_has_to_wait_and_no_forged_address_makes_it_wait() {
    let (a, b) = pair();
    let loopback = std::net::IpAddr::from([127, 0, 0, 1]);
    let charge = |cost| b.net.handshakes_had.lock().unwrap().acquire(&loopback, cost, tokio::time::Instant::now());
    charge(HANDSHAKES_AHEAD + TIMEOUT);
    a.net.peer(b.net.advertise(), None).await.unwrap_err();
    advance(TIMEOUT).await;
    // Now it has had more than the half that others can cause who forge it.
    let again = async {
        while a.net.peer(b.net.advertise(), None).await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, again).await.expect("an address that has to prove itself gets through");
}

#[tokio::test]
async fn readers_that_stand_still_do_not_block_calls_of_a_peer() {
    let (a, b) = pair();
    let peer = a.net.peer(b.net.advertise(), None).await.unwrap();
    let mut standing = Vec::new();
    let enough = 8 * Limits::default().stream_window_bytes;
    let stand = async {
        for _ in 0..12 {
            let request = Request::get("/x").body(provider::empty()).unwrap();
            standing.push(peer.exchange(&key("endless"), Purpose::Serve, request).await.unwrap());
        }
        while b.inbound.pulled.load(Ordering::Relaxed) < enough {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, stand).await.expect("each of them is sent what fits its window");
    peer.call(Vouch { keys: vec![], ring: 0 }, Duration::from_secs(5)).await.unwrap();
}

#[tokio::test]
async fn a_connection_that_has_ended_is_not_kept() {
    let (a, b) = pair();
    a.net.peer(b.net.advertise(), None).await.unwrap();
    b.net.close(TIMEOUT).await;
    let forgotten = async {
        while a.net.slots.lock().unwrap().values().any(|slot| matches!(slot, ConnectionState::Up(_))) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, forgotten).await.expect("the connection is dropped");
}

#[tokio::test]
async fn an_oversized_or_malformed_frame_costs_only_its_stream() {
    let (a, b) = pair();
    let peer = a.net.peer(b.net.advertise(), None).await.unwrap();
    for prefix in [u32::MAX, 3] {
        let (mut send, mut recv) = peer.connection.open_bi().await.unwrap();
        send.write_all(&prefix.to_le_bytes()).await.unwrap();
        send.write_all(&[0xff; 3]).await.unwrap();
        let reply = codec::read_frame::<Reply>(&mut recv, codec::FRAME_BYTES_MAX).await.unwrap();
        assert!(matches!(reply, Some(Reply::Refused(Rejection::Malformed(_)))), "{reply:?}");
    }
    peer.call(Vouch { keys: vec![], ring: 0 }, Duration::from_secs(5)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_stays_silent_is_reset() {
    let (a, b) = pair();
    let peer = a.net.peer(b.net.advertise(), None).await.unwrap();
    let (mut send, mut recv) = peer.connection.open_bi().await.unwrap();
    send.write_all(&[1]).await.unwrap();
    let end = recv.read_to_end(1).await.unwrap_err();
    let reset = quinn::ReadToEndError::Read(quinn::ReadError::Reset(code::OVERLOADED));
    assert_eq!(format!("{end:?}"), format!("{reset:?}"));
}

#[tokio::test]
async fn answers_from_parts_leave_room_for_other_requests_and_those_of_one_client_for_others() {
    let (a, b) = pair();
    let peer = a.net.peer(b.net.advertise(), None).await.unwrap();
    let ask = async |purpose, client: &'static str| {
        let request = Request::builder().header(CLIENT, client).body(full("x")).unwrap();
        peer.exchange(&key("x"), purpose, request).await
    };
    let mut held = Vec::new();
    while let Ok(response) = ask(Purpose::Part, "1").await {
        held.push(response);
    }
    assert!(held.len() > PART_STREAMS_MAX / 2, "{}", held.len());
    ask(Purpose::Part, "2").await.unwrap();

    // An ordinary request waits for a stream.
    while peer.rooms.clients.try_acquire(&Some(1.into())).is_some() {
        held.push(ask(Purpose::Serve, "1").await.unwrap());
    }
    let taken = peer.rooms.clients.taken();
    let mut waiting = Box::pin(ask(Purpose::Serve, "1"));
    assert!(futures::poll!(&mut waiting).is_pending());
    assert_eq!(peer.rooms.clients.taken(), taken);
    ask(Purpose::Serve, "2").await.unwrap();
    held.pop();
    waiting.await.unwrap();
}

#[tokio::test]
async fn a_call_that_is_not_answered_ends_by_its_deadline() {
    let (a, b) = pair();
    let peer = a.net.peer(b.net.advertise(), None).await.unwrap();
    let call = wire::calls::Refresh { key: key("x"), from: vec![], timeout_ms: 1 };
    let error = peer.call(call, Duration::from_millis(50)).await.unwrap_err();
    assert!(matches!(error, CallError::Timeout(_)), "{error}");
}

#[tokio::test]
async fn closing_ends_every_task_and_frees_the_port() {
    let (a, b) = pair();
    a.net.peer(b.net.advertise(), None).await.unwrap();
    a.net.close(Duration::from_secs(5)).await;
    assert!(a.net.tasks.is_empty());
    tokio::net::UdpSocket::bind(a.net.advertise()).await.unwrap();
    assert!(matches!(a.net.peer(b.net.advertise(), None).await, Err(DialError::Stopping)));
}
