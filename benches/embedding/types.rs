//! An application with one type of each kind that a feature names, or with nine if `many` is on. With all three kinds, it prints the
//! time of a local cache hit and of a call.
#![allow(unused, reason = "each set of features uses only some of the types")]

use std::{
    pin::Pin,
    time::{Duration, Instant},
};

use datad_gossip::{
    Activation, Cache, Client, Durable, KeyActor, NodeBuilder,
    config::NodeConfig,
    durable_actors::{Context, MemoryStore},
    key::Key,
    ractor::{self, Actor, ActorProcessingErr, ActorRef, RpcReplyPort},
    testing::Cluster,
};

const NAMES: [&str; 9] = ["a", "b", "c", "d", "e", "f", "g", "h", "i"];
const DURABLE_NAMES: [&str; 9] = ["r", "s", "t", "u", "v", "w", "x", "y", "z"];

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Value<const N: usize> {
    name: String,
    count: u64,
}

struct Counter<const N: usize>;

struct Add<const N: usize>(u64, RpcReplyPort<Value<N>>);

impl<const N: usize> ractor::Message for Add<N> {}

impl<const N: usize> Actor for Counter<N> {
    type Msg = Add<N>;
    type State = Value<N>;
    type Arguments = Activation<Value<N>>;

    async fn pre_start(&self, _: ActorRef<Add<N>>, start: Self::Arguments) -> Result<Value<N>, ActorProcessingErr> {
        Ok(start.memory.unwrap_or_default())
    }

    async fn handle(&self, _: ActorRef<Add<N>>, add: Add<N>, value: &mut Value<N>) -> Result<(), ActorProcessingErr> {
        value.count += add.0;
        let _ = add.1.send(value.clone());
        Ok(())
    }
}

impl<const N: usize> KeyActor for Counter<N> {
    type Request = u64;
    type Reply = Value<N>;
    type Memory = Value<N>;
    const NAME: &str = NAMES[N];

    fn message(amount: u64, reply: RpcReplyPort<Value<N>>) -> Add<N> {
        Add(amount, reply)
    }

    fn hand_over(reply: RpcReplyPort<Value<N>>) -> Option<Add<N>> {
        Some(Add(0, reply))
    }
}

impl<const N: usize> Durable for Value<N> {
    const NAME: &str = DURABLE_NAMES[N];
    type Id = u64;
    type Request = u64;
    type Reply = Self;

    async fn handle(&mut self, amount: u64, _: &Context) -> anyhow::Result<Self> {
        self.count += amount;
        Ok(self.clone())
    }
}

fn register<const N: usize>(mut node: NodeBuilder, store: &MemoryStore) -> NodeBuilder {
    if const { cfg!(feature = "cache") } {
        let cache = Cache::<u64, Value<N>>::builder(NAMES[N]);
        node = node.cache(&cache.loader(|_, _| async { anyhow::Ok(Some(Value::default())) }));
    }
    if const { cfg!(feature = "actor") } {
        node = node.actor(|| Counter::<N>);
    }
    if const { cfg!(feature = "durable") } {
        node = node.durable::<Value<N>>(store.clone());
    }
    node
}

async fn call<const N: usize>(client: &Client) -> anyhow::Result<()> {
    #[cfg(feature = "cache")]
    {
        let cache = client.cache::<u64, Value<N>>(NAMES[N]).unwrap();
        cache.get(&1).await?;
        cache.invalidate(&1).await?;
    }
    #[cfg(feature = "actor")]
    client.actor::<Counter<N>>(&Key::new("1")?).ask(1).await?;
    #[cfg(feature = "durable")]
    client.durable::<Value<N>>(&1).ask(1).await?;
    Ok(())
}

/// Prints the mean time of a call to 100 keys in turn, in the median round of two seconds.
async fn measure(name: &str, call: impl AsyncFn(u64) -> bool) {
    let mut rounds = Vec::new();
    let end = Instant::now() + Duration::from_secs(2);
    while Instant::now() < end {
        let start = Instant::now();
        for key in 0..100 {
            assert!(call(key).await);
        }
        rounds.push(start.elapsed() / 100);
    }
    rounds.sort();
    println!("{name}: {} ns", rounds[rounds.len() / 2].as_nanos());
}

async fn measure_calls(nodes: usize, client: &Client) -> anyhow::Result<()> {
    let cache = client.cache::<u64, Value<0>>(NAMES[0]).unwrap();
    let keys = (0..100).map(|key| Key::new(key.to_string())).collect::<Result<Vec<_>, _>>()?;
    let actor = async |key| client.actor::<Counter<0>>(&keys[key as usize]).ask(1).await.is_ok();
    let durable = async |key| client.durable::<Value<0>>(&key).ask(1).await.is_ok();
    measure(&format!("{nodes} nodes, local hit"), async |key| cache.get(&key).await.is_ok()).await;
    measure(&format!("{nodes} nodes, actor call"), actor).await;
    measure(&format!("{nodes} nodes, durable call"), durable).await;
    Ok(())
}

type Register = fn(NodeBuilder, &MemoryStore) -> NodeBuilder;
type Call = fn(&Client) -> Pin<Box<dyn Future<Output = anyhow::Result<()>> + '_>>;

const fn of<const N: usize>() -> (Register, Call) {
    (register::<N>, |client| Box::pin(call::<N>(client)))
}

#[cfg(not(feature = "many"))]
const TYPES: &[(Register, Call)] = &[of::<0>()];
#[cfg(feature = "many")]
const TYPES: &[(Register, Call)] =
    &[of::<0>(), of::<1>(), of::<2>(), of::<3>(), of::<4>(), of::<5>(), of::<6>(), of::<7>(), of::<8>()];

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    for nodes in [1, 3] {
        let store = MemoryStore::default();
        let setup = move |_, node| TYPES.iter().fold(node, |node, (register, _)| register(node, &store));
        let cluster = Cluster::with_config(nodes, NodeConfig::default(), setup).await?;
        let client = cluster.client(0);
        for (_, call) in TYPES {
            call(&client).await?;
        }
        #[cfg(all(feature = "cache", feature = "actor", feature = "durable"))]
        measure_calls(nodes, &client).await?;
    }
    Ok(())
}
