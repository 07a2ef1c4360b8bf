//! One timed run of a system.

use std::time::Duration;

use anyhow::ensure;
use futures::future::try_join_all;
use tokio::time::Instant;

use crate::{Load, Way};

/// The results of a run.
pub(crate) struct Turn {
    /// Calls per second.
    pub(crate) speed: f64,
    /// The median latency.
    pub(crate) median: Duration,
    /// The 99th percentile of the latency.
    pub(crate) longest: Duration,
}

/// Runs `at_once` callers in a closed loop.
pub(crate) async fn take(way: &Way, load: &Load, at_once: usize, time: Duration) -> anyhow::Result<Turn> {
    let begin = Instant::now();
    let callers = (0..at_once).map(|_| {
        let (call, load) = (way.call.clone(), load.clone());
        let caller = async move {
            let mut times = Vec::new();
            while begin.elapsed() < time {
                let sent = Instant::now();
                let reply = call(load.clone()).await?;
                times.push(sent.elapsed());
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
