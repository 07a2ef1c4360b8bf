//! Draws several machines that stall: in turn, periodically, or one after the other. None is silent for a grace period.

use std::{ops::Range, time::Duration};

use rand::{RngExt, rngs::StdRng, seq::SliceRandom};

use super::{one_fault::STALL_MS, parts::ms};
use crate::script::{Fault, FaultKind, Name};

/// The cluster has formed by then.
const FIRST: Duration = Duration::from_secs(8);

/// Returns the stalls of some of `machines`, of which there are at least two. None begins after `end`.
pub(super) fn draw(rng: &mut StdRng, mut machines: Vec<Name>, end: Duration) -> Vec<Fault> {
    machines.shuffle(rng);
    let mut faults = Vec::new();
    let length = ms(rng, 1_000..5_000);
    match rng.random_range(0..3) {
        0 => {
            let count = rng.random_range(2..=machines.len().max(3) - 1);
            for (node, turn) in machines[..count].iter().zip(0..) {
                faults.extend(pauses(node, FIRST + length * turn..end, length, length * count as u32));
            }
        }
        1 => {
            for node in &machines[..rng.random_range(1..=machines.len())] {
                let period = length + ms(rng, 2_000..12_000);
                faults.extend(pauses(node, FIRST + ms(rng, 0..8_000)..end, length, period));
            }
        }
        _ => {
            // The first machine has stepped aside, and has stopped stalling, when the others become slow.
            let second = Duration::from_secs(1);
            faults.extend(pauses(&machines[0], FIRST..FIRST + 9 * second, second, 3 * second));
            for node in &machines[1..=rng.random_range(1..machines.len())] {
                let at = FIRST + ms(rng, 10_000..20_000);
                let kind = FaultKind::Slow { node: node.clone(), every: ms(rng, STALL_MS) };
                faults.push(Fault { at, lasts: Some(end.saturating_sub(at)), kind });
            }
        }
    }
    faults.retain(|fault| fault.at < end);
    faults.sort_by_key(|fault| fault.at);
    faults
}

fn pauses(node: &Name, time: Range<Duration>, length: Duration, period: Duration) -> impl Iterator<Item = Fault> {
    let starts = (0..).map(move |number| time.start + period * number).take_while(move |at| *at < time.end);
    starts.map(move |at| Fault { at, lasts: Some(length), kind: FaultKind::Pause { node: node.clone() } })
}
