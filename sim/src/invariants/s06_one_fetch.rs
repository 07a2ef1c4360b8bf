//! 6: at most one fetch of a key from the upstream in flight. On one machine always; in the whole
//! cluster while it is calm, since parts of a partition may fetch the same key, and so may nodes
//! that have not found each other again yet.

use std::time::Duration;

use datad_gossip::key::Key;

use super::CALM;
use crate::model::{Running, Violation};

/// Checks a fetch of `key` that begins on `machine` while others run, after `calm` without faults.
///
/// # Errors
/// Another fetch of the key runs.
pub fn check(running: &[Running], machine: usize, key: &Key, calm: Option<Duration>) -> Result<(), Violation> {
    let mut fetches = running.iter().filter(|other| other.upstream && other.key == *key);
    match fetches.next() {
        Some(other) if calm.is_some_and(|calm| calm >= CALM) || other.machine == machine => {
            let other = other.machine;
            Err(Violation::safety(
                6,
                format!("machine {machine} started fetching {key} while machine {other} was already fetching it"),
            ))
        }
        _ => Ok(()),
    }
}
