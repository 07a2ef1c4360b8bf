//! 32: a key that is requested very often gets more replicas, within their limit.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use datad_gossip::{config::NodeConfig, key::Key};

use crate::model::{Snapshot, Violation, of_prefix};

/// A key that was hot for this long has another owner.
const SOON: Duration = Duration::from_secs(13);

/// The times of the recent reads of each key.
#[derive(Debug, Default)]
pub struct Heat(BTreeMap<Key, VecDeque<Duration>>);

impl Heat {
    /// A client has read `key`.
    pub fn note(&mut self, now: Duration, key: &Key) {
        let reads = self.0.entry(key.clone()).or_default();
        reads.push_back(now);
        reads.drain(..reads.partition_point(|at| *at + SOON < now));
    }

    /// Checks a cluster without pins in which nothing has changed `since` then.
    ///
    /// # Errors
    /// A key has too many owners; or one is hot, and none has an extra owner.
    pub fn check(&self, seen: &Snapshot, config: &NodeConfig, since: Duration) -> Result<(), Violation> {
        let Some(node) = seen.nodes.first().filter(|_| seen.now >= since + SOON) else { return Ok(()) };
        let Some(most) = node.located.iter().max_by_key(|located| located.owners.len()) else { return Ok(()) };
        let usual = |key| of_prefix(&config.prefix_replicas, key).copied().unwrap_or(config.replicas);
        if let Some(it) = node.located.iter().find(|it| it.owners.len() > usual(&it.key) + config.hot_replicas) {
            return Err(Violation::safety(
                32,
                format!("{} has more owners than hot_replicas allows: {:?}", it.key, it.owners),
            )
            .belated());
        }
        // Only a few keys have extra replicas at a time.
        let has_room =
            node.view.alive().filter(|member| member.accepting && !member.observer).count() > config.replicas;
        if most.owners.len() > config.replicas || !has_room || config.hot_rate == 0 || config.hot_replicas == 0 {
            return Ok(());
        }
        // However the holders share the requests.
        let enough = 2 * config.hot_rate as usize * config.replicas;
        let is_hot = |reads: &VecDeque<Duration>| {
            let in_second = |ago| reads.iter().filter(|at| seen.now.saturating_sub(**at).as_secs() == ago).count();
            (0..SOON.as_secs()).all(|ago| in_second(ago) >= enough)
        };
        match self.0.iter().find(|(_, reads)| is_hot(reads)) {
            Some((key, _)) => {
                Err(Violation::safety(32, format!("{key} is hot, but got no extra owner")).since(seen.now - SOON))
            }
            None => Ok(()),
        }
    }
}
