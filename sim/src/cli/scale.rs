//! Measures a cluster of many nodes.

use std::{convert::identity, sync::mpsc, thread, time::Duration};

use datad_sim::{
    Script,
    run::scale::{Progress, Spread, Traffic, measure},
};
use indicatif::ProgressBar;

use super::PROGRESS_EVERY;

/// How many others each node knows when it starts.
const SEEDS: usize = 3;

pub(crate) fn tell(nodes: usize, seed: u64, plaintext: bool) -> anyhow::Result<u8> {
    let mut script = Script::default();
    script.cluster.nodes = nodes;
    script.cluster.seeds = SEEDS;
    script.cluster.plaintext = plaintext;
    script.cluster.lean = true;
    script.data.fetch_max = Duration::from_millis(50);
    script.check()?;
    // Time stands still on the thread of the run, so another one draws. It ends at `None`: a run that is stuck keeps its sender.
    let (progress, news) = mpsc::channel();
    let end = progress.clone();
    let showing = thread::spawn(move || show(news.into_iter().map_while(identity)));
    let measured = measure(seed, script, move |step| {
        let _ = progress.send(Some(step));
    });
    let _ = end.send(None);
    let _ = showing.join();
    measured.map(|_| 0).map_err(anyhow::Error::msg)
}

/// Prints the results. Shows the steps between them on a terminal, and elsewhere one of them now and then.
fn show(news: impl Iterator<Item = Progress>) {
    let bar = ProgressBar::new_spinner();
    let mut told = Duration::ZERO;
    for progress in news {
        match progress {
            Progress::At(step, now) if bar.is_hidden() && bar.elapsed() - told >= PROGRESS_EVERY => {
                told = bar.elapsed();
                eprintln!("{now:.2?}: {step}");
            }
            Progress::At(step, now) => bar.set_message(format!("{now:.2?}: {step}")),
            Progress::Spread(step, Spread { half, all }) => {
                bar.suspend(|| println!("{step}: {half:?} to reach half of the nodes, {all:?} to reach all"));
            }
            Progress::Idle(Traffic { bytes, datagrams }) => {
                bar.suspend(|| println!("an idle node sends {} KB in {datagrams} datagrams per second", bytes / 1_000));
            }
        }
    }
    bar.finish_and_clear();
}
