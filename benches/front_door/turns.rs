//! Alternates between the two sides and compares adjacent turns, so that background noise affects both.

use std::time::Instant;

use crate::process::{self, Process};

/// What is compared, and how its rate is written.
pub(crate) struct Row<'a> {
    pub(crate) what: &'a str,
    /// The programs of the other side.
    pub(crate) beside: &'a str,
    pub(crate) show: fn(f64) -> String,
}

/// One side: the processes that serve, and what its clients do in one turn.
pub(crate) struct Side<'a, F> {
    /// Empty if their CPU time cannot be measured.
    pub(crate) servers: &'a [&'a Process],
    /// Gets the number of the turn, and returns how much was done, in any unit.
    pub(crate) turn: F,
}

/// One turn.
struct Turn {
    done: f64,
    seconds: f64,
    /// The processor time of the servers.
    processor: f64,
}

impl Turn {
    fn rate(&self) -> f64 {
        self.done / self.seconds
    }
}

impl<F: FnMut(u32) -> f64> Side<'_, F> {
    fn take(&mut self, number: u32) -> Turn {
        let (before, started) = (process::cpu_seconds(self.servers), Instant::now());
        let done = (self.turn)(number);
        let seconds = started.elapsed().as_secs_f64();
        Turn { done, seconds, processor: process::cpu_seconds(self.servers) - before }
    }
}

pub(crate) fn print_head() {
    line(["", "baseline", "cluster", "baseline", "speed (min, max)", "CPU time"]);
}

pub(crate) fn line([what, beside, ours, theirs, speed, processor]: [&str; 6]) {
    let line = format!("{what:36}{beside:20}{ours:>12}{theirs:>12}   {speed:22}{processor:>14}");
    println!("{}", line.trim_end());
}

/// Runs both sides in turn. Prints their median rates, the cluster's relative speed, and its relative CPU time for the
/// same work.
pub(crate) fn compare(
    row: &Row<'_>,
    rounds: u32,
    mut ours: Side<'_, impl FnMut(u32) -> f64>,
    mut theirs: Side<'_, impl FnMut(u32) -> f64>,
) {
    let (ours, theirs): (Vec<Turn>, Vec<Turn>) =
        (0..rounds).map(|number| (ours.take(number), theirs.take(number))).unzip();
    let rate = |turns: &[Turn]| (row.show)(median(&sorted(turns.iter().map(Turn::rate))));
    let speed = sorted(ours.iter().zip(&theirs).map(|(ours, theirs)| ours.rate() / theirs.rate()));
    let speed = format!("{:.2} ({:.2}, {:.2})", median(&speed), speed[0], speed[speed.len() - 1]);
    // Summed over all turns, because the resolution is 10 ms.
    let each = |turns: &[Turn]| {
        turns.iter().map(|turn| turn.processor).sum::<f64>() / turns.iter().map(|turn| turn.done).sum::<f64>()
    };
    let processor = each(&ours) / each(&theirs);
    let processor = if processor.is_finite() { format!("{processor:.1}") } else { "-".to_owned() };
    line([row.what, row.beside, &rate(&ours), &rate(&theirs), &speed, &processor]);
}

/// The median of any values.
pub(crate) fn median_of(values: Vec<f64>) -> f64 {
    median(&sorted(values.into_iter()))
}

fn sorted(values: impl Iterator<Item = f64>) -> Vec<f64> {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values
}

fn median(sorted: &[f64]) -> f64 {
    f64::midpoint(sorted[(sorted.len() - 1) / 2], sorted[sorted.len() / 2])
}
