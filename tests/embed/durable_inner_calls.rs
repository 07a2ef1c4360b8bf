//! What a durable handler may do to other actors by calls, and which of its errors an idempotency key records.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, Ordering::SeqCst},
};

use datad_gossip::{
    Cache, CallError, Client, NodeBuilder, durable,
    durable_actors::{Context, MemoryStore, StateId, Store},
    testing::Cluster,
};
use serde::{Deserialize, Serialize};

use crate::counter::patient;

#[derive(Default)]
struct World {
    store: MemoryStore,
    client: OnceLock<Client>,
    /// Makes the next save of a transfer a conflict.
    has_rival: AtomicBool,
    is_up: AtomicBool,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
enum Way {
    Plain,
    Resource,
    Spawned,
    Keyed,
    Repeatable,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
enum Source {
    Actor,
    Cache,
    Marked,
    Unmarked,
}

#[derive(Default, Serialize, Deserialize)]
struct Account(i64);

#[durable(name = "account", id = u64)]
impl Account {
    async fn add(&mut self, amount: i64) -> i64 {
        self.0 += amount;
        self.0
    }

    async fn transfer(&mut self, context: &Context, to: u64, amount: i64, way: Way) -> anyhow::Result<i64> {
        let world = context.resource::<Arc<World>>()?;
        self.0 -= amount;
        let credit = |client| Self::at(client, &to).add(amount);
        let balance = match way {
            Way::Plain => credit(context.client()).await?,
            Way::Resource => credit(world.client.get().unwrap()).await?,
            Way::Spawned => tokio::spawn(credit(context.client())).await??,
            Way::Keyed => credit(context.client()).once(context.idempotency_key("credit")).await?,
            Way::Repeatable => credit(context.client()).repeatable().await?,
        };
        if world.has_rival.swap(false, SeqCst) {
            let id = StateId { actor: "account", id: context.id::<u64>()?.to_string() };
            let stored = world.store.load(&id).await.unwrap();
            world.store.save(&id, stored.version, stored.state.unwrap()).await?;
        }
        Ok(balance)
    }

    async fn convert(&mut self, context: &Context, source: Source) -> anyhow::Result<i64> {
        let is_up = context.resource::<Arc<World>>()?.is_up.load(SeqCst);
        let outside = if is_up { Ok(2) } else { Err(std::io::Error::other("the service is down")) };
        self.0 += match source {
            Source::Actor => Rates::at(context.client(), "EUR").rate().await?,
            Source::Cache => *context.client().cache::<u8, i64>("rates")?.get(&0).await?.unwrap(),
            Source::Marked => outside.map_err(|error| context.temporary(error))?,
            Source::Unmarked => outside?,
        };
        Ok(self.0)
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Rates;

#[durable(name = "rates", id = str)]
impl Rates {
    async fn rate(&self) -> i64 {
        2
    }
}

/// Only a second node has [`Rates`].
async fn start() -> (Cluster, Arc<World>) {
    let world = Arc::<World>::default();
    let shared = world.clone();
    let setup = move |number, node: NodeBuilder| {
        if number > 0 {
            return node.durable::<Rates>(shared.store.clone());
        }
        let world = shared.clone();
        let rates = Cache::builder("rates").loader(move |_: u8, _| {
            let is_up = world.is_up.load(SeqCst);
            async move { if is_up { Ok(Some(2_i64)) } else { Err(anyhow::anyhow!("the database is down")) } }
        });
        node.durable::<Account>(shared.store.clone()).cache(&rates).resource(shared.clone())
    };
    let cluster = Cluster::with_config(1, patient(), setup).await.unwrap();
    world.client.set(cluster.client(0)).unwrap();
    (cluster, world)
}

#[tokio::test]
async fn a_plain_call_from_a_handler_may_only_read() {
    let (cluster, _) = start().await;
    let account = |id| Account::at(&cluster.client(0), &id);
    account(2).add(5).await.unwrap();
    for way in [Way::Plain, Way::Resource, Way::Spawned] {
        assert_eq!(account(1).transfer(2, 0, way).await, Ok(5));
        let error = account(1).transfer(2, 10, way).await.unwrap_err();
        assert!(matches!(&error, CallError::Handler(text) if text.contains("context.to")), "{way:?}: {error}");
        assert_eq!([account(1).add(0).await, account(2).add(0).await], [Ok(0), Ok(5)]);
    }
}

#[tokio::test]
async fn after_an_allowed_call_a_conflict_is_unknown_and_its_rerun_has_the_same_key() {
    let (cluster, world) = start().await;
    let account = |id| Account::at(&cluster.client(0), &id);
    account(1).add(100).await.unwrap();
    for way in [Way::Keyed, Way::Repeatable] {
        world.has_rival.store(true, SeqCst);
        assert!(matches!(account(1).transfer(2, 10, way).await, Err(CallError::Unknown(_))), "{way:?}");
    }
    for (key, expected) in [("first", 10), ("second", 20)] {
        world.has_rival.store(true, SeqCst);
        assert_eq!(account(1).transfer(3, 10, Way::Keyed).once(key).await, Ok(expected));
    }
    assert_eq!(account(1).add(0).await, Ok(80));
}

#[tokio::test]
async fn a_key_records_no_error_that_can_pass() {
    let (mut cluster, world) = start().await;
    let client = cluster.client(0);
    let convert = |source: Source| Account::at(&client, &(source as u64)).convert(source).once("event");
    let temporary = [Source::Actor, Source::Cache, Source::Marked];
    for source in temporary {
        assert!(matches!(convert(source).await, Err(CallError::NotApplied(_))), "{source:?}");
    }
    let recorded = convert(Source::Unmarked).await;
    world.is_up.store(true, SeqCst);
    cluster.add().await.unwrap();
    for source in temporary {
        assert_eq!(convert(source).await, Ok(2), "{source:?}");
    }
    assert!(recorded.is_err() && convert(Source::Unmarked).await == recorded);
}
