//! Providers that run an application's code: loaders that are slow, fail or get other keys, and its HTTP handlers.

use std::{
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use axum::{
    Extension, Router,
    extract::{Path, Request},
    routing::any,
};
use bytes::Bytes;
use datad_gossip::{
    Client, RouteError,
    key::Key,
    provider::{
        self, Body, BoxStream, Freshness, Provider, ProviderError, ServeError, StalePolicy, UpdateContext, UpdateError,
        async_trait,
    },
    providers::{Files, FilesConfig, Memory},
};
use futures::future::join_all;
use http::{Response, StatusCode};
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

use crate::common::{
    Cluster, Member,
    cut::{CutWorld, WallClock},
    eventually, fetch, get, key, read,
};

/// Starts three nodes whose value of a key is that of the key that `next` names, if any.
async fn dependent(next: fn(&str) -> Option<String>) -> Cluster {
    let mut cluster = Cluster::start(0).await;
    for name in ["n1", "n2", "n3"] {
        let client = Arc::new(OnceLock::<Client>::new());
        let own = client.clone();
        let load = move |key: Key| {
            let client = own.get().unwrap().clone();
            async move {
                let Some(other) = next(key.as_str()) else { return Ok(Bytes::from(key.to_string())) };
                fetch(&client, &other)
                    .await
                    .map(|(_, text)| text.into())
                    .map_err(|error| UpdateError::Failed(error.to_string()))
            }
        };
        cluster.add(name, Memory::new(load)).await;
        client.set(cluster.client(name)).ok().unwrap();
    }
    cluster.until_whole().await;
    cluster
}

#[tokio::test]
async fn loaders_that_get_other_keys_lend_their_slots() {
    let cluster = dependent(|key| key.strip_suffix('x').map(str::to_owned)).await;
    let client = &cluster.any();
    join_all(
        (0..40)
            .map(|n| async move { assert_eq!(fetch(client, &format!("k/{n}xx")).await.unwrap().1, format!("k/{n}")) }),
    )
    .await;
}

#[tokio::test]
async fn a_cycle_of_loaders_is_an_error_from_wherever_it_is_entered() {
    let cluster = dependent(|key| Some(format!("{}{}", &key[1..], &key[..1]))).await;
    let client = cluster.any();
    for result in join_all(["s", "xy", "abc", "bca", "cab"].map(|name| fetch(&client, name))).await {
        let error = result.unwrap_err().to_string();
        assert!(error.contains("dependency cycle"), "{error}");
    }
}

#[tokio::test]
async fn a_slow_loader_is_not_restarted_and_does_not_block_other_keys() {
    let (gate, calls) = (CancellationToken::new(), Arc::new(AtomicUsize::new(0)));
    let (open, counted, mut cluster) = (gate.clone(), calls.clone(), Cluster::start(0).await);
    let load = move |key: Key| {
        counted.fetch_add(1, SeqCst);
        let gate = gate.clone();
        async move {
            if key.as_str().starts_with("slow") {
                gate.cancelled().await;
            }
            Ok(Bytes::new())
        }
    };
    cluster.add("n1", Memory::new(load)).await;
    let client = cluster.any();
    let quick = async {
        eventually("all updaters are busy", || async { calls.load(SeqCst) == 4 }).await;
        fetch(&client, "quick/1").await.unwrap();
        open.cancel();
    };
    let (slow, ()) =
        tokio::join!(join_all(["slow/1", "slow/2", "slow/3", "slow/4"].map(|name| fetch(&client, name))), quick);
    assert!(slow.iter().all(Result::is_ok));
    assert_eq!(calls.load(SeqCst), 5);
}

#[tokio::test]
async fn an_expired_result_is_loaded_once_survives_an_error_and_follows_a_deletion() {
    const ABSENCE: Duration = Duration::from_secs(1);
    let (folder, clock, mut cluster) = (tempfile::tempdir().unwrap(), WallClock::default(), Cluster::start(0).await);
    cluster.config.not_found_ttl = Some(ABSENCE);
    // The content of a database row, and how often it was read.
    let row = Arc::new(Mutex::new((Ok(Bytes::from("old")), 0)));
    let database = row.clone();
    let load = move |_: Key| {
        let (value, reads) = &mut *database.lock().unwrap();
        *reads += 1;
        let value = value.clone();
        async move {
            tokio::time::sleep(Duration::from_millis(100)).await;
            value
        }
    };
    let hour = Freshness::MaxAge(Duration::from_secs(3_600), StalePolicy::Serve);
    let files = Files::keep(load, folder.path()).unwrap().with_freshness(move |_| hour);
    let world = Arc::new(CutWorld::new(&cluster.cuts, &clock));
    let node = cluster.builder("n1").world(world).provider(Arc::new(files)).start().await.unwrap();
    let client = &node.client();
    assert_eq!(fetch(client, "row").await.unwrap().1, "old");
    clock.set_off_by(7_200_000);
    *row.lock().unwrap() = (Err(UpdateError::Unavailable("down".into())), 0);
    assert_eq!(fetch(client, "row").await.unwrap().1, "old");
    *row.lock().unwrap() = (Err(UpdateError::NotFound), 0);
    assert!(matches!(fetch(client, "row").await, Err(RouteError::NotFound { .. })));
    *row.lock().unwrap() = (Ok("new".into()), 0);
    // Wait until the cached "not found" has expired.
    tokio::time::sleep(ABSENCE).await;
    join_all((0..10).map(|n| async move {
        tokio::time::sleep(Duration::from_millis(10 * n)).await;
        assert_eq!(fetch(client, "row").await.unwrap().1, "new");
    }))
    .await;
    assert_eq!(row.lock().unwrap().1, 1);
}

/// Serves its keys through an axum router.
struct App(Memory, Router);

#[async_trait]
impl Provider for App {
    async fn has(&self, key: &Key) -> Result<bool, ProviderError> {
        self.0.has(key).await
    }

    fn keys(&self) -> BoxStream<'_, Result<Key, ProviderError>> {
        Provider::keys(&self.0)
    }

    async fn update(&self, key: &Key, context: UpdateContext) -> Result<(), UpdateError> {
        self.0.update(key, context).await
    }

    async fn remove(&self, key: &Key) -> Result<(), ProviderError> {
        Provider::remove(&self.0, key).await
    }

    async fn serve(&self, _key: &Key, request: Request<Body>) -> Result<Response<Body>, ServeError> {
        Ok(self.1.clone().oneshot(request).await.unwrap().map(provider::body))
    }
}

/// Starts two nodes that hold the key `k`.
async fn serving(router: Router) -> Cluster {
    let mut cluster = Cluster::start(0).await;
    for name in ["n1", "n2"] {
        let memory = cluster.upstream.memory();
        memory.insert(key("k"), "value");
        let node = cluster.builder(name).provider(Arc::new(App(memory.clone(), router.clone()))).start().await.unwrap();
        cluster.members.insert(name.to_owned(), Member { node, memory, clock: WallClock::default() });
    }
    cluster.until_replicated("k", 2).await;
    cluster
}

#[tokio::test]
async fn a_nested_router_gets_its_own_parameters_and_the_extensions_of_the_application() {
    let handler = |Path(name): Path<String>, Extension(number): Extension<u8>| async move { format!("{name}{number}") };
    let cluster = serving(Router::new().route("/{name}", any(handler))).await;
    let transport = cluster.any().transport_for_key(key("k"));
    let forward = move |request: Request| async move { transport.oneshot(request).await.unwrap() };
    let outer = Router::new().route("/{*path}", any(forward)).layer(Extension(7u8));
    assert_eq!(read(outer.oneshot(get("/k")).await.unwrap().map(provider::body)).await.1, "k7");
}

#[tokio::test]
async fn a_panic_fails_only_its_request_and_a_slow_write_runs_once() {
    let writes = Arc::new(AtomicUsize::new(0));
    let counted = writes.clone();
    let handler = move |Path(name): Path<String>| async move {
        assert_ne!(name, "panic");
        counted.fetch_add(1, SeqCst);
        tokio::time::sleep(Duration::from_secs(1)).await;
    };
    let cluster = serving(Router::new().route("/{name}", any(handler))).await;
    let send = |request| cluster.any().transport_for_key(key("k")).oneshot(request);
    assert_eq!(send(get("/panic")).await.unwrap().status(), StatusCode::INTERNAL_SERVER_ERROR);
    assert_eq!(send(Request::put("/k").body(provider::empty()).unwrap()).await.unwrap().status(), StatusCode::OK);
    assert_eq!((writes.load(SeqCst), cluster.any().status().await.damage_found), (1, 0));
}

#[tokio::test]
async fn a_full_node_evicts_for_an_observer_which_cannot_read_from_the_origin() {
    let ([source, data], cluster) = ([(); 2].map(|()| tempfile::tempdir().unwrap()), Cluster::start(0).await);
    let files = Files::open(FilesConfig::new(source.path().to_str().unwrap(), data.path())).unwrap();
    let node = cluster.builder("n1").configure(|config| (config.replicas, config.cache_size) = (1, 1_000_000));
    let node = node.provider(Arc::new(files)).start().await.unwrap();
    let observer = cluster
        .builder("o1")
        .configure(|config| (config.replicas, config.seeds) = (1, vec![node.address().to_string()]));
    let observer = observer.start().await.unwrap();
    for name in ["a", "b"] {
        std::fs::write(source.path().join(name), name.repeat(600_000)).unwrap();
        assert!(fetch(&observer.client(), name).await.unwrap().1 == name.repeat(600_000));
    }
}

#[tokio::test]
async fn an_expired_result_is_served_while_its_loader_hangs() {
    let (folder, cluster, calls) = (tempfile::tempdir().unwrap(), Cluster::start(0).await, AtomicUsize::new(0));
    let load = move |_: Key| {
        let is_first = calls.fetch_add(1, SeqCst) == 0;
        async move { if is_first { Ok(Bytes::from("old")) } else { std::future::pending().await } }
    };
    let files = Files::keep(load, folder.path()).unwrap();
    let files = files.with_freshness(|_| Freshness::MaxAge(Duration::ZERO, StalePolicy::Serve));
    let node = cluster.builder("n1").configure(|config| config.request_timeout = Duration::from_secs(6));
    let node = node.provider(Arc::new(files)).start().await.unwrap();
    for _ in 0..2 {
        assert_eq!(fetch(&node.client(), "row").await.unwrap().1, "old");
    }
}
