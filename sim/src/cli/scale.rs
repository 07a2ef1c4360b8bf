//! Measures a cluster of many nodes.

use std::{sync::mpsc, thread, time::Duration};

use datad_sim::{
    Script,
    run::scale::{Measured, Spread, measure},
};
use indicatif::ProgressBar;

/// How many others each node knows when it starts.
const SEEDS: usize = 3;
/// Streams of a connection: more than an idle pair of nodes uses.
const STREAMS: u32 = 16;

pub(crate) fn tell(nodes: usize, seed: u64, plaintext: bool) -> anyhow::Result<u8> {
    let mut script = Script::default();
    (script.cluster.nodes, script.cluster.seeds, script.cluster.plaintext) = (nodes, SEEDS, plaintext);
    script.cluster.streams = STREAMS;
    script.data.fetch_max = Duration::from_millis(50);
    script.check()?;
    // Time stands still on the thread of the run, so another one draws.
    let (progress, lines) = mpsc::sync_channel(1);
    thread::spawn(move || {
        let bar = ProgressBar::new_spinner();
        lines.iter().for_each(|line| bar.set_message(line));
    });
    let measured = measure(seed, script, move |step, now| _ = progress.try_send(format!("{now:.2?}: {step}")));
    let Measured { formed, claim, death, bytes_per_second, datagrams_per_second } =
        measured.map_err(anyhow::Error::msg)?;
    println!("{:<32}{:>10}{:>10}", format!("{nodes} nodes"), "half", "all");
    let rows =
        [("see all others serve after", formed), ("know a new claim after", claim), ("notice a death after", death)];
    for (what, Spread { half, all }) in rows {
        println!("{what:<32}{half:>10?}{all:>10?}");
    }
    println!("an idle node sends {} KB in {datagrams_per_second} datagrams a second", bytes_per_second / 1_000);
    Ok(0)
}
