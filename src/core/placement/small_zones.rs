//! Finds the zones that get far more replicas than their weight calls for, because spread wins over weights (pure).

use std::{collections::BTreeMap, fmt};

use super::ring::Ring;
use crate::key::{Key, NodeName, Zone};

/// The ratio of replica share to weight share above which a zone is too small. Hashing alone causes up to about 1.15.
const OVERLOAD: f64 = 1.3;
/// Shares are estimated from synthetic keys, so that an empty cluster gets the warning too.
const SAMPLES_PER_ZONE: usize = 1_024;
const SAMPLES_MAX: usize = 32_768;

/// A zone whose nodes fill up before the others.
#[derive(Debug)]
pub(crate) struct SmallZone {
    pub(super) zone: Zone,
    replica_share: f64,
    weight_share: f64,
}

impl fmt::Display for SmallZone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let zone = &self.zone;
        let replicas = 100.0 * self.replica_share;
        let weight = 100.0 * self.weight_share;
        write!(f, "zone {zone} is too small: it gets {replicas:.0} % of the replicas with {weight:.0} % of the weight")
    }
}

/// Returns the zones that are too small for keys with this number of replicas.
pub(crate) fn small_zones(ring: &Ring, weight_of: impl Fn(&NodeName) -> u32, replicas: usize) -> Vec<SmallZone> {
    let samples = 0..SAMPLES_MAX.min(SAMPLES_PER_ZONE * ring.zones().len());
    let keys = samples.map(|number| Key::new(number.to_string()).expect("a number is a key"));
    let owned = shares(ring, keys.flat_map(|key| ring.owners(&key, replicas)).map(|owner| (owner, 1)));
    let weights = shares(ring, ring.nodes().iter().map(|node| (node, weight_of(node))));
    owned
        .into_iter()
        .map(|(zone, replica_share)| SmallZone { zone: zone.clone(), replica_share, weight_share: weights[zone] })
        .filter(|zone| zone.replica_share > OVERLOAD * zone.weight_share)
        .collect()
}

/// Returns each zone's share of the sum of `amounts`.
fn shares<'a>(ring: &'a Ring, amounts: impl Iterator<Item = (&'a NodeName, u32)>) -> BTreeMap<&'a Zone, f64> {
    let mut sums = BTreeMap::<_, f64>::new();
    for (zone, amount) in amounts.filter_map(|(node, amount)| Some((ring.zone_of(node)?, amount))) {
        *sums.entry(zone).or_default() += f64::from(amount);
    }
    let total: f64 = sums.values().sum();
    sums.into_iter().map(|(zone, sum)| (zone, sum / total)).collect()
}
