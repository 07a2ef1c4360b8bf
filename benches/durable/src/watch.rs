//! How soon the watchers of a durable actor see a write, on three nodes with PostgreSQL.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use anyhow::Context;
use datad_gossip::{
    Client,
    config::NodeConfig,
    durable,
    durable_actors::{PostgresStore, SaveError, StateId, Store, Stored},
    provider::BoxError,
    testing::Cluster,
};
use futures::StreamExt;
use tokio::{task::JoinSet, time::interval};

/// 20 saves a second.
const SAVE_INTERVAL: Duration = Duration::from_millis(50);
const SAVES: u64 = 200;
const WATCHERS: usize = 10_000;
const CALLERS: u64 = 64;
const TURN: Duration = Duration::from_secs(2);

static READS: AtomicU64 = AtomicU64::new(0);

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Score(u64);

#[durable(name = "score", id = u64)]
impl Score {
    async fn raise(&mut self) {
        self.0 += 1;
    }
}

/// Counts its reads.
struct Counting(PostgresStore);

#[async_trait::async_trait]
impl Store for Counting {
    async fn load(&self, id: &StateId) -> Result<Stored, BoxError> {
        READS.fetch_add(1, Relaxed);
        self.0.load(id).await
    }

    async fn save(&self, id: &StateId, expected: u64, state: bytes::Bytes) -> Result<u64, SaveError> {
        self.0.save(id, expected, state).await
    }

    async fn delete(&self, id: &StateId, expected: u64) -> Result<u64, SaveError> {
        self.0.delete(id, expected).await
    }
}

pub(crate) async fn measure(url: &str) -> anyhow::Result<()> {
    let stores: anyhow::Result<Vec<_>> =
        (0..3).map(|_| Ok(Arc::new(Counting(PostgresStore::connect_lazy(url)?)))).collect();
    let stores = stores?;
    let cluster = Cluster::with_config(3, NodeConfig::default(), move |number, node| {
        node.durable::<Score>(stores[number].clone())
    });
    let cluster = cluster.await?;
    let clients = cluster.clients();
    let host = Score::at(&clients[0], &0).inspect().await?.node.context("the type has no host")?;
    let others = Vec::from_iter(clients.iter().filter(|client| *client.view().me() != host).cloned());
    follow(&others[0], &others[1..], 1).await?;
    follow(&others[0], &clients, WATCHERS).await?;
    for _ in 0..5 {
        let alone = rate(&clients).await?;
        let mut watched = Vec::from_iter((0..1_000).map(|id| Score::at(&clients[0], &(1_000_000 + id)).watch()));
        futures::future::join_all(watched.iter_mut().map(StreamExt::next)).await;
        println!("calls beside 1,000 watched actors: {:.2} of the rate without", rate(&clients).await? / alone);
    }
    Ok(())
}

/// Prints the times from the start of each write until its reply, and until each watcher has seen it.
async fn follow(writer: &Client, readers: &[Client], watchers: usize) -> anyhow::Result<()> {
    let score = Score::at(writer, &0);
    score.raise().await?;
    let starts = Arc::new(Mutex::new(Vec::<Instant>::new()));
    let mut streams =
        Vec::from_iter((0..watchers).map(|number| Score::at(&readers[number % readers.len()], &0).watch()));
    let firsts = futures::future::join_all(streams.iter_mut().map(StreamExt::next)).await;
    let first = firsts.into_iter().flatten().next().context("a stream has ended")??.0;
    let mut tasks = JoinSet::new();
    for mut states in streams {
        let starts = starts.clone();
        tasks.spawn(async move {
            let mut delays = Vec::new();
            while (delays.len() as u64) < SAVES {
                let seen = states.next().await.context("a stream has ended")??.0 - first;
                let now = Instant::now();
                let starts = starts.lock().expect("no panic under this lock");
                delays.extend(starts[delays.len()..seen as usize].iter().map(|start| now - *start));
            }
            anyhow::Ok(delays)
        });
    }
    tokio::time::sleep(TURN).await;
    let reads_before = READS.load(Relaxed);
    let mut waits = Vec::new();
    let mut ticks = interval(SAVE_INTERVAL);
    for _ in 0..SAVES {
        ticks.tick().await;
        let start = Instant::now();
        starts.lock().expect("no panic under this lock").push(start);
        score.raise().await?;
        waits.push(start.elapsed());
    }
    let delays: anyhow::Result<Vec<_>> = tasks.join_all().await.into_iter().collect();
    let mut delays = delays?.concat();
    let reads = READS.load(Relaxed) - reads_before;
    let wait = percentile(&mut waits, 50);
    let median = percentile(&mut delays, 50);
    let ratio = median.div_duration_f64(wait);
    let worst = percentile(&mut delays, 99);
    println!(
        "{watchers} watchers: median {median:?}, {ratio:.2} of the writer's {wait:?}; 99 % within {worst:?}; {reads} reads"
    );
    Ok(())
}

/// Returns the calls a second to actors that nobody watches.
async fn rate(clients: &[Client]) -> anyhow::Result<f64> {
    let began = Instant::now();
    let mut callers = JoinSet::new();
    for caller in 0..CALLERS {
        let score = Score::at(&clients[caller as usize % clients.len()], &(caller + 1));
        callers.spawn(async move {
            let mut calls = 0_u32;
            while began.elapsed() < TURN {
                score.raise().await?;
                calls += 1;
            }
            anyhow::Ok(calls)
        });
    }
    let calls: anyhow::Result<u32> = callers.join_all().await.into_iter().sum();
    Ok(f64::from(calls?) / began.elapsed().as_secs_f64())
}

fn percentile(times: &mut [Duration], percent: usize) -> Duration {
    *times.select_nth_unstable(times.len() * percent / 100).1
}
