//! The slowest call while a second node joins one with 50,000 actors, and while the first one then stops.

use std::{
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::{Duration, Instant},
};

use datad_gossip::{
    Activation, Client, KeyActor,
    config::NodeConfig,
    key::Key,
    ractor::{self, Actor, ActorProcessingErr, ActorRef, RpcReplyPort},
    testing::Cluster,
};
use futures::future::try_join_all;

const ACTORS: usize = 50_000;
const CALLERS: usize = 32;

struct Counter;

struct Add(usize, RpcReplyPort<usize>);

impl ractor::Message for Add {}

impl Actor for Counter {
    type Msg = Add;
    type State = usize;
    type Arguments = Activation<usize>;

    async fn pre_start(&self, _: ActorRef<Add>, start: Activation<usize>) -> Result<usize, ActorProcessingErr> {
        Ok(start.memory.unwrap_or(0))
    }

    async fn handle(
        &self,
        _: ActorRef<Add>,
        Add(amount, reply): Add,
        sum: &mut usize,
    ) -> Result<(), ActorProcessingErr> {
        *sum += amount;
        let _ = reply.send(*sum);
        Ok(())
    }
}

impl KeyActor for Counter {
    type Request = usize;
    type Reply = usize;
    type Memory = usize;
    const NAME: &'static str = "counter";

    fn message(amount: usize, reply: RpcReplyPort<usize>) -> Add {
        Add(amount, reply)
    }

    fn hand_over(reply: RpcReplyPort<usize>) -> Option<Add> {
        Some(Add(0, reply))
    }
}

pub(crate) async fn measure() -> anyhow::Result<()> {
    let mut cluster = Cluster::with_config(1, NodeConfig::default(), |_, node| node.actor(|| Counter)).await?;
    slowest_during(cluster.client(0), 1, async {}).await?;
    println!("steady: {:.1?}", slowest_during(cluster.client(0), 0, async {}).await?);
    println!("a node joins: {:.1?}", slowest_during(cluster.client(0), 0, cluster.add()).await?);
    println!("a node stops: {:.1?}", slowest_during(cluster.client(1), 0, cluster.stop(0)).await?);
    Ok(())
}

/// Calls the actors in turn during `change`, and each once more after it. Fails if one has lost its state.
async fn slowest_during(client: Client, amount: usize, change: impl Future) -> anyhow::Result<Duration> {
    let next = AtomicUsize::new(0);
    let end = AtomicUsize::new(usize::MAX);
    let call = async || {
        let mut slowest = Duration::ZERO;
        loop {
            let number = next.fetch_add(1, Relaxed);
            if number >= end.load(Relaxed) {
                return Ok(slowest);
            }
            let began = Instant::now();
            let sum = client.actor::<Counter>(&Key::new((number * 7_919 % ACTORS).to_string())?).ask(amount).await?;
            anyhow::ensure!(sum == 1, "an actor has lost its state");
            slowest = slowest.max(began.elapsed());
        }
    };
    let change = async {
        change.await;
        end.store(next.load(Relaxed) + ACTORS, Relaxed);
    };
    let ((), slowest) = futures::join!(change, try_join_all((0..CALLERS).map(|_| call())));
    Ok(slowest?.into_iter().max().unwrap_or_default())
}
