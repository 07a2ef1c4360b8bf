//! Key actors keep their state and their callers under load.

use std::{sync::Arc, time::Duration};

use datad_gossip::{Client, MessageError, NodeBuilder, providers::Memory, testing::Cluster};
use tokio::task::JoinSet;

use crate::{
    common::{eventually, name},
    counter::{Counter, Load, Probe, Request, add, keys, patient},
};

fn probe(handle_ms: u64, stop_ms: u64) -> Arc<Probe> {
    let [handle_time, stop_time] = [handle_ms, stop_ms].map(Duration::from_millis);
    Arc::new(Probe { handle_time, stop_time, ..Probe::default() })
}

fn hosting<const VERSION: u16, const SAVES: bool>(node: NodeBuilder, probe: &Arc<Probe>) -> NodeBuilder {
    let probe = probe.clone();
    node.actor(move || Counter::<VERSION, SAVES>(probe.clone()))
}

async fn cluster(nodes: usize, probe: &Arc<Probe>) -> Cluster {
    let probe = probe.clone();
    Cluster::with_config(nodes, patient(), move |_, node| hosting::<1, false>(node, &probe)).await.unwrap()
}

async fn assert_counted(client: &Client, counters: usize, load: Load) {
    assert_eq!(load.finish().await, add::<Counter>(client, counters, 0).await);
    assert_eq!(client.actor_state_losses(), 0);
}

#[tokio::test]
async fn long_queues_survive_a_join_a_stop_and_a_drain() {
    let mut cluster = cluster(3, &probe(50, 0)).await;
    let load = Load::start(&cluster.client(0), 12, 30);
    cluster.add().await.unwrap();
    cluster.stop(2).await;
    assert!(cluster.client(0).drain(cluster.node(1).name(), false, None).await.unwrap().left);
    cluster.kill(1).await;
    assert_counted(&cluster.client(0), 12, load).await;
}

#[tokio::test]
async fn a_successor_waits_for_a_slow_handler_and_a_slow_stop() {
    let probe = probe(1_200, 1_500);
    let mut cluster = cluster(2, &probe).await;
    let load = Load::start(&cluster.client(0), 12, 1);
    cluster.add().await.unwrap();
    assert!(cluster.client(0).drain(cluster.node(1).name(), false, None).await.unwrap().left);
    assert_counted(&cluster.client(0), 12, load).await;
    let stopped: Vec<_> = probe.stopping.lock().unwrap().iter().cloned().collect();
    assert!(!stopped.is_empty() && probe.saved.lock().unwrap().keys().eq(&stopped), "no post_stop was cut off");
}

#[tokio::test]
async fn three_nodes_grow_to_nine_at_once() {
    let mut cluster = cluster(3, &probe(200, 100)).await;
    let observer = cluster.builder(name("observer")).join().await.unwrap();
    let load = Load::start(&observer, 30, 1);
    cluster.add_many(6).await.unwrap();
    assert_counted(&cluster.client(8), 30, load).await;
}

#[tokio::test]
async fn a_thousand_slow_actors_move() {
    let mut cluster = cluster(2, &probe(0, 200)).await;
    add::<Counter>(&cluster.client(0), 2_000, 1).await;
    cluster.stop(1).await;
    assert_eq!(add::<Counter>(&cluster.client(0), 2_000, 0).await, 2_000);
}

#[tokio::test]
async fn other_versions_take_no_actor_until_its_own_version_is_gone() {
    let probe = probe(50, 0);
    let setup = move |number, node: NodeBuilder| match number {
        0 => hosting::<1, false>(node, &probe),
        1 => hosting::<2, false>(node, &probe),
        _ => node.provider(Arc::new(Memory::default())),
    };
    let mut cluster = Cluster::with_config(1, patient(), setup).await.unwrap();
    let load = Load::start(&cluster.client(0), 12, 1);
    cluster.add_many(2).await.unwrap();
    let newer = cluster.client(1).actor::<Counter<2>>(&keys(1).next().unwrap());
    let error = newer.ask(Request::Add(1)).await.unwrap_err();
    assert!(error.to_string().contains("runs as version 1 on node-0"), "{error}");
    cluster.stop(2).await;
    cluster.restart(1).await.unwrap();
    let acknowledged = load.finish().await;
    cluster.stop(0).await;
    assert_eq!(add::<Counter<2>>(&cluster.client(1), 12, 0).await, acknowledged);
}

#[tokio::test]
async fn a_successor_waits_for_the_save_after_an_idle_stop() {
    let probe = probe(0, 1_500);
    let shared = probe.clone();
    let cluster = Cluster::start(1, move |_, node| hosting::<1, true>(node, &shared)).await.unwrap();
    add::<Counter<1, true>>(&cluster.client(0), 1, 5).await;
    eventually("it stops", || async { !probe.stopping.lock().unwrap().is_empty() }).await;
    assert_eq!(add::<Counter<1, true>>(&cluster.client(0), 1, 0).await, 5);
}

#[tokio::test]
async fn full_mailboxes_block_no_other_actor() {
    let probe = probe(0, 0);
    let (cluster, closed) = (cluster(1, &probe).await, probe.gate.write().await);
    let (observer, mut waiting) = (cluster.builder(name("observer")).join().await.unwrap(), JoinSet::new());
    for key in (0..500).flat_map(|_| keys(25).skip(20)) {
        let busy = observer.actor::<Counter>(&key);
        waiting.spawn(async move { busy.ask(Request::Wait).await.unwrap() });
    }
    eventually("they are busy", || async { probe.running.lock().unwrap().len() == 5 }).await;
    assert_eq!(add::<Counter>(&observer, 20, 1).await, 20);
    assert!(waiting.try_join_next().is_none());
    drop(closed);
    waiting.join_all().await;
}

#[tokio::test]
async fn every_kind_of_loss_is_counted() {
    let probe = probe(0, 0);
    let (shared, _closed) = (probe.clone(), probe.gate.write().await);
    let setup = move |_, node| {
        hosting::<1, false>(node, &shared)
            .handoff_timeout(Duration::from_millis(500))
            .grace_period(Duration::from_millis(500))
    };
    let mut cluster = Cluster::with_config(2, patient(), setup).await.unwrap();
    let client = cluster.client(0);
    let mut theirs = keys(100).skip(2).filter(|key| client.view().ring().owners(key, 1).eq([cluster.node(1).name()]));
    client.actor::<Counter>(&theirs.next().unwrap()).ask(Request::Add(1)).await.unwrap();
    cluster.kill(1).await;
    eventually("the death is counted", || async { client.actor_state_losses() == 1 }).await;

    let actor = client.actor::<Counter>(&keys(2).last().unwrap());
    let error = actor.ask(Request::Panic).await.unwrap_err();
    assert!(matches!(&error, MessageError::Handler { reason, .. } if reason.contains("as requested")), "{error}");
    actor.ask(Request::Add(1)).await.unwrap();
    assert_eq!(client.actor_state_losses(), 2);

    // One actor hangs, and the other has no successor.
    let mut hanging = Box::pin(actor.ask(Request::Wait));
    assert!(futures::poll!(&mut hanging).is_pending());
    add::<Counter>(&client, 1, 1).await;
    cluster.stop(0).await;
    assert!(hanging.await.is_err());
    assert_eq!(client.actor_state_losses(), 4);
}

#[tokio::test]
async fn actors_may_call_each_other_but_not_in_a_cycle() {
    let cluster = cluster(2, &probe(0, 0)).await;
    let first = cluster.client(0).actor::<Counter>(&keys(1).next().unwrap());
    first.ask(Request::Forward(keys(6).skip(1).collect())).await.unwrap();
    for length in [1, 6] {
        let error = first.ask(Request::Forward(keys(length).collect())).await.unwrap_err().to_string();
        assert!(error.contains("form a cycle") && error.contains("(counter/0)"), "{error}");
    }
}

#[tokio::test]
async fn a_deferred_reply_is_no_part_of_a_cycle() {
    let cluster = cluster(2, &probe(2_000, 0)).await;
    let (client, all) = (cluster.client(0), Vec::from_iter(keys(16)));
    let call = async |pair: &[_]| client.actor::<Counter>(&pair[0]).ask(Request::Call(pair[1].clone())).await.unwrap();
    futures::future::join_all(all.chunks(2).map(call)).await;
    assert!(cluster.clients().iter().all(|client| client.actor_state_losses() == 0));
}
