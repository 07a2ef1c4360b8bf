//! One timed run of a system.

use std::time::Duration;

use anyhow::ensure;
use futures::future::try_join_all;
use tokio::time::Instant;

use crate::{ACTORS, Load, Way};

/// The results of a run.
pub(crate) struct Turn {
    /// Calls per second.
    pub(crate) speed: f64,
    /// The median latency.
    pub(crate) median: Duration,
    /// The 99th percentile of the latency.
    pub(crate) longest: Duration,
}

/// Runs `at_once` callers in a closed loop. Each cycles through all actors, starting at a different one.
pub(crate) async fn take(way: &Way, load: &Load, at_once: usize, time: Duration) -> anyhow::Result<Turn> {
    let begin = Instant::now();
    let callers = (0..at_once).map(|number| {
        let call = way.call.clone();
        let load = load.clone();
        let first_actor = number * ACTORS / at_once;
        let caller = async move {
            let mut times = Vec::new();
            let mut sent = Instant::now();
            while sent < begin + time {
                let reply = call((first_actor + times.len()) % ACTORS, load.clone()).await?;
                let answered = Instant::now();
                times.push(answered - sent);
                sent = answered;
                ensure!(reply == load, "it got back something else");
            }
            Ok(times)
        };
        async { tokio::spawn(caller).await? }
    });
    let mut times = try_join_all(callers).await?.concat();
    let speed = times.len() as f64 / begin.elapsed().as_secs_f64();
    times.sort_unstable();
    Ok(Turn { speed, median: times[times.len() / 2], longest: times[times.len() * 99 / 100] })
}
