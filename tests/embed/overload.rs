//! Real nodes under more load than they can take.

use std::time::Duration;

use datad_gossip::{CallError, actor, config::NodeConfig, testing::Cluster};
use futures::{StreamExt, stream::FuturesUnordered};
use serde::{Deserialize, Serialize};
use tokio::{task::JoinSet, time::sleep};

use crate::counter::patient;

#[derive(Default, Serialize, Deserialize)]
struct Printer(usize);

#[actor(name = "printer", id = u64)]
impl Printer {
    async fn print(&mut self, page: String) -> usize {
        self.0 += page.len();
        self.0
    }

    async fn jam(&self, page: String) -> usize {
        sleep(Duration::from_secs(3_600)).await;
        page.len()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "it takes over a minute"]
async fn nodes_whose_tasks_wait_seconds_for_their_turn_stay_together() {
    let cluster = Cluster::with_config(3, NodeConfig::default(), |_, node| node.in_memory::<Printer>()).await.unwrap();
    let printers = Vec::from_iter((0..30).map(|id| Printer::at(&cluster.client(0), &id)));
    for printer in &printers {
        printer.print("first".to_owned()).await.unwrap();
    }
    let mut requests = JoinSet::new();
    for _ in 0..300 {
        requests.spawn(async {
            for _ in 0..45 {
                std::thread::sleep(Duration::from_millis(10));
                tokio::task::yield_now().await;
            }
        });
    }
    while requests.join_next().await.is_some() {
        assert!(cluster.clients().iter().all(|client| client.view().alive().count() == 3));
    }
    for printer in &printers {
        assert_eq!(printer.print(String::new()).await, Ok(5));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "it takes gigabytes"]
async fn an_actor_that_fills_the_limit_in_bytes_locks_out_no_other() {
    for (callers, refusal) in
        [(1, "too many calls of this node wait"), (2, "too many calls wait for this node's actors")]
    {
        let cluster = Cluster::with_config(callers, patient(), |_, node| node.in_memory::<Printer>()).await.unwrap();
        let printer = |node, id| Printer::at(&cluster.client(node), &id);
        let page = "x".repeat(250_000);
        let mut calls =
            FuturesUnordered::from_iter((0..2_200).map(|number| printer(number % callers, 0).jam(page.clone())));
        let refused = calls.next().await.unwrap();
        let Err(CallError::NotApplied(text)) = &refused else { panic!("{refused:?}") };
        assert!(text.contains(refusal) && text.contains("512 MiB"), "{text}");
        for id in 1..10 {
            assert_eq!(printer(0, id).print(page.clone()).await, Ok(250_000));
        }
    }
}
