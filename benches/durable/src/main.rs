//! What durable actors cost. All nodes run in this process, each with connections of its own to a local PostgreSQL.
//!
//! ```sh
//! export RUSTFLAGS=  # without the instrumentation of tokio that the simulator needs
//! cargo run --release --manifest-path benches/durable/Cargo.toml -- rate     # deposits, against one UPDATE each
//! cargo run --release --manifest-path benches/durable/Cargo.toml -- first    # the CPU time of a first call on ten nodes
//! cargo run --release --manifest-path benches/durable/Cargo.toml -- idle     # the memory of an idle actor
//! cargo run --release --manifest-path benches/durable/Cargo.toml -- memory   # the same for an actor in memory
//! cargo run --release --manifest-path benches/durable/Cargo.toml -- watched  # the same for a watched actor, with its stream
//! cargo run --release --manifest-path benches/durable/Cargo.toml -- watch    # how soon watchers see a write
//! cargo run --release --manifest-path benches/durable/Cargo.toml -- river    # messages from transactions, against River's jobs
//! cargo run --release --manifest-path benches/durable/Cargo.toml -- summary  # saves with a summary, and without
//! ```

mod bank;
#[allow(dead_code, reason = "the tests use more of it")]
#[path = "../../../tests/embed/postgres.rs"]
mod postgres;
mod river;
mod summaries;
mod watch;

use std::{
    ops::Range,
    time::{Duration, Instant},
};

use datad_gossip::{
    Client, Durable, actor,
    config::NodeConfig,
    durable_actors::{
        Context, MemoryStore, PostgresStore,
        deadpool_postgres::{Manager, Pool, tokio_postgres::NoTls},
    },
    testing::Cluster,
};
use rustix::time::{ClockId, clock_gettime};
use tokio::task::JoinSet;

use crate::postgres::Postgres;

const CALLERS: u64 = 64;
const ROUNDS: u64 = 5;
const TURN: Duration = Duration::from_secs(3);

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Account {
    balance: i64,
}

impl Durable for Account {
    const NAME: &str = "account";
    type Id = u64;
    type Request = i64;
    type Reply = i64;

    async fn handle(&mut self, amount: i64, _: &Context) -> anyhow::Result<i64> {
        self.balance += amount;
        Ok(self.balance)
    }
}

/// A state of 100 items, of which each call changes one.
#[derive(serde::Serialize, serde::Deserialize)]
struct Cart {
    items: Vec<Item>,
}

#[derive(serde::Serialize, serde::Deserialize)]
struct Item {
    sku: String,
    quantity: i64,
}

impl Default for Cart {
    fn default() -> Self {
        Self { items: (0..100).map(|number| Item { sku: format!("sku-{number:06}"), quantity: 1 }).collect() }
    }
}

impl Durable for Cart {
    const NAME: &str = "cart";
    type Id = u64;
    type Request = usize;
    type Reply = i64;

    async fn handle(&mut self, index: usize, _: &Context) -> anyhow::Result<i64> {
        self.items[index].quantity += 1;
        Ok(self.items[index].quantity)
    }
}

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(u64);

#[actor(name = "counter", id = u64)]
impl Counter {
    async fn add(&mut self, amount: u64) {
        self.0 += amount;
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    match std::env::args().nth(1).as_deref() {
        Some("rate") => compare_rates().await,
        Some("first") => compare_first_calls().await,
        Some("idle") => measure_idle_actors().await,
        Some("memory") => measure_actors_in_memory().await,
        Some("watched") => measure_watched_actors().await,
        Some("watch") => watch::measure(&Postgres::start().url()).await,
        Some("river") => river::compare().await,
        Some("summary") => summaries::compare().await,
        Some("serve") => bank::serve().await,
        _ => anyhow::bail!(
            "it takes one of `rate`, `first`, `idle`, `memory`, `watched`, `watch`, `river`, `summary` and `serve`"
        ),
    }
}

async fn on_postgres(nodes: usize, server: &Postgres) -> anyhow::Result<Cluster> {
    let stores: anyhow::Result<Vec<_>> = (0..nodes).map(|_| PostgresStore::connect_lazy(&server.url())).collect();
    let stores = stores?;
    let setup = move |number: usize, node: datad_gossip::NodeBuilder| {
        node.durable::<Account>(stores[number].clone()).durable::<Cart>(stores[number].clone())
    };
    Ok(Cluster::with_config(nodes, NodeConfig::default(), setup).await?)
}

async fn compare_rates() -> anyhow::Result<()> {
    let server = Postgres::start();
    let cluster = on_postgres(3, &server).await?;
    let pool = Pool::builder(Manager::new(server.url().parse()?, NoTls)).max_size(CALLERS as usize).build()?;
    let create = "CREATE TABLE accounts (id bigint PRIMARY KEY, balance bigint);
        INSERT INTO accounts SELECT generate_series(0, 9999), 0; ANALYZE accounts";
    pool.get().await?.batch_execute(create).await?;
    let clients = cluster.clients();
    call_each(&clients, 0..10_000, 1).await?;
    let cart_clients = clients.clone();
    let ask = move |caller: u64, id: u64| {
        let account = clients[caller as usize % clients.len()].durable::<Account>(&id);
        async move { Ok(account.ask(1).await?) }
    };
    let add_item = move |caller: u64, id: u64| {
        let cart = cart_clients[caller as usize % cart_clients.len()].durable::<Cart>(&id);
        async move { Ok(cart.ask(caller as usize).await?) }
    };
    compare("10,000 accounts", 10_000, ask.clone(), &pool).await?;
    compare("one account", 1, ask, &pool).await?;
    for id in 0..10_000 {
        add_item(id % CALLERS, id).await?;
    }
    compare("10,000 carts of 100 items", 10_000, add_item, &pool).await
}

async fn compare<F>(
    name: &str,
    actors: u64,
    call: impl Fn(u64, u64) -> F + Clone + Send + 'static,
    pool: &Pool,
) -> anyhow::Result<()>
where
    F: Future<Output = anyhow::Result<i64>> + Send,
{
    for _ in 0..ROUNDS {
        let pool = pool.clone();
        let ours = rate(actors, call.clone()).await?;
        let theirs = rate(actors, move |_, id| update(pool.clone(), id)).await?;
        println!("{name}: durable actors {ours:.0}/s, UPDATE {theirs:.0}/s, ratio {:.2}", ours / theirs);
    }
    Ok(())
}

async fn update(pool: Pool, id: u64) -> anyhow::Result<i64> {
    let connection = pool.get().await?;
    let sql = "UPDATE accounts SET balance = balance + 1 WHERE id = $1 RETURNING balance";
    let statement = connection.prepare_cached(sql).await?;
    Ok(connection.query_one(&statement, &[&id.cast_signed()]).await?.get(0))
}

/// Returns the deposits a second to random accounts. `deposit` gets the caller's number and the account.
async fn rate<F>(accounts: u64, deposit: impl Fn(u64, u64) -> F + Clone + Send + 'static) -> anyhow::Result<f64>
where
    F: Future<Output = anyhow::Result<i64>> + Send,
{
    let began = Instant::now();
    let mut callers = JoinSet::new();
    for caller in 0..CALLERS {
        let deposit = deposit.clone();
        callers.spawn(async move {
            let mut calls = 0.0;
            let mut random = caller;
            while began.elapsed() < TURN {
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                deposit(caller, (random >> 33) % accounts).await?;
                calls += 1.0;
            }
            anyhow::Ok(calls)
        });
    }
    Ok(callers.join_all().await.into_iter().sum::<anyhow::Result<f64>>()? / began.elapsed().as_secs_f64())
}

async fn compare_first_calls() -> anyhow::Result<()> {
    const ACTORS: u64 = 10_000;
    let server = Postgres::start();
    let cluster = on_postgres(10, &server).await?;
    for round in 0..ROUNDS {
        let ids = round * ACTORS..(round + 1) * ACTORS;
        let first = call_each(&cluster.clients(), ids.clone(), 1).await? / ACTORS as u32;
        let later = call_each(&cluster.clients(), ids, 1).await? / ACTORS as u32;
        println!("a first call {first:.0?}, a later one {later:.0?}, ratio {:.2}", first.div_duration_f64(later));
    }
    Ok(())
}

async fn measure_idle_actors() -> anyhow::Result<()> {
    const ACTORS: u64 = 100_000;
    let store = MemoryStore::default();
    let cluster =
        Cluster::with_config(3, NodeConfig::default(), move |_, node| node.durable::<Account>(store.clone())).await?;
    // Reads leave nothing in the store.
    call_each(&cluster.clients(), ACTORS..ACTORS + 1_000, 0).await?;
    let before = resident_bytes()?;
    call_each(&cluster.clients(), 0..ACTORS, 0).await?;
    println!("{} bytes for each of {ACTORS} idle actors", (resident_bytes()? - before) / ACTORS);
    Ok(())
}

async fn measure_actors_in_memory() -> anyhow::Result<()> {
    const ACTORS: u64 = 30_000;
    let cluster = Cluster::with_config(3, NodeConfig::default(), |_, node| node.in_memory::<Counter>()).await?;
    let start = async |ids: Range<u64>| {
        for id in ids {
            Counter::at(&cluster.client(0), &id).add(1).await?;
        }
        anyhow::Ok(())
    };
    start(ACTORS..ACTORS + 1_000).await?;
    let before = resident_bytes()?;
    start(0..ACTORS).await?;
    println!("{} bytes for each of {ACTORS} actors in memory", (resident_bytes()? - before) / ACTORS);
    Ok(())
}

async fn measure_watched_actors() -> anyhow::Result<()> {
    const ACTORS: u64 = 10_000;
    let store = MemoryStore::default();
    let cluster =
        Cluster::with_config(3, NodeConfig::default(), move |_, node| node.durable::<Account>(store.clone())).await?;
    let watch = async |ids: Range<u64>| {
        let mut streams = Vec::new();
        for id in ids {
            let mut stream = cluster.client(0).durable::<Account>(&id).watch();
            stream.wait_for(|_| true).await?;
            streams.push(stream);
        }
        anyhow::Ok(streams)
    };
    let _first = watch(ACTORS..ACTORS + 1_000).await?;
    let before = resident_bytes()?;
    let _streams = watch(0..ACTORS).await?;
    println!("{} bytes for each of {ACTORS} watched actors", (resident_bytes()? - before) / ACTORS);
    Ok(())
}

/// Deposits `amount` to each account, and returns the CPU time of this process for that.
async fn call_each(clients: &[Client], ids: Range<u64>, amount: i64) -> anyhow::Result<Duration> {
    let before = cpu_time()?;
    let mut callers = JoinSet::new();
    for caller in 0..CALLERS as usize {
        let client = clients[caller % clients.len()].clone();
        let ids = ids.clone().skip(caller).step_by(CALLERS as usize);
        callers.spawn(async move {
            for id in ids {
                client.durable::<Account>(&id).ask(amount).await?;
            }
            anyhow::Ok(())
        });
    }
    callers.join_all().await.into_iter().collect::<anyhow::Result<()>>()?;
    Ok(cpu_time()? - before)
}

fn cpu_time() -> anyhow::Result<Duration> {
    Ok(clock_gettime(ClockId::ProcessCPUTime).try_into()?)
}

fn resident_bytes() -> anyhow::Result<u64> {
    let pages: u64 = std::fs::read_to_string("/proc/self/statm")?.split(' ').nth(1).unwrap_or_default().parse()?;
    Ok(pages * rustix::param::page_size() as u64)
}
