//! Nodes in the test's process, on a paused clock. Their transport calls the origin's router.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use async_trait::async_trait;
use axum::{Router, extract::ConnectInfo};
use bytes::Bytes;
use datad_gossip::{
    Client,
    config::{NodeConfig, Profile},
    gateway::{Gateway, GatewayService},
    internal::world::{Disk, Machine, Socket, World},
    provider::{Body, StalePolicy, UpdateError, body},
    providers::{
        FilesConfig, Transport,
        files::BlockConfig,
        mirror::{CacheRule, IndexFallback, Mirror, MirrorConfig},
    },
    testing,
};
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};
use tower::ServiceExt;

use crate::{
    harness::{Answer, eventually},
    packages::Entry,
};

pub(super) struct Nodes {
    pub(super) nodes: Vec<Node>,
    _cluster: testing::Cluster,
    _folder: TempDir,
}

pub(super) struct Node {
    pub(super) client: Client,
    gateway: GatewayService,
}

impl Nodes {
    /// `mirrors` is like `--mirror`, where `URL` stands for the origin. Absences expire at once, and files are split from 2 MiB on.
    pub(super) async fn start(count: usize, origin: &Router, mirrors: &str) -> Self {
        Self::start_with(count, origin, mirrors, |_| {}).await
    }

    pub(super) async fn start_with(count: usize, origin: &Router, mirrors: &str, change: fn(&mut NodeConfig)) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().to_owned();
        let mirrors = mirrors.replace("URL", "http://origin.test");
        let transport = Arc::new(Direct(origin.clone()));
        let world = Arc::new(Paused { began: Instant::now(), began_ms: Machine::default().unix_ms() });
        let mut config = NodeConfig {
            profile: Profile::local(),
            not_found_ttl: Some(Duration::from_millis(1)),
            disk_high: 1.0,
            disk_low: 0.999,
            ..NodeConfig::default()
        };
        change(&mut config);
        let cluster = testing::Cluster::with_config(count, config, move |number, node| {
            let mirrors =
                mirrors.split(',').map(|mirror| open(mirror, &root.join(number.to_string()), transport.clone()));
            node.world(world.clone()).provider(Arc::new(Mirror::mount(mirrors.collect(), None)))
        });
        let cluster = cluster.await.unwrap();
        let node = |client: Client| Node { gateway: Gateway::builder(client.clone()).build().into_service(), client };
        Self { nodes: cluster.clients().into_iter().map(node).collect(), _cluster: cluster, _folder: folder }
    }

    /// Returns the first node as the origin of a lower tier.
    pub(super) fn router(&self) -> Router {
        Router::new().fallback_service(self.nodes[0].gateway.clone())
    }

    /// Waits until the nodes have finished their updates, and know of each other's.
    pub(super) async fn until_stored(&self) {
        sleep(Duration::from_secs(2)).await;
        for node in &self.nodes {
            eventually("the updates end", || async { node.client.status().await.fetching == 0 }).await;
        }
    }
}

fn open(mirror: &str, folder: &std::path::Path, transport: Arc<Direct>) -> Mirror {
    let mut settings = mirror.split(' ').map(|setting| setting.split_once('=').unwrap());
    let (name, url) = settings.next().unwrap();
    let (name, kind) = name.split_once(':').unwrap_or((name, name));
    let mut config = MirrorConfig::new(kind.parse().unwrap(), FilesConfig::new(url, folder.join(name)));
    config.name = Some(name.to_owned());
    for (setting, value) in settings {
        let time = || humantime::parse_duration(value).unwrap();
        match setting {
            "max-age" => config.rules.push(CacheRule::expiring("*", Some(time()))),
            "min-age" => config.min_age = time(),
            "fallback" => config.fallback = IndexFallback::Held,
            "stale" => config.stale = StalePolicy::Refuse,
            "deleted" => config.rules.push("* deleted=keep".parse().unwrap()),
            _ => panic!("unknown setting {setting}"),
        }
    }
    let mut blocks = BlockConfig::default();
    blocks.threshold_bytes = Some(2 << 20);
    blocks.block_bytes = 1 << 20;
    Mirror::open_with(config, transport).unwrap().with_storage(|files| files.with_blocks(blocks))
}

impl Node {
    /// Returns a response as soon as it begins.
    pub(super) async fn begin(&self, mut request: Request<Full<Bytes>>) -> Response<Body> {
        request.headers_mut().entry("host").or_insert("localhost".parse().unwrap());
        self.gateway.clone().oneshot(request).await.unwrap().map(body)
    }
}

impl Entry for &Node {
    async fn send(self, request: Request<Full<Bytes>>) -> Answer {
        let (head, content) = self.begin(request).await.into_parts();
        Answer { status: head.status, headers: head.headers, body: content.collect().await.unwrap().to_bytes() }
    }
}

/// A node, as a client with this IPv4 address reaches it.
#[derive(Clone, Copy)]
pub(super) struct FromAddress<'a>(pub(super) &'a Node, pub(super) [u8; 4]);

impl Entry for FromAddress<'_> {
    async fn send(self, mut request: Request<Full<Bytes>>) -> Answer {
        request.extensions_mut().insert(ConnectInfo(SocketAddr::from((self.1, 40_000))));
        self.0.send(request).await
    }
}

#[derive(Debug)]
struct Direct(Router);

#[async_trait]
impl Transport for Direct {
    async fn send(&self, request: Request<Bytes>) -> Result<Response<Body>, UpdateError> {
        let (mut head, content) = request.into_parts();
        assert_eq!(head.uri.authority().unwrap(), "origin.test");
        head.headers.insert("host", "origin.test".parse().unwrap());
        head.uri = head.uri.path_and_query().unwrap().clone().into();
        Ok(self.0.clone().oneshot(Request::from_parts(head, Full::new(content))).await.unwrap().map(body))
    }
}

/// A machine whose wall clock follows tokio's.
#[derive(Debug)]
struct Paused {
    began: Instant,
    began_ms: u64,
}

impl World for Paused {
    fn bind(&self, listen: SocketAddr) -> io::Result<Socket> {
        Machine::default().bind(listen)
    }

    fn disk(&self) -> Option<Arc<dyn Disk>> {
        None
    }

    fn unix_ms(&self) -> u64 {
        self.began_ms + self.began.elapsed().as_millis() as u64
    }

    fn seed(&self) -> u64 {
        Machine::default().seed()
    }
}
