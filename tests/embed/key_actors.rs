//! Actors of keys: one instance in the cluster, wherever its node goes.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};

use datad_gossip::{
    Activation, KeyActor, MessageError,
    key::Key,
    ractor::{Actor, ActorProcessingErr, ActorRef, Message, RpcReplyPort},
};
use serde::{Deserialize, Serialize};

use crate::{
    allowance,
    common::{Cluster, DEADLINE, Member, cut::WallClock, eventually, key},
};

/// All instances that run in this test: key, node, fence.
type Running = Arc<Mutex<BTreeSet<(Key, String, u64)>>>;

/// Counts the requests for its key.
struct Counter {
    node: String,
    running: Running,
}

#[derive(Serialize, Deserialize, PartialEq)]
enum Wish {
    Count,
    Fail,
}

enum Order {
    Wish(Wish, RpcReplyPort<(u64, u64)>),
    HandOver(RpcReplyPort<u64>),
}

impl Message for Order {}

struct State {
    count: u64,
    me: (Key, String, u64),
    running: Running,
}

impl Drop for State {
    fn drop(&mut self) {
        self.running.lock().unwrap().remove(&self.me);
    }
}

impl Actor for Counter {
    type Msg = Order;
    type State = State;
    type Arguments = Activation<u64>;

    async fn pre_start(&self, _: ActorRef<Order>, begin: Activation<u64>) -> Result<State, ActorProcessingErr> {
        let me = (begin.key.clone(), self.node.clone(), begin.fence);
        self.running.lock().unwrap().insert(me.clone());
        Ok(State { count: begin.memory.unwrap_or(0), me, running: self.running.clone() })
    }

    async fn handle(&self, _: ActorRef<Order>, order: Order, state: &mut State) -> Result<(), ActorProcessingErr> {
        match order {
            Order::Wish(Wish::Count, reply) => {
                state.count += 1;
                let _ = reply.send((state.count, state.me.2));
            }
            Order::Wish(Wish::Fail, _) => return Err("as it was told".into()),
            Order::HandOver(reply) => {
                let _ = reply.send(state.count);
            }
        }
        Ok(())
    }
}

impl KeyActor for Counter {
    type Request = Wish;
    /// The count, and the number of the instance.
    type Reply = (u64, u64);
    type Memory = u64;
    const NAME: &'static str = "counter";
    const IDLE: Duration = Duration::from_secs(3);

    fn message(wish: Wish, reply: RpcReplyPort<(u64, u64)>) -> Order {
        Order::Wish(wish, reply)
    }

    fn hand_over(reply: RpcReplyPort<u64>) -> Option<Order> {
        Some(Order::HandOver(reply))
    }
}

async fn add(cluster: &mut Cluster, text: &str, running: &Running) {
    let (memory, node, running) = (cluster.upstream.memory(), text.to_owned(), running.clone());
    let builder = cluster.builder(text).provider(Arc::new(memory.clone()));
    let builder = builder.actor(move || Counter { node: node.clone(), running: running.clone() });
    let node = builder.start().await.unwrap();
    cluster.members.insert(text.to_owned(), Member { node, memory, clock: WallClock::default() });
}

async fn three(running: &Running) -> Cluster {
    let mut cluster = Cluster::start(0).await;
    for text in ["n1", "n2", "n3"] {
        add(&mut cluster, text, running).await;
    }
    cluster.until_whole().await;
    cluster
}

fn keys() -> Vec<Key> {
    (0..20).map(|number| key(&format!("session/{number}"))).collect()
}

/// Counts once for each key, each time at another node. Returns the counts with the numbers of the instances.
async fn count(cluster: &Cluster) -> Vec<(u64, u64)> {
    let clients: Vec<_> = cluster.members.values().map(|member| member.node.client()).collect();
    let asked = keys().into_iter().zip(clients.iter().cycle()).map(|(key, client)| {
        let actor = client.actor::<Counter>(&key);
        async move { actor.ask(Wish::Count).await.unwrap() }
    });
    tokio::time::timeout(DEADLINE, futures::future::join_all(asked)).await.unwrap()
}

fn counts(counted: &[(u64, u64)]) -> BTreeSet<u64> {
    counted.iter().map(|(count, _)| *count).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_has_one_actor_which_moves_with_its_memory_when_nodes_come_and_go() {
    let running = Running::default();
    let mut cluster = three(&running).await;
    let clients: Vec<_> = cluster.members.values().map(|member| member.node.client()).collect();
    let same = clients.iter().map(|client| client.actor::<Counter>(&key("one")));
    let asked = futures::future::join_all(same.map(|actor| async move { actor.ask(Wish::Count).await.unwrap().0 }));
    assert_eq!(asked.await.into_iter().collect::<BTreeSet<_>>(), [1, 2, 3].into(), "one instance for all nodes");

    assert_eq!(counts(&count(&cluster).await), [1].into());
    let nodes: BTreeSet<String> = running.lock().unwrap().iter().map(|(_, node, _)| node.clone()).collect();
    assert_eq!(nodes.len(), 3, "they are spread over {nodes:?}");

    add(&mut cluster, "n4", &running).await;
    cluster.until_whole().await;
    let counted = count(&cluster).await;
    assert_eq!(counts(&counted), [2].into(), "no count is lost when a node joins");
    let is_on_new = |running: &Running| running.lock().unwrap().iter().any(|(_, node, _)| node == "n4");
    eventually("some have moved to the new node", || async { is_on_new(&running) }).await;

    let (name, leaving) = cluster.members.pop_first().unwrap();
    leaving.node.shutdown().await;
    let counted = count(&cluster).await;
    assert_eq!(counts(&counted), [3].into(), "no count is lost when {name} stops");
    let instances =
        |running: &Running| running.lock().unwrap().iter().filter(|(key, ..)| *key != self::key("one")).count();
    eventually("each key has one instance", || async { instances(&running) == keys().len() }).await;
    eventually("instances that nobody asks end", || async { running.lock().unwrap().is_empty() }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn when_a_node_dies_its_actors_begin_anew_under_larger_numbers() {
    let running = Running::default();
    let mut cluster = three(&running).await;
    let before = count(&cluster).await;
    let on = |node: &str| -> BTreeSet<Key> {
        let running = running.lock().unwrap();
        running.iter().filter(|(_, other, _)| other == node).map(|(key, ..)| key.clone()).collect()
    };
    let (name, dead) = cluster.members.pop_first().unwrap();
    let lost = on(&name);
    drop(dead);
    let client = cluster.members.values().next().unwrap().node.client();
    let dead = datad_gossip::key::NodeName::new(name.clone()).unwrap();
    tokio::time::timeout(DEADLINE, client.view_when(|view| !view.is_alive(&dead))).await.unwrap();
    let after = count(&cluster).await;
    for (key, (before, after)) in keys().iter().zip(before.iter().zip(&after)) {
        let is_lost = lost.contains(key);
        assert_eq!(after.0, if is_lost { 1 } else { 2 }, "{key}");
        assert!(after.1 > before.1 || !is_lost && after.1 == before.1, "{key}: {before:?} {after:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_actor_that_fails_says_so_once_and_is_there_again() {
    let running = Running::default();
    let cluster = three(&running).await;
    let actor = cluster.client("n2").actor::<Counter>(&key("one"));
    assert_eq!(actor.ask(Wish::Count).await.unwrap().0, 1);
    let failed = actor.ask(Wish::Fail).await.unwrap_err();
    assert!(matches!(&failed, MessageError::Handler { reason, .. } if reason.contains("as it was told")), "{failed}");
    assert!(failed.may_have_run());
    assert_eq!(actor.ask(Wish::Count).await.unwrap().0, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_without_the_actor_say_so() {
    let cluster = Cluster::start(1).await;
    let error = cluster.client("n1").actor::<Counter>(&key("one")).ask(Wish::Count).await.unwrap_err();
    assert!(matches!(&error, MessageError::Unknown { message, .. } if message == "/counter/1"), "{error}");
    assert!(!error.may_have_run());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_example_counts_on_when_the_node_of_the_actor_stops() {
    let counted = allowance::spend_all("client/anna").await.unwrap();
    let left: Vec<Option<u32>> = counted.iter().map(|(_, left)| *left).collect();
    assert_eq!(left, (0..10).rev().map(Some).chain([None]).collect::<Vec<_>>());
    assert_ne!(counted[0].0, counted[3].0);
}
