//! An origin that hangs: it blocks only its own keys, and a fetch without a waiting request ends.

use std::time::Duration;

use datad_gossip::config::NodeConfig;
use http::StatusCode;
use tokio::{task::JoinSet, time::Instant};

use crate::common::{Cluster, DEADLINE, eventually, fetch, key, quick};

const NODES: usize = 3;
const HANGING: usize = 40;

fn config(stalled: Duration) -> NodeConfig {
    let mut config = quick();
    config.fetch_stall_timeout = stalled;
    config
}

/// A cluster whose updaters are all taken by keys of an origin that hangs, with the requests for
/// these keys.
async fn stuck(config: NodeConfig) -> (Cluster, JoinSet<()>) {
    let updaters = config.updaters;
    let cluster = Cluster::with_config(NODES, config).await;
    cluster.upstream.hang(Some("a/"));
    let mut askers = JoinSet::new();
    for number in 0..HANGING {
        let client = cluster.client(["n1", "n2", "n3"][number % NODES]);
        askers.spawn(async move {
            let _ = fetch(&client, &format!("a/{number}")).await;
        });
    }
    eventually("all updaters are taken", || async { cluster.upstream.stuck() == NODES * updaters }).await;
    (cluster, askers)
}

#[tokio::test]
async fn keys_of_another_origin_are_served_while_forty_hang_at_one() {
    let config = config(DEADLINE);
    let (patience, updaters) = (config.request_timeout, config.updaters);
    let (cluster, _askers) = stuck(config).await;
    let mut asked = JoinSet::new();
    for number in 0..12 {
        let (client, text) = (cluster.client(["n1", "n2", "n3"][number % NODES]), format!("b/{number}"));
        cluster.upstream.put(&text, "value");
        asked.spawn(async move {
            let began = Instant::now();
            (fetch(&client, &text).await.unwrap(), began.elapsed())
        });
    }
    while let Some(answer) = asked.join_next().await {
        let (answer, took) = answer.unwrap();
        assert_eq!(answer, (StatusCode::OK, "value".to_owned()));
        assert!(took < patience / 2, "{took:?}");
    }
    eventually("the origin that hangs has the updaters that no other origin needs", || async {
        cluster.upstream.stuck() == NODES * updaters
    })
    .await;
}

#[tokio::test]
async fn a_fetch_that_no_request_waits_for_ends_unless_the_key_is_pinned() {
    let mut config = config(Duration::from_secs(1));
    config.request_timeout = Duration::from_secs(5);
    let (cluster, mut askers) = stuck(config).await;
    cluster.any().pin(&key("a/pinned"), Some(1)).await.unwrap();
    askers.shutdown().await;
    eventually("only the pinned key is fetched", || async { cluster.upstream.stuck() == 1 }).await;
    let asks = cluster.upstream.asks();
    cluster.upstream.put("b/0", "value");
    assert_eq!(fetch(&cluster.any(), "b/0").await.unwrap().0, StatusCode::OK);
    assert_eq!((cluster.upstream.asks(), cluster.upstream.stuck()), (asks + 1, 1));
    eventually("no other claim is left", || async { cluster.any().status().await.fetching == 1 }).await;
    cluster.upstream.put("a/0", "value");
    cluster.upstream.hang(None);
    assert_eq!(fetch(&cluster.any(), "a/0").await.unwrap().0, StatusCode::OK, "no failure is remembered");
}
