//! Requests with a maximum age, at holders, at other members and at an observer.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use datad_gossip::{
    ClusterKey, Credentials, Node,
    config::NodeConfig,
    key::{Key, NodeName},
    provider::{
        Body, BoxStream, DataVersion, Freshness, Provider, ProviderError, ServeError, StalePolicy, UpdateContext,
        UpdateError, VALIDATION, Validation, async_trait, empty,
    },
    providers::Memory,
};
use futures::future::join_all;
use http::{
    Request, Response,
    request::{Builder, Parts},
};
use http_body_util::BodyExt;
use tokio::sync::RwLock;
use tower::ServiceExt;

use crate::common::{eventually, key, quick};

/// A test makes checks hang by holding the write lock of `gate`.
#[derive(Default)]
struct Origin {
    state: Mutex<State>,
    gate: RwLock<()>,
}

#[derive(Default)]
struct State {
    value: u32,
    checks: usize,
    fetches: usize,
    fails_checks: bool,
    fails_fetches: bool,
}

impl Origin {
    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

/// The path chooses the freshness.
struct Validating(Memory, Arc<Origin>);

#[async_trait]
impl Provider for Validating {
    async fn has(&self, key: &Key) -> Result<bool, ProviderError> {
        self.0.has(key).await
    }

    fn keys(&self) -> BoxStream<'_, Result<Key, ProviderError>> {
        self.0.keys()
    }

    async fn update(&self, key: &Key, context: UpdateContext) -> Result<(), UpdateError> {
        self.0.update(key, context).await
    }

    async fn remove(&self, key: &Key) -> Result<(), ProviderError> {
        self.0.remove(key).await
    }

    async fn serve(&self, key: &Key, request: Request<Body>) -> Result<Response<Body>, ServeError> {
        self.0.serve(key, request).await
    }

    async fn version(&self, key: &Key) -> Result<Option<DataVersion>, ProviderError> {
        self.0.version(key).await
    }

    fn is_cacheable(&self, _: &Parts) -> bool {
        true
    }

    fn freshness(&self, _: &Key, request: &Parts, _: &[u8]) -> Freshness {
        match request.uri.path() {
            "/now" => Freshness::MaxAge(Duration::ZERO, StalePolicy::Serve),
            "/strict" => Freshness::MaxAge(Duration::ZERO, StalePolicy::Refuse),
            "/hour" => Freshness::MaxAge(Duration::from_secs(3_600), StalePolicy::Serve),
            _ => Freshness::Any,
        }
    }

    async fn validate(&self, key: &Key) -> Result<Validation, UpdateError> {
        self.1.state().checks += 1;
        let theirs = DataVersion::of_unknown_age(self.1.state().value.to_string());
        let _open = self.1.gate.read().await;
        if self.1.state().fails_checks {
            return Err(UpdateError::Unavailable("down".into()));
        }
        let ours = self.0.version(key).await?.unwrap();
        Ok(if ours.is_same_data(theirs) { Validation::Unchanged(ours) } else { Validation::Changed(None) })
    }
}

/// Three members and an observer. Two members hold the key.
async fn start(validation_timeout: Duration) -> (Vec<Node>, Arc<Origin>) {
    let (secret, origin, mut nodes) = (ClusterKey::generate(), Arc::new(Origin::default()), Vec::<Node>::new());
    for number in 0..4 {
        let seeds = nodes.iter().map(|node| node.address().to_string()).collect();
        let config = NodeConfig {
            listen: "127.0.0.1:0".parse().unwrap(),
            seeds,
            validation_timeout: Some(validation_timeout),
            ..quick()
        };
        let source = origin.clone();
        let memory = Memory::new(move |_: Key| {
            let mut state = source.state();
            state.fetches += 1;
            let value = (!state.fails_fetches).then(|| state.value.to_string().into());
            std::future::ready(value.ok_or(UpdateError::Unavailable("down".into())))
        });
        let mut builder = Node::builder(NodeName::new(format!("n{number}")).unwrap()).config(config);
        if number < 3 {
            builder = builder.provider(Arc::new(Validating(memory, origin.clone())));
        }
        nodes.push(builder.credentials(Credentials::ClusterKey(secret.clone())).start().await.unwrap());
    }
    for node in &nodes {
        node.client().view_when(|view| view.ring().nodes().len() == 3).await;
    }
    assert_eq!(get(&nodes[0], "/now").await, "0 fresh");
    let is_known = |node: &Node| node.client().nodes_for_key(&key("k")).len() == 2;
    eventually("all nodes know both holders", || async { nodes.iter().all(is_known) }).await;
    (nodes, origin)
}

const NEVER: Duration = Duration::from_secs(600);

async fn get(node: &Node, path: &str) -> String {
    send(node, Request::get(path)).await
}

/// Returns the body and the validation header, or the status of an error.
async fn send(node: &Node, request: Builder) -> String {
    match node.client().transport_for_key(key("k")).oneshot(request.body(empty()).unwrap()).await {
        Ok(response) => {
            let (head, body) = response.into_parts();
            let mark = head.headers.get(VALIDATION).map_or("-", |mark| mark.to_str().unwrap());
            format!("{} {mark}", String::from_utf8_lossy(&body.collect().await.unwrap().to_bytes()))
        }
        Err(error) => error.status().as_str().to_owned(),
    }
}

#[tokio::test]
async fn every_node_serves_a_change_immediately_also_when_the_origin_goes_back() {
    let (nodes, origin) = start(NEVER).await;
    for (node, value) in nodes.iter().cycle().zip([1, 2, 1].into_iter().chain([3, 1, 2, 4]).cycle()).take(28) {
        origin.state().value = value;
        assert_eq!(get(node, "/now").await, format!("{value} fresh"), "{}", node.name());
    }
}

#[tokio::test]
async fn requests_during_a_check_share_the_next_check_and_one_update() {
    let (nodes, origin) = start(NEVER).await;
    let first_holder = nodes[0].client().locate(&key("k")).owners[0].clone();
    let node = nodes.iter().find(|node| *node.name() == first_holder).unwrap();
    let closed = origin.gate.write().await;
    *origin.state() = State::default();
    let mut first = Box::pin(get(node, "/now"));
    assert!(futures::poll!(&mut first).is_pending());
    origin.state().value = 1;
    let mut later = Box::pin(join_all((0..25).map(|_| get(node, "/now"))));
    assert!(futures::poll!(&mut later).is_pending());
    drop(closed);
    assert_eq!(tokio::join!(first, later).1, ["1 fresh"; 25]);
    let state = origin.state();
    assert_eq!((state.checks, state.fetches), (2, 1));
}

#[tokio::test]
async fn within_the_maximum_age_only_no_cache_causes_a_check() {
    let (nodes, origin) = start(NEVER).await;
    *origin.state() = State { value: 1, ..State::default() };
    let with = |path, directives| Request::get(path).header("cache-control", directives).header("pragma", "no-cache");
    for node in &nodes {
        assert_eq!(send(node, with("/hour", "max-age=0")).await, "0 fresh");
        assert_eq!(send(node, with("/immutable", "no-cache")).await, "0 -");
    }
    assert_eq!(origin.state().checks, 0);
    assert_eq!(send(&nodes[0], with("/hour", "max-age=0, No-Cache")).await, "1 fresh");
}

#[tokio::test]
async fn a_failed_check_gives_the_old_copy_but_a_failed_update_does_not() {
    let (nodes, origin) = start(NEVER).await;
    *origin.state() = State { value: 1, fails_checks: true, fails_fetches: true, ..State::default() };
    for node in &nodes {
        assert_eq!([get(node, "/now").await, get(node, "/strict").await], ["0 unavailable", "503"]);
    }
    origin.state().fails_checks = false;
    assert_eq!(get(&nodes[0], "/now").await, "502");
    origin.state().fails_fetches = false;
    assert_eq!(get(&nodes[0], "/now").await, "1 fresh");
}

#[tokio::test]
async fn after_a_timeout_requests_skip_the_check_until_the_origin_responds() {
    let (nodes, origin) = start(Duration::from_secs(1)).await;
    let closed = origin.gate.write().await;
    *origin.state() = State { value: 1, ..State::default() };
    for node in nodes.iter().cycle().take(40) {
        assert_eq!(get(node, "/now").await, "0 timeout");
    }
    assert!(origin.state().checks < 20, "only probes reach the origin");
    drop(closed);
    eventually("the circuit closes", || async { get(&nodes[0], "/now").await == "1 fresh" }).await;
}
