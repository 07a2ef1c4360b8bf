//! Compares the typed cache with the `groupcache` crate and Redis, and its local hit with moka's.
//! The nodes of a system share this process, and talk over loopback. It needs `redis-server` on the path.
//!
//! ```sh
//! export RUSTFLAGS=  # without the instrumentation of tokio that the simulator needs
//! cargo run --release --manifest-path benches/cache/Cargo.toml -- reads [ROW]   # rates and loads
//! cargo run --release --manifest-path benches/cache/Cargo.toml -- hit           # a local hit
//! cargo run --release --manifest-path benches/cache/Cargo.toml -- large         # a miss of 10,000 structs
//! cargo run --release --manifest-path benches/cache/Cargo.toml -- types         # a start and a join with many caches
//! ```

mod costs;
mod systems;

use std::{
    sync::{Arc, atomic::Ordering},
    time::Instant,
};

use anyhow::{Result, bail, ensure};
use rand::{SeedableRng, rngs::StdRng};
use rand_distr::{Distribution, Zipf};
use tokio::task::JoinSet;

use self::systems::{LOADS, Reader};

const KEYS: u64 = 30_000;
const CALLERS: usize = 96;
const READS_PER_CALLER: usize = 4_000;
/// The first round starts with empty caches. The median of the last three counts as warm.
const ROUNDS: usize = 6;

struct Row {
    name: &'static str,
    nodes: usize,
    /// The entries that each node has room for.
    room: u64,
    /// The exponent of Zipf's law. With 0, all keys are equally popular.
    skew: f64,
    keys_per_call: usize,
}

const ALL: Row = Row { name: "all", nodes: 3, room: 2 * KEYS, skew: 0.99, keys_per_call: 1 };
const ROWS: [Row; 6] = [
    ALL,
    Row { name: "four fifths", room: KEYS * 4 / 5, ..ALL },
    Row { name: "half", room: KEYS / 2, ..ALL },
    Row { name: "half, uniform", room: KEYS / 2, skew: 0.0, ..ALL },
    Row { name: "a quarter, six nodes", nodes: 6, room: KEYS / 4, ..ALL },
    Row { name: "all, get_many", keys_per_call: 100, ..ALL },
];

#[tokio::main]
async fn main() -> Result<()> {
    let keys: Arc<[String]> = (0..KEYS).map(|number| format!("user/{number:05}")).collect();
    match std::env::args().nth(1).as_deref() {
        Some("reads") => compare_reads(&keys, std::env::args().nth(2)).await,
        Some("hit") => costs::compare_hits(&keys[..1_000]).await,
        Some("large") => costs::compare_large_misses().await,
        Some("types") => costs::measure_many_types().await,
        _ => bail!("it takes one of `reads`, `hit`, `large` and `types`"),
    }
}

async fn compare_reads(keys: &Arc<[String]>, only: Option<String>) -> Result<()> {
    println!("| each node has room for | system | cold reads/s | warm reads/s | loads for each key |");
    println!("| --- | --- | --- | --- | --- |");
    for row in ROWS.iter().filter(|row| only.as_ref().is_none_or(|only| only == row.name)) {
        let (_cluster, datad) = systems::datad(row.nodes, row.room).await?;
        let groupcache = systems::groupcache(row.nodes, row.room - KEYS / row.nodes as u64).await?;
        let (_server, redis) = systems::redis(row.nodes).await?;
        // The systems take turns, so that other load on the machine affects them alike.
        let mut rounds = Vec::new();
        for round in 0..ROUNDS {
            rounds.push([
                read_round(&datad, keys, row, round).await?,
                read_round(&groupcache, keys, row, round).await?,
                read_round(&redis, keys, row, round).await?,
            ]);
        }
        for (index, system) in ["datad-gossip", "groupcache", "Redis"].into_iter().enumerate() {
            let cold = rounds[0][index].reads_per_second;
            let warm = median(rounds[ROUNDS - 3..].iter().map(|round| round[index].reads_per_second).collect());
            let loads = rounds.iter().map(|round| round[index].loads).sum::<u64>() as f64 / KEYS as f64;
            println!("| {} | {system} | {cold:.0} | {warm:.0} | {loads:.2} |", row.name);
        }
    }
    Ok(())
}

struct Round {
    reads_per_second: f64,
    loads: u64,
}

/// All systems get the same keys in the same order.
async fn read_round(nodes: &[impl Reader], keys: &Arc<[String]>, row: &Row, round: usize) -> Result<Round> {
    let zipf = Zipf::new(KEYS as f64, row.skew)?;
    let mut rng = StdRng::seed_from_u64(round as u64);
    let mut draw = |_| keys[zipf.sample(&mut rng) as usize - 1].clone();
    let orders: Vec<Vec<String>> = (0..CALLERS).map(|_| (0..READS_PER_CALLER).map(&mut draw).collect()).collect();
    let began = Instant::now();
    let mut callers = JoinSet::new();
    for (order, node) in orders.into_iter().zip(nodes.iter().cloned().cycle()) {
        callers.spawn(read_all(node, order, row.keys_per_call));
    }
    // The keys are freed after the clock has stopped.
    let _orders = callers.join_all().await.into_iter().collect::<Result<Vec<_>>>()?;
    let reads_per_second = (CALLERS * READS_PER_CALLER) as f64 / began.elapsed().as_secs_f64();
    Ok(Round { reads_per_second, loads: LOADS.swap(0, Ordering::Relaxed) })
}

async fn read_all(mut node: impl Reader, order: Vec<String>, keys_per_call: usize) -> Result<Vec<String>> {
    for keys in order.chunks(keys_per_call) {
        if let [key] = keys {
            ensure!(node.read(key).await?.starts_with(key), "wrong value");
        } else {
            let values = node.read_many(keys).await?;
            ensure!(keys.iter().zip(&values).all(|(key, value)| value.starts_with(key)), "wrong value");
        }
        tokio::task::coop::consume_budget().await;
    }
    Ok(order)
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
