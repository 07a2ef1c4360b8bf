//! 5: updates that run at once are at most as many as there are updaters, and at most one for each
//! key. With a closure as the origin, the limit is up to twice as high (see `displaced`).

use datad_gossip::key::Key;

use crate::model::{Running, Violation};

/// Returns how many updates may run on `machine` beyond its `updaters` if its origin is a closure. A slow closure loses its
/// slot and keeps running. Its time counts from before the provider is called, so any running one may have lost its slot.
pub(crate) fn displaced(running: &[Running], machine: usize, updaters: usize) -> usize {
    running.iter().filter(|update| update.machine == machine && update.upstream).count().min(updaters)
}

/// Checks an update of `key` that begins on `machine` while others run.
///
/// # Errors
/// There are too many.
pub fn check(running: &[Running], machine: usize, key: &Key, updaters: usize) -> Result<(), Violation> {
    let here = || running.iter().filter(|other| other.machine == machine);
    if here().any(|other| other.key == *key) {
        return Err(Violation::safety(5, format!("machine {machine} runs two concurrent updates of {key}")));
    }
    if here().count() >= updaters {
        return Err(Violation::safety(5, format!("machine {machine} runs more than {updaters} concurrent updates")));
    }
    Ok(())
}
