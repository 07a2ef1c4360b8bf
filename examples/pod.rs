//! A shop that runs as a Kubernetes Deployment, with a cache of prices and an actor for each cart. `pod.yaml` has its
//! manifests, and `docs/pods.md` explains both.
//!
//! ```sh
//! echo '{"tea": 3}' > prices.json                       # stands for a database
//! cargo run --no-default-features --features metrics --example pod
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
use datad_gossip::{Cache, CallError, Client, Node, NodeBuilder, actor, gateway::Gateway};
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
/// Any name of this length is a valid id.
const USER_BYTES_MAX: usize = 60;
const CART_ITEMS_MAX: usize = 10_000;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("warn,datad_gossip=info"));
    tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false).init();
    let mut terminate = signal(SignalKind::terminate())?;

    let prices = Cache::<String, u64>::builder("prices").ttl(Duration::from_secs(600)).loader(|item, _| load(item));
    // The pod gets no actors before `Shop::open` has found that it works.
    let node = node_builder()?.cache(&prices).in_memory::<Cart>().hosting(false).start().await?;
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
}

type HttpError = (StatusCode, String);

fn unavailable(error: impl Display) -> HttpError {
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

async fn price(State(shop): State<Shop>, Path(item): Path<String>) -> Result<Json<u64>, HttpError> {
    match shop.prices.get(&item).await.map_err(unavailable)? {
        Some(price) => Ok(Json(*price)),
        None => Err((StatusCode::NOT_FOUND, format!("there is no {item}"))),
    }
}

async fn invalidate(State(shop): State<Shop>, Path(item): Path<String>) -> Result<(), HttpError> {
    shop.prices.invalidate(&item).await.map_err(unavailable)
}

async fn show_cart(State(shop): State<Shop>, Path(user): Path<String>) -> Result<Json<Items>, HttpError> {
    cart_of(&shop, &user)?.items().await.map(Json).map_err(unavailable)
}

async fn add_to_cart(
    State(shop): State<Shop>,
    Path(user): Path<String>,
    item: String,
) -> Result<Json<Items>, HttpError> {
    match cart_of(&shop, &user)?.add(item).await {
        Ok(items) => Ok(Json(items)),
        Err(CallError::Refused(CartFull)) => Err((StatusCode::CONFLICT, "the cart is full".to_owned())),
        Err(error) => Err(unavailable(error)),
    }
}

fn cart_of(shop: &Shop, user: &str) -> Result<CartHandle, HttpError> {
    if user.len() > USER_BYTES_MAX {
        return Err((StatusCode::BAD_REQUEST, format!("a user's name has at most {USER_BYTES_MAX} bytes")));
    }
    Ok(Cart::at(&shop.client, user))
}

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Cart(Items);

type Items = Vec<String>;

#[actor(name = "shop-cart", id = str)]
impl Cart {
    async fn items(&self) -> Items {
        self.0.clone()
    }

    async fn add(&mut self, item: String) -> Result<Items, CartFull> {
        if self.0.len() >= CART_ITEMS_MAX {
            return Err(CartFull);
        }
        self.0.push(item);
        Ok(self.0.clone())
    }
}

#[derive(Debug, serde::Serialize, serde::Deserialize)]
struct CartFull;
