//! The table of results.

use crate::{Way, turn::Turn};

pub(crate) const HEAD: &str = "\
| what is sent | through | calls a second | relative to ractor | median | 99 % |
| --- | --- | --- | --- | --- | --- |";

/// The name of the baseline starts with this.
const COMPARED: &str = "ractor";

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_unstable_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Prints a row for each system. Every round runs them in the same order.
pub(crate) fn print(sent: &str, ways: &[Way], rounds: &[Vec<Turn>]) {
    let compared = ways.iter().position(|way| way.name.starts_with(COMPARED));
    for (place, way) in ways.iter().enumerate() {
        let of = |value: fn(&Turn) -> f64| median(rounds.iter().map(|round| value(&round[place])));
        let speed = of(|turn| turn.speed);
        let ratio = compared.map_or_else(
            || "-".to_owned(),
            |other| format!("{:.2}", median(rounds.iter().map(|round| round[place].speed / round[other].speed))),
        );
        let half = of(|turn| turn.median.as_secs_f64() * 1e6);
        let longest = of(|turn| turn.longest.as_secs_f64() * 1e6);
        println!("| {sent} | {} | {speed:.0} | {ratio} | {half:.0} µs | {longest:.0} µs |", way.name);
    }
}
