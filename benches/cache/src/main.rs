//! Compares the typed cache with the `groupcache` crate and Redis under Zipf traffic, and its local hit with moka's.
//! The three nodes of a system share this process, and talk over loopback. It needs `redis-server` on the path.
//!
//! ```sh
//! cargo run --release --manifest-path benches/cache/Cargo.toml
//! ```

mod systems;

use std::{
    hint::black_box,
    sync::{Arc, atomic::Ordering},
    time::Instant,
};

use anyhow::{Result, ensure};
use rand::{SeedableRng, rngs::StdRng};
use rand_distr::{Distribution, Zipf};
use tokio::task::JoinSet;

use self::systems::{LOADS, NODES, Reader};

const KEYS: u64 = 30_000;
const CALLERS: usize = 32 * NODES;
const READS_PER_CALLER: usize = 4_000;
/// The first round starts with empty caches. The median of the last three counts as warm.
const ROUNDS: usize = 8;

#[tokio::main]
async fn main() -> Result<()> {
    let keys: Arc<[String]> = (0..KEYS).map(|number| format!("user/{number:05}")).collect();
    println!("| each node holds | system | cold reads/s | warm reads/s | loads |\n| --- | --- | --- | --- | --- |");
    for (label, entries) in [("all keys", 2 * KEYS), ("80 % of keys", KEYS * 4 / 5), ("50 % of keys", KEYS / 2)] {
        let (_cluster, single) = systems::datad(entries, 1).await?;
        let (_cluster, datad) = systems::datad(entries, 2).await?;
        let groupcache = systems::groupcache(entries - KEYS / NODES as u64).await?;
        let (_server, redis) = systems::redis().await?;
        // The systems take turns, so that other load on the machine affects them alike.
        let mut rounds = Vec::new();
        for round in 0..ROUNDS {
            rounds.push([
                zipf(&single, &keys, round).await?,
                zipf(&datad, &keys, round).await?,
                zipf(&groupcache, &keys, round).await?,
                zipf(&redis, &keys, round).await?,
            ]);
        }
        for (index, system) in ["one replica", "two replicas", "groupcache", "Redis"].into_iter().enumerate() {
            let (rates, loads): (Vec<f64>, Vec<u64>) = rounds.iter().map(|round| round[index]).unzip();
            let (cold, warm, loads) = (rates[0], median(rates[ROUNDS - 3..].to_vec()), loads.iter().sum::<u64>());
            println!("| {label} | {system} | {cold:.0} | {warm:.0} | {loads} |");
        }
    }
    let ((_cluster, mut datad), mut moka) = (systems::datad(KEYS, 2).await?, systems::moka(KEYS));
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    for _ in 0..501 {
        ours.push(hit_nanos(&mut datad[0], &keys[..1_000]).await?);
        theirs.push(hit_nanos(&mut moka, &keys[..1_000]).await?);
    }
    println!("\nlocal hit: datad-gossip {:.0} ns, moka {:.0} ns", median(ours), median(theirs));
    Ok(())
}

/// Returns the reads per second and the loads of one round. All systems get the same keys in the same order.
async fn zipf(nodes: &[impl Reader], keys: &Arc<[String]>, round: usize) -> Result<(f64, u64)> {
    let (zipf, mut rng) = (Zipf::new(KEYS as f64, 0.99)?, StdRng::seed_from_u64(round as u64));
    let mut draw = |_| zipf.sample(&mut rng) as usize - 1;
    let orders: Vec<Vec<usize>> = (0..CALLERS).map(|_| (0..READS_PER_CALLER).map(&mut draw).collect()).collect();
    let (began, mut callers) = (Instant::now(), JoinSet::new());
    for (order, mut node) in orders.into_iter().zip(nodes.iter().cloned().cycle()) {
        let keys = keys.clone();
        callers.spawn(async move {
            for index in order {
                ensure!(node.read(&keys[index]).await?.starts_with(&keys[index]), "wrong value");
                tokio::task::coop::consume_budget().await;
            }
            Ok(())
        });
    }
    callers.join_all().await.into_iter().collect::<Result<()>>()?;
    Ok(((CALLERS * READS_PER_CALLER) as f64 / began.elapsed().as_secs_f64(), LOADS.swap(0, Ordering::Relaxed)))
}

async fn hit_nanos(reader: &mut impl Reader, keys: &[String]) -> Result<f64> {
    let began = Instant::now();
    for key in keys {
        black_box(reader.read(key).await?);
    }
    Ok(began.elapsed().as_nanos() as f64 / keys.len() as f64)
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
