//! The cost of single operations: a hit, the miss of a large value, and a change of the members.

use std::{
    hint::black_box,
    time::{Duration, Instant},
};

use anyhow::Result;
use datad_gossip::{Cache, NodeBuilder, config::NodeConfig, testing::Cluster};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

use crate::{
    KEYS, median,
    systems::{self, Reader},
};

/// How long the members need to compare and repair all their caches.
const AFTERMATH: Duration = Duration::from_secs(3);

pub async fn compare_hits(keys: &[String]) -> Result<()> {
    let (_cluster, mut datad) = systems::datad(3, KEYS).await?;
    let mut moka = systems::moka(KEYS);
    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    for _ in 0..501 {
        ours.push(hit_nanos(&mut datad[0], keys).await?);
        theirs.push(hit_nanos(&mut moka, keys).await?);
    }
    println!("local hit: datad-gossip {:.0} ns, moka {:.0} ns", median(ours), median(theirs));
    Ok(())
}

async fn hit_nanos(reader: &mut impl Reader, keys: &[String]) -> Result<f64> {
    let began = Instant::now();
    for key in keys {
        black_box(reader.read(key).await?);
    }
    Ok(began.elapsed().as_nanos() as f64 / keys.len() as f64)
}

#[derive(Serialize, Deserialize)]
struct Item {
    sku: String,
    quantity: u64,
}

fn items() -> Vec<Item> {
    (0..10_000).map(|number| Item { sku: format!("sku-{number:06}"), quantity: number }).collect()
}

pub async fn compare_large_misses() -> Result<()> {
    let cache = Cache::<u64, Vec<Item>>::builder("items").loader(|_, _| async { anyhow::Ok(Some(items())) });
    let registered = cache.clone();
    let cluster = Cluster::with_config(3, NodeConfig::default(), move |_, node| node.cache(&registered)).await?;
    let reader = cache.at(&cluster.clients()[0]);
    let mut ours = Duration::ZERO;
    let mut json = Duration::ZERO;
    for key in 0..100 {
        let began = Instant::now();
        black_box(reader.get(&key).await?);
        ours += began.elapsed();
        let began = Instant::now();
        black_box(serde_json::from_slice::<Vec<Item>>(&serde_json::to_vec(&items())?)?);
        json += began.elapsed();
    }
    println!("a miss of 10,000 structs: {:.1?}; JSON out and in: {:.1?}", ours / 100, json / 100);
    Ok(())
}

pub async fn measure_many_types() -> Result<()> {
    println!("| caches | CPU time of a start | of a join |\n| --- | --- | --- |");
    for count in [40, 400, 1_000] {
        let build = |number| Cache::builder(format!("c{number}")).loader(|key, _| async move { anyhow::Ok(Some(key)) });
        let caches: Vec<Cache<u64, u64>> = (0..count).map(build).collect();
        let setup = move |_, node: NodeBuilder| caches.iter().fold(node, |node, cache| node.cache(cache));
        let began = cpu_time();
        let mut cluster = Cluster::with_config(3, NodeConfig::default(), setup).await?;
        tokio::time::sleep(AFTERMATH).await;
        let started = cpu_time();
        cluster.add().await?;
        tokio::time::sleep(AFTERMATH).await;
        println!("| {count} | {:.2?} | {:.2?} |", started - began, cpu_time() - started);
    }
    Ok(())
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().expect("CPU time is not negative")
}
