//! 39: nodes that stop together leave a copy of every key on a node that stays. A pinned key without a live copy is fetched
//! after the repair delay, even while repairs are paused.

use std::time::Duration;

use datad_gossip::{config::NodeConfig, key::Key};

use super::CALM;
use crate::model::Violation;

/// Checks graceful stops in a calm cluster. `lost` is a key that was held before them, and that no running node holds now.
pub(crate) fn check_stops(lost: Option<&Key>) -> Result<(), Violation> {
    lost.map_or(Ok(()), |key| Err(Violation::safety(39, format!("nodes stopped together, and none handed off {key}"))))
}

/// Checks a cluster in which no machine has come or gone for `steady`. No running node holds or fetches the pinned key `lost`.
pub(crate) fn check_pins(lost: Option<&Key>, steady: Duration, config: &NodeConfig) -> Result<(), Violation> {
    // Repairs begin up to a quarter of the delay later.
    match lost.filter(|_| steady > config.repair_delay.mul_f64(1.25) + CALM) {
        Some(key) => Err(Violation::safety(39, format!("{key} is pinned, but has had no copy for {steady:?}"))),
        None => Ok(()),
    }
}
