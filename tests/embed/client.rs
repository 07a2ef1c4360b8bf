//! Clients in unusual places: without a provider, inside one, with a wrong key, and after their node has stopped.

use std::{sync::Arc, time::Duration};

use datad_gossip::{
    ClusterKey, Credentials, RouteError, config::NodeConfig, key::Key, provider::UpdateError, providers::Memory,
};
use tower::ServiceExt;

use crate::{
    common::{Cluster, eventually, fetch, get, key, quick, read},
    counter::{Counter, Request, add},
};

#[tokio::test]
async fn a_forget_ends_a_cached_absence() {
    let cluster =
        Cluster::with_config(3, NodeConfig { not_found_ttl: Some(Duration::from_secs(3_600)), ..quick() }).await;
    let client = cluster.any();
    for (text, pattern) in [("row/1", None), ("row/2", Some("row/*"))] {
        assert!(matches!(fetch(&client, text).await, Err(RouteError::NotFound { .. })));
        cluster.upstream.put(text, "created");
        match pattern {
            Some(pattern) => client.forget_matching(&key(pattern)).await.unwrap(),
            None => client.forget(&key(text)).await.unwrap(),
        };
        assert_eq!(fetch(&client, text).await.unwrap().1, "created");
    }
}

#[tokio::test]
async fn a_forget_takes_a_question_mark_literally() {
    let (cluster, keys) = (Cluster::start(1).await, [key("find?q"), key("find-q")]);
    for key in &keys {
        cluster.upstream.put(key.as_str(), "found");
        cluster.any().update(key).await.unwrap();
    }
    cluster.any().forget(&keys[0]).await.unwrap();
    let memory = &cluster.members["n1"].memory;
    eventually("it is gone", || async { memory.bytes(&keys[0]).is_none() }).await;
    assert!(memory.bytes(&keys[1]).is_some());
}

#[tokio::test]
async fn an_observer_can_map_paths_to_keys() {
    let cluster = Cluster::start(1).await;
    cluster.upstream.put("a", "value");
    let observer = cluster.builder("observer").join().await.unwrap();
    let observer = observer.with_key_of(|path| Key::from_path(path.trim_end_matches(".txt")));
    assert_eq!(observer.key_of("/a.txt").unwrap(), key("a"));
    assert_eq!(read(observer.transport().oneshot(get("/a.txt")).await.unwrap()).await.1, "value");
}

#[tokio::test]
async fn a_loader_can_ask_an_actor_on_a_node_that_owns_no_data() {
    let site = Cluster::start(0).await;
    let host = site.builder("host").actor(|| Counter::<1>(Arc::default())).start().await.unwrap();
    let builder = site.builder("store").configure(|config| config.seeds = vec![host.address().to_string()]);
    let client = builder.client();
    let provider = Memory::new(move |_| {
        let client = client.clone();
        async move { Ok::<_, UpdateError>(add::<Counter>(&client.get().await.unwrap(), 1, 1).await.to_string().into()) }
    });
    let store = builder.provider(Arc::new(provider)).start().await.unwrap();
    eventually("it has joined", || async { host.client().view().ring().nodes().len() == 2 }).await;
    for number in (1..10).map(|number| number.to_string()) {
        assert_eq!(fetch(&host.client(), &number).await.unwrap().1, number);
        assert_eq!(host.client().locate(&key(&number)).owners, [store.name().clone()]);
    }
}

#[tokio::test]
async fn a_wrong_cluster_key_is_named_as_the_cause() {
    let cluster = Cluster::start(1).await;
    let stranger = cluster.builder("stranger").credentials(Credentials::ClusterKey(ClusterKey::generate()));
    let stranger = stranger.join().await.unwrap();
    let asked = stranger.actor::<Counter>(&key("a")).ask(Request::Add(1)).await;
    for error in [fetch(&stranger, "a").await.unwrap_err().to_string(), asked.unwrap_err().to_string()] {
        assert!(error.contains("cluster key") && !error.contains("weight"), "{error}");
    }
}

#[tokio::test]
async fn the_client_of_a_stopped_node_says_so() {
    let mut cluster = Cluster::start(2).await;
    let client = cluster.client("n1");
    cluster.upstream.hang(Some(""));
    let kill = async {
        eventually("the request waits", || async { cluster.upstream.stuck() > 0 }).await;
        cluster.kill("n1");
    };
    let errors = [
        tokio::join!(fetch(&client, "a"), kill).0.unwrap_err().to_string(),
        fetch(&client, "b").await.unwrap_err().to_string(),
        client.update(&key("b")).await.unwrap_err().to_string(),
        client.actor::<Counter>(&key("b")).ask(Request::Add(1)).await.unwrap_err().to_string(),
    ];
    assert!(errors.iter().all(|error| error.contains("n1: this node has stopped")), "{errors:?}");
}
