//! The least that an encrypted call can cost: JSON on one QUIC stream, and a table of locks in the place of actors.
//!
//! It has no routing, timeouts, cancellation or backpressure, and its reader runs the handlers. A message is a line.

use std::{
    collections::HashMap,
    net::{Ipv4Addr, UdpSocket},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use anyhow::Context;
use quinn::{
    ClientConfig, Endpoint, EndpointConfig, MtuDiscoveryConfig, RecvStream, SendStream, ServerConfig, TokioRuntime,
    TransportConfig,
    rustls::{RootCertStore, pki_types::PrivatePkcs8KeyDer},
};
use serde::Serialize;
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    sync::{Notify, oneshot},
};

use crate::{Load, Way, answer_at};

const SERVER_NAME: &str = "floor";
/// The size of the datagrams that a node sends on loopback.
const DATAGRAM_BYTES_MAX: u16 = 6_500;
const SOCKET_BUFFER_BYTES: usize = 8 << 20;
const READ_BYTES: usize = 256 << 10;

#[derive(Default)]
struct Caller {
    calls: Mutex<Calls>,
    queued: Notify,
}

#[derive(Default)]
struct Calls {
    last_id: u64,
    unsent: Vec<u8>,
    waiting: HashMap<u64, oneshot::Sender<Load>>,
}

fn endpoint(server: Option<ServerConfig>) -> anyhow::Result<Endpoint> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    socket2::SockRef::from(&socket).set_recv_buffer_size(SOCKET_BUFFER_BYTES)?;
    let mut config = EndpointConfig::default();
    config.max_udp_payload_size(DATAGRAM_BYTES_MAX)?;
    Ok(Endpoint::new(config, server, socket, Arc::new(TokioRuntime))?)
}

fn transport() -> Arc<TransportConfig> {
    let mut discovery = MtuDiscoveryConfig::default();
    discovery.upper_bound(DATAGRAM_BYTES_MAX);
    let mut transport = TransportConfig::default();
    transport.mtu_discovery_config(Some(discovery)).keep_alive_interval(Some(Duration::from_secs(1)));
    Arc::new(transport)
}

fn append_line(lines: &mut Vec<u8>, message: &impl Serialize) -> anyhow::Result<()> {
    serde_json::to_writer(&mut *lines, message)?;
    lines.push(b'\n');
    Ok(())
}

pub(crate) async fn answer() -> anyhow::Result<()> {
    let identity = rcgen::generate_simple_self_signed([SERVER_NAME.to_owned()])?;
    let key = PrivatePkcs8KeyDer::from(identity.signing_key.serialize_der());
    let mut config = ServerConfig::with_single_cert(vec![identity.cert.der().clone()], key.into())?;
    config.transport_config(transport());
    let endpoint = endpoint(Some(config))?;
    let address = format!("{} {}", endpoint.local_addr()?, hex::encode(identity.cert.der()));
    tokio::spawn(serve(endpoint));
    answer_at(address).await
}

async fn serve(endpoint: Endpoint) -> anyhow::Result<()> {
    let connection = endpoint.accept().await.context("the endpoint is closed")?.await?;
    let (mut send, recv) = connection.accept_bi().await?;
    let mut requests = BufReader::with_capacity(READ_BYTES, recv);
    let actors = Mutex::<HashMap<usize, Arc<tokio::sync::Mutex<u64>>>>::default();
    let mut line = Vec::new();
    let mut replies = Vec::new();
    while requests.read_until(b'\n', &mut line).await? > 0 {
        let (id, actor, load): (u64, usize, Load) = serde_json::from_slice(&line)?;
        line.clear();
        let actor = actors.lock().expect("no panic under this lock").entry(actor).or_default().clone();
        *actor.lock().await += 1;
        append_line(&mut replies, &(id, load))?;
        if !requests.buffer().contains(&b'\n') {
            send.write_all(&replies).await?;
            replies.clear();
        }
    }
    Ok(())
}

pub(crate) async fn connect(address: &str) -> anyhow::Result<Way> {
    let (address, certificate) = address.split_once(' ').context("an address and a certificate")?;
    let mut roots = RootCertStore::empty();
    roots.add(hex::decode(certificate)?.into())?;
    let mut config = ClientConfig::with_root_certificates(Arc::new(roots))?;
    config.transport_config(transport());
    let connection = endpoint(None)?.connect_with(config, address.parse()?, SERVER_NAME)?.await?;
    let (send, recv) = connection.open_bi().await?;
    let caller = Arc::new(Caller::default());
    let stream = caller.clone();
    tokio::spawn(async move { tokio::try_join!(stream.write(send), stream.read(recv)) });
    Ok(Way::new("bare multiplexer", move |actor, load| {
        let reply = caller.start(actor, &load);
        async move { Ok(reply?.await?) }
    }))
}

impl Caller {
    fn start(&self, actor: usize, load: &Load) -> anyhow::Result<oneshot::Receiver<Load>> {
        let (port, reply) = oneshot::channel();
        let mut calls = self.calls();
        calls.last_id += 1;
        let id = calls.last_id;
        calls.waiting.insert(id, port);
        append_line(&mut calls.unsent, &(id, actor, load))?;
        drop(calls);
        self.queued.notify_one();
        Ok(reply)
    }

    async fn write(&self, mut send: SendStream) -> anyhow::Result<()> {
        let mut lines = Vec::new();
        loop {
            self.queued.notified().await;
            if self.calls().waiting.len() > 1 {
                // Other callers may add their requests.
                tokio::task::yield_now().await;
            }
            std::mem::swap(&mut lines, &mut self.calls().unsent);
            send.write_all(&lines).await?;
            lines.clear();
        }
    }

    async fn read(&self, recv: RecvStream) -> anyhow::Result<()> {
        let mut replies = BufReader::with_capacity(READ_BYTES, recv);
        let mut line = Vec::new();
        while replies.read_until(b'\n', &mut line).await? > 0 {
            let (id, load): (u64, Load) = serde_json::from_slice(&line)?;
            line.clear();
            let port = self.calls().waiting.remove(&id).context("a reply without a call")?;
            let _ = port.send(load);
        }
        Ok(())
    }

    fn calls(&self) -> MutexGuard<'_, Calls> {
        self.calls.lock().expect("no panic under this lock")
    }
}
