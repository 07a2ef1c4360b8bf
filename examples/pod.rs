//! A shop that runs as a Kubernetes Deployment, with a cache of prices and an actor for each cart. `pod.yaml` has its
//! manifests, and `docs/pods.md` explains both.
//!
//! ```sh
//! echo '{"tea": 3}' > prices.json                       # stands for a database
//! cargo run --release --example pod
//! curl http://127.0.0.1:8080/prices/tea
//! curl -X POST http://127.0.0.1:8080/prices/tea/invalidate
//! curl -d tea http://127.0.0.1:8080/carts/alice
//! curl http://127.0.0.1:9090/-/metrics
//! ```

use std::{
    collections::BTreeMap,
    fmt::Display,
    future::pending,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use anyhow::Context;
use axum::{
    Json, Router,
    extract::{Path, State},
    http::StatusCode,
    routing::{get, post},
};
use datad_gossip::{
    Activation, Cache, Client, KeyActor, Node, NodeBuilder,
    gateway::Gateway,
    key::Key,
    ractor::{self, Actor, ActorProcessingErr, ActorRef, RpcReplyPort},
};
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;
use tracing_subscriber::EnvFilter;

const SHOP_PORT: u16 = 8080;
/// The port of the node's metrics and status, which are not for the shop's customers.
const ADMIN_PORT: u16 = 9090;
/// How long requests may still arrive after SIGTERM, because Kubernetes updates its routes at the same time.
const ROUTING_DELAY: Duration = Duration::from_secs(5);
/// How long running requests may then take.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("warn,datad_gossip=info"));
    tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false).init();
    let mut terminate = signal(SignalKind::terminate())?;

    let prices = Cache::<String, u64>::builder("prices").ttl(Duration::from_secs(600)).loader(|item, _| load(item));
    // The pod gets no actors before `Shop::open` has found that it works.
    let node = node_builder()?.cache(&prices).actor(|| Cart).hosting(false).start().await?;
    let shop = Shop { client: node.client(), prices, is_open: Arc::default() };

    let admin = listen(&node, ADMIN_PORT).await?;
    tokio::spawn(Gateway::builder(node.client()).build().serve(admin, pending()));
    let stop = CancellationToken::new();
    let server = axum::serve(listen(&node, SHOP_PORT).await?, routes(shop.clone()));
    let server = tokio::spawn(server.with_graceful_shutdown(stop.clone().cancelled_owned()).into_future());
    let opening = tokio::spawn(shop.open());

    let delay = tokio::select! {
        reason = node.failed() => anyhow::bail!("the node has failed: {reason}"),
        _ = terminate.recv() => ROUTING_DELAY,
        _ = tokio::signal::ctrl_c() => Duration::ZERO,
    };
    opening.abort();
    sleep(delay).await;
    stop.cancel();
    if timeout(DRAIN_TIMEOUT, server).await.is_err() {
        tracing::warn!("stopping although requests are still running");
    }
    node.shutdown().await; // Moves the carts to the other pods.
    Ok(())
}

/// Reads the key, the cluster's name and the seed from `DATAD_*`, and any URLs of etcd from `SHOP_ETCD`.
fn node_builder() -> anyhow::Result<NodeBuilder> {
    let builder = Node::from_env()?;
    match std::env::var("SHOP_ETCD") {
        #[cfg(feature = "etcd")]
        Ok(urls) => {
            let mut etcd = datad_gossip::etcd::EtcdConfig::new(urls.split(','));
            etcd.prefix = format!("/{}/", std::env::var("DATAD_CLUSTER").context("SHOP_ETCD needs DATAD_CLUSTER")?);
            Ok(builder.etcd(etcd))
        }
        #[cfg(not(feature = "etcd"))]
        Ok(_) => anyhow::bail!("SHOP_ETCD is set, but this build lacks the feature `etcd`"),
        Err(_) => Ok(builder),
    }
}

/// Listens on all interfaces, in the address family of the pod.
async fn listen(node: &Node, port: u16) -> anyhow::Result<TcpListener> {
    let any: IpAddr =
        if node.address().is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    TcpListener::bind((any, port)).await.with_context(|| format!("cannot listen on port {port}"))
}

/// Stands for a query to your database.
async fn query_prices() -> anyhow::Result<BTreeMap<String, u64>> {
    let path = std::env::var("SHOP_PRICES").unwrap_or_else(|_| "prices.json".to_owned());
    let bytes = tokio::fs::read(&path).await.with_context(|| format!("cannot read {path}"))?;
    Ok(serde_json::from_slice(&bytes)?)
}

async fn load(item: String) -> anyhow::Result<Option<u64>> {
    Ok(query_prices().await?.remove(&item))
}

#[derive(Clone)]
struct Shop {
    client: Client,
    prices: Cache<String, u64>,
    /// Whether the application's own startup check has passed.
    is_open: Arc<AtomicBool>,
}

impl Shop {
    /// Waits until this pod can use the database, and then lets it take actors and traffic.
    async fn open(self) {
        while let Err(error) = query_prices().await {
            tracing::warn!("not ready: {error:#}");
            sleep(Duration::from_secs(2)).await;
        }
        self.client.set_hosting(true);
        self.is_open.store(true, Ordering::Release);
    }

    async fn ask_cart(&self, user: &str, item: Option<String>) -> Result<Json<Items>, Refusal> {
        let key = Key::escape(user).map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))?;
        self.client.actor::<Cart>(&key).ask(item).await.map(Json).map_err(unavailable)
    }
}

type Refusal = (StatusCode, String);

fn unavailable(error: impl Display) -> Refusal {
    (StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}

fn routes(shop: Shop) -> Router {
    Router::new()
        .route("/healthz", get(|| async { StatusCode::OK }))
        .route("/readyz", get(readiness))
        .route("/prices/{item}", get(price))
        .route("/prices/{item}/invalidate", post(invalidate))
        .route("/carts/{user}", get(show_cart).post(add_to_cart))
        .with_state(shop)
}

async fn readiness(State(shop): State<Shop>) -> StatusCode {
    let is_ready = shop.is_open.load(Ordering::Acquire) && shop.client.is_ready();
    if is_ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }
}

async fn price(State(shop): State<Shop>, Path(item): Path<String>) -> Result<Json<u64>, Refusal> {
    match shop.prices.get(&item).await.map_err(unavailable)? {
        Some(price) => Ok(Json(*price)),
        None => Err((StatusCode::NOT_FOUND, format!("there is no {item}"))),
    }
}

async fn invalidate(State(shop): State<Shop>, Path(item): Path<String>) -> Result<(), Refusal> {
    shop.prices.invalidate(&item).await.map_err(unavailable)
}

async fn show_cart(State(shop): State<Shop>, Path(user): Path<String>) -> Result<Json<Items>, Refusal> {
    shop.ask_cart(&user, None).await
}

async fn add_to_cart(State(shop): State<Shop>, Path(user): Path<String>, item: String) -> Result<Json<Items>, Refusal> {
    shop.ask_cart(&user, Some(item)).await
}

struct Cart;

type Items = Vec<String>;

/// Adds an item, if there is one, and replies with all items.
struct Add(Option<String>, RpcReplyPort<Items>);
impl ractor::Message for Add {}

impl Actor for Cart {
    type Msg = Add;
    type State = Items;
    type Arguments = Activation<Items>;

    async fn pre_start(&self, _: ActorRef<Add>, start: Activation<Items>) -> Result<Items, ActorProcessingErr> {
        Ok(start.memory.unwrap_or_default())
    }

    async fn handle(
        &self,
        _: ActorRef<Add>,
        Add(item, reply): Add,
        items: &mut Items,
    ) -> Result<(), ActorProcessingErr> {
        items.extend(item);
        let _ = reply.send(items.clone());
        Ok(())
    }
}

impl KeyActor for Cart {
    type Request = Option<String>;
    type Reply = Items;
    type Memory = Items;
    const NAME: &'static str = "cart";

    fn message(item: Option<String>, reply: RpcReplyPort<Items>) -> Add {
        Add(item, reply)
    }

    fn hand_over(reply: RpcReplyPort<Items>) -> Option<Add> {
        Some(Add(None, reply))
    }
}
