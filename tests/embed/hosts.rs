//! What a host of key actors does with waiting calls, restless actors, unusual values and its own health.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use datad_gossip::{
    Activation, Client, KeyActor, MessageError,
    key::Key,
    provider::{BoxError, Bytes, Handlers, Message},
    providers::Memory,
    ractor::{self, Actor, ActorRef, RpcReplyPort},
    testing::Cluster,
};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use crate::{
    common::{eventually, name},
    counter::patient,
};

#[derive(Clone, Default)]
struct Room {
    host: usize,
    listening: Arc<AtomicUsize>,
    stop_time: Duration,
}

#[derive(Serialize, Deserialize)]
enum Request {
    Listen,
    Post,
    Spin,
}

/// The host, and the number of posts.
type Reply = (usize, u64);

enum Event {
    Ask(Request, RpcReplyPort<Reply>),
    Tick,
    HandOver(RpcReplyPort<u64>),
}

impl ractor::Message for Event {}

impl Actor for Room {
    type Msg = Event;
    type State = (u64, Vec<RpcReplyPort<Reply>>);
    type Arguments = Activation<u64>;

    async fn pre_start(&self, _: ActorRef<Event>, start: Activation<u64>) -> Result<Self::State, BoxError> {
        Ok((start.memory.unwrap_or(0), Vec::new()))
    }

    async fn handle(
        &self,
        me: ActorRef<Event>,
        event: Event,
        (posts, listeners): &mut Self::State,
    ) -> Result<(), BoxError> {
        if matches!(event, Event::Tick | Event::Ask(Request::Spin, _)) {
            tokio::time::sleep(Duration::from_millis(5)).await;
            me.cast(Event::Tick).unwrap();
        }
        match event {
            Event::Ask(Request::Listen, reply) => {
                listeners.push(reply);
                self.listening.fetch_add(1, SeqCst);
            }
            Event::Ask(_, reply) => {
                *posts += 1;
                for listener in listeners.drain(..).chain([reply]) {
                    let _ = listener.send((self.host, *posts));
                }
            }
            Event::HandOver(reply) => {
                tokio::time::sleep(self.stop_time).await;
                reply.send(*posts)?;
            }
            Event::Tick => {}
        }
        Ok(())
    }
}

impl KeyActor for Room {
    type Request = Request;
    type Reply = Reply;
    type Memory = u64;
    const NAME: &'static str = "room";

    fn message(request: Request, reply: RpcReplyPort<Reply>) -> Event {
        Event::Ask(request, reply)
    }

    fn hand_over(reply: RpcReplyPort<u64>) -> Option<Event> {
        Some(Event::HandOver(reply))
    }
}

async fn rooms(nodes: usize, room: Room) -> Cluster {
    Cluster::with_config(nodes, patient(), move |host, node| {
        let room = Room { host, ..room.clone() };
        node.actor(move || room.clone()).handoff_timeout(Duration::from_secs(3))
    })
    .await
    .unwrap()
}

async fn ask(client: Client, room: usize, request: Request) -> Result<Reply, MessageError> {
    client.actor::<Room>(&Key::new(room.to_string()).unwrap()).ask(request).await
}

async fn post_to(client: &Client, rooms: usize) -> Vec<Reply> {
    join_all((0..rooms).map(|room| ask(client.clone(), room, Request::Post)))
        .await
        .into_iter()
        .map(Result::unwrap)
        .collect()
}

async fn listen(client: &Client, room: &Room, count: usize) -> JoinSet<Result<Reply, MessageError>> {
    let mut listeners = JoinSet::new();
    while listeners.len() < count {
        listeners.extend((0..5_000).map(|number| ask(client.clone(), number % 50, Request::Listen)));
        eventually("they listen", || async { room.listening.load(SeqCst) == listeners.len() }).await;
    }
    listeners
}

#[tokio::test]
async fn thousands_of_waiting_calls_block_no_other() {
    let room = Room::default();
    let cluster = rooms(2, room.clone()).await;
    let listeners = listen(&cluster.client(0), &room, 5_000).await;
    post_to(&cluster.client(0), 100).await;
    assert!(listeners.join_all().await.iter().all(Result::is_ok));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "it needs 2 GB of memory: tests/long observers"]
async fn calls_beyond_the_limit_are_refused_until_others_are_cancelled() {
    let room = Room::default();
    let cluster = rooms(1, room.clone()).await;
    let caller = cluster
        .builder(name("caller"))
        .configure(|config| config.request_timeout = Duration::from_secs(600))
        .join()
        .await
        .unwrap();
    let mut listeners = listen(&caller, &room, 200_000).await;
    // Beyond the node's limit of waiting calls, each actor has a reserve.
    listeners.extend((0..256).map(|_| ask(caller.clone(), 99, Request::Listen)));
    eventually("the reserve is full", || async { room.listening.load(SeqCst) == listeners.len() }).await;
    let error = ask(caller.clone(), 99, Request::Post).await.unwrap_err();
    assert!(error.to_string().contains("the limit is 200000"), "{error}");
    drop(listeners);
    eventually("there is room", || async { ask(caller.clone(), 99, Request::Post).await.is_ok() }).await;
}

#[tokio::test]
async fn an_actor_that_never_rests_moves_and_its_dropped_message_is_counted() {
    let mut cluster = rooms(2, Room::default()).await;
    let (host, _) = ask(cluster.client(0), 0, Request::Spin).await.unwrap();
    let stopped = cluster.client(host);
    cluster.stop(host).await;
    assert_eq!(post_to(&cluster.client(1 - host), 1).await, [(1 - host, 2)]);
    assert_eq!(stopped.actor_messages_dropped(), 1);
    assert_eq!(stopped.actor_state_losses(), 0);
}

#[tokio::test]
async fn a_shutdown_that_makes_progress_outlasts_its_timeout() {
    // Eight batches take longer than two handoff timeouts.
    let mut cluster = rooms(2, Room { stop_time: Duration::from_millis(900), ..Room::default() }).await;
    post_to(&cluster.client(0), 4_400).await;
    cluster.stop(1).await;
    assert!(post_to(&cluster.client(0), 4_400).await.iter().all(|reply| *reply == (0, 2)));
}

#[tokio::test]
async fn a_node_leaves_hosting_and_returns_without_a_loss() {
    let cluster = rooms(2, Room::default()).await;
    let observer = cluster.builder(name("observer")).join().await.unwrap();
    let posts = AtomicUsize::new(0);
    // If both are out, both host.
    for (node, is_hosting, hosts) in [(1, false, [true, false]), (0, false, [true, true]), (1, true, [false, true])] {
        cluster.client(node).set_hosting(is_hosting);
        eventually("the actors have moved", || async {
            let expected = posts.fetch_add(1, SeqCst) as u64 + 1;
            let replies = post_to(&observer, 30).await;
            assert!(replies.iter().all(|(_, posts)| *posts == expected));
            [0, 1].map(|host| replies.iter().any(|reply| reply.0 == host)) == hosts
        })
        .await;
    }
}

#[tokio::test]
async fn a_dead_host_without_actors_is_no_loss() {
    let mut cluster = rooms(2, Room::default()).await;
    cluster.kill(1).await;
    post_to(&cluster.client(0), 30).await;
    assert_eq!(cluster.client(0).actor_state_losses(), 0);
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Sample(Vec<Option<f64>>, Bytes);

impl Message for Sample {
    type Reply = Self;
    const NAME: &'static str = "sample";
}

#[tokio::test]
async fn floats_and_bytes_of_messages_arrive_as_they_were_sent() {
    let cluster = Cluster::with_config(1, patient(), |_, node| {
        node.provider(Arc::new(Memory::new(|_| async { Ok(Bytes::new()) })))
            .handlers(Handlers::new().on(|_, sample: Sample| async { Ok(sample) }))
    })
    .await
    .unwrap();
    let observer = cluster.builder(name("observer")).join().await.unwrap();
    let prices = Sample((0..1_000).map(|cents| Some(f64::from(cents) * 0.0119)).collect(), Bytes::new());
    for sample in [prices, Sample(vec![Some(f64::INFINITY)], vec![b'\n'; 250_000].into())] {
        for client in [&cluster.client(0), &observer] {
            assert!(client.call(&Key::new("k").unwrap(), sample.clone()).await.unwrap() == sample);
        }
    }
}
