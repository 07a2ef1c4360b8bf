//! A web service with an embedded cluster; each process is a node. `/texts/` mounts the node's gateway. `/words/` is
//! the service's own route, which counts words on a node that holds the text.
//!
//! ```sh
//! cargo run --no-default-features --features gateway --example service   # prints how to start further processes
//! curl http://127.0.0.1:8080/texts/a/b
//! curl http://127.0.0.1:8080/words/a/b
//! ```

use std::{net::SocketAddr, sync::Arc};

use anyhow::Context;
use axum::{
    Router,
    extract::{Path, State},
    http::StatusCode,
    routing::get,
};
use datad_gossip::{
    Client, ClusterKey, Credentials, MessageError, Node,
    config::{NodeConfig, Profile},
    gateway::{Gateway, GatewayService},
    key::Key,
    provider::{Handlers, Message},
    providers::Memory,
};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;

/// Asks how many words a text has.
#[derive(Serialize, Deserialize)]
struct CountWords;

impl Message for CountWords {
    type Reply = usize;
    const NAME: &'static str = "count-words";
    const REPEATABLE: bool = true;
}

/// One process of the service.
pub(crate) struct Service {
    /// Its node of the cluster.
    pub(crate) node: Node,
    /// The HTTP interface of the node.
    gateway: GatewayService,
    /// All routes.
    pub(crate) router: Router,
}

pub(crate) async fn start(name: &str, secret: ClusterKey, seeds: Vec<String>) -> anyhow::Result<Service> {
    let texts = Memory::new(|key: Key| async move { Ok(format!("this is the text {key}").into()) });
    let held = texts.clone();
    let handlers = Handlers::new().on(move |key: Key, CountWords| {
        let text = held.bytes(&key);
        async move { Ok(text.ok_or("it is gone")?.split(|byte| *byte == b' ').count()) }
    });
    let config =
        NodeConfig { listen: "127.0.0.1:0".parse()?, seeds, profile: Profile::local(), ..NodeConfig::default() };
    let builder = Node::builder(name.parse()?).credentials(Credentials::ClusterKey(secret)).config(config);
    let node = builder.provider(Arc::new(texts)).handlers(handlers).start().await?;
    let gateway = Gateway::builder(node.client()).build().into_service();
    let words = Router::new().route("/words/{*key}", get(words)).with_state(node.client());
    Ok(Service { node, router: words.nest_service("/texts", gateway.clone()), gateway })
}

async fn words(State(client): State<Client>, Path(key): Path<String>) -> Result<String, (StatusCode, String)> {
    let key = Key::new(key).map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))?;
    let words = client.call(&key, CountWords).await.map_err(|error| match &error {
        MessageError::Route(route) => (route.status(), error.to_string()),
        _ => (StatusCode::BAD_GATEWAY, error.to_string()),
    })?;
    Ok(format!("{words}\n"))
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut arguments = std::env::args().skip(1);
    let http: SocketAddr = arguments.next().unwrap_or_else(|| "127.0.0.1:8080".to_owned()).parse()?;
    let secret = arguments.next().map_or_else(|| Ok(ClusterKey::generate()), |text| ClusterKey::parse(&text))?;
    let listener = TcpListener::bind(http).await.context("cannot bind the HTTP address")?;
    let http = listener.local_addr()?;
    let Service { node, gateway, router } =
        start(&format!("node-{}", http.port()), secret.clone(), arguments.collect()).await?;
    println!("http://{http}/texts/a/b and http://{http}/words/a/b");
    println!("another one: service 127.0.0.1:{} {} {}", http.port() + 1, secret.to_text(), node.address());
    let service = router.into_make_service_with_connect_info::<SocketAddr>();
    let stopped = async move {
        let _ = tokio::signal::ctrl_c().await;
        // Event streams would otherwise block the shutdown.
        gateway.close();
    };
    axum::serve(listener, service).with_graceful_shutdown(stopped).await?;
    node.shutdown().await;
    Ok(())
}
