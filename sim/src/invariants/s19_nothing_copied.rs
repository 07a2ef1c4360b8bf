//! 19: an absence shorter than `repair_delay` causes no copies, and neither does the loss of many
//! members at once, for `mass_failure_pause`. No node fetches a key that is on its disk, even before it has read all of that.
//!
//! Only keys that were in place in a calm cluster are judged, and only until something else than an
//! absence happens to them.

use std::{collections::BTreeSet, time::Duration};

use datad_gossip::{
    config::NodeConfig,
    key::{Key, NodeName},
};

use crate::model::{Begun, Violation, covers};

/// Members learn one by one that others are gone, so a copy may begin before all know that it is a
/// mass failure.
const NEWS: Duration = Duration::from_secs(5);

/// Checks an update that has begun. `may_distrust`: a disk has failed, so that a node may replace a good copy.
/// `scanned`: when the node started, if its scan should have found the key.
///
/// # Errors
/// It fetches a key that is there.
pub fn check_own(begun: &Begun, may_distrust: bool, scanned: Option<Duration>) -> Result<(), Violation> {
    if begun.fetched && begun.is_needless && !may_distrust {
        let detail = format!("{} fetched {}, which is already on its disk", begun.name, begun.key);
        return Err(Violation::safety(19, detail).since(scanned.unwrap_or(begun.at)));
    }
    Ok(())
}

/// The keys that were on all of their owners, and nowhere else, when the cluster was last calm.
#[derive(Debug, Default)]
pub struct InPlace(BTreeSet<Key>);

/// The absences at a moment.
#[derive(Debug, Clone, Copy)]
pub struct Absences<'a> {
    /// When each node that is gone or has not come back entirely went, with its number.
    pub gone: &'a [(usize, Duration)],
    /// When one of them last came back from an earlier absence.
    pub returned: Option<Duration>,
    /// All nodes that have joined.
    pub nodes: usize,
}

impl InPlace {
    /// This key is in place.
    pub fn note(&mut self, key: &Key) {
        self.0.insert(key.clone());
    }

    /// Something happened to this key or pattern that may cause copies.
    pub fn touch(&mut self, key: &Key) {
        self.0.retain(|placed| !covers(key, placed));
    }

    /// Something happened that may cause copies of any key.
    pub fn disturb(&mut self) {
        self.0.clear();
    }

    /// Checks a fetch for a client that has begun. `holder`: a node that has the key and has served for
    /// long enough for all others to know it.
    ///
    /// # Errors
    /// The fetch was not necessary.
    pub fn check_fetch(&mut self, begun: &Begun, holder: Option<&NodeName>) -> Result<(), Violation> {
        match holder.filter(|_| begun.fetched && self.0.contains(&begun.key)) {
            Some(holder) => {
                let Begun { name, key, .. } = begun;
                Err(Violation::safety(
                    19,
                    format!("{name} fetched {key} from the origin, although {holder} has a copy"),
                ))
            }
            None => Ok(()),
        }
    }

    /// Checks an update that has begun on a machine whose node remembers the members since `started`.
    ///
    /// # Errors
    /// It is a copy that only an absence can have caused, which is too short or too many nodes'.
    pub fn check(
        &mut self,
        begun: &Begun,
        started: Duration,
        absences: Absences<'_>,
        config: &NodeConfig,
    ) -> Result<(), Violation> {
        let Begun { at, machine, name, key, by_itself, .. } = begun;
        if !by_itself || !self.0.contains(key) {
            self.touch(key);
            return Ok(());
        }
        // Nodes may have forgotten who has been dead for longer.
        let is_listed = |since: &Duration| *at < *since + config.dead_member_ttl;
        let others = || absences.gone.iter().filter(|(gone, _)| gone != machine).map(|(_, since)| *since);
        let is_overdue = absences.gone.iter().any(|(_, since)| *at >= *since + config.repair_delay);
        let lost = others().filter(is_listed).count();
        let forgotten = others().filter(|since| !is_listed(since)).count();
        let is_mass = lost as f64 > config.mass_failure_share * (absences.nodes - forgotten) as f64
            && others().all(|since| *at >= since + NEWS && *at < since + config.mass_failure_pause);
        // A node may not know who was there before that.
        let came_later = others().any(|since| started > since);
        if came_later || (is_overdue && !is_mass) {
            self.touch(key);
            return Ok(());
        }
        let since = absences.gone.iter().map(|(number, since)| format!("{} since {since:?}", number + 1));
        let gone = since.collect::<Vec<_>>().join(", ");
        let detail = format!("{name} copied {key}, although no repair was due; absent nodes: {gone}");
        // An absence that is too short by itself may have been counted from an earlier one.
        let onset = absences.returned.filter(|_| !is_overdue).or(others().max());
        Err(Violation::safety(19, detail).since(onset.unwrap_or(*at)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn judge(at: u64, gone: &[(usize, u64)]) -> bool {
        let key = Key::new("a").unwrap();
        let mut in_place = InPlace::default();
        in_place.note(&key);
        let begun = Begun {
            at: seconds(at),
            machine: 0,
            name: "n1".into(),
            key,
            by_itself: true,
            fetched: false,
            is_needless: false,
            unasked: false,
        };
        let gone: Vec<_> = gone.iter().map(|(number, since)| (*number, seconds(*since))).collect();
        let config = NodeConfig {
            repair_delay: seconds(10),
            mass_failure_pause: seconds(60),
            dead_member_ttl: seconds(90),
            ..NodeConfig::default()
        };
        in_place.check(&begun, Duration::ZERO, Absences { gone: &gone, returned: None, nodes: 5 }, &config).is_ok()
    }

    #[test]
    fn only_a_long_absence_of_few_nodes_allows_copies() {
        assert!(!judge(105, &[(1, 100)]), "too early");
        assert!(judge(111, &[(1, 100)]));
        assert!(!judge(111, &[(1, 100), (2, 101), (3, 100)]), "three of five are a mass failure");
        assert!(judge(161, &[(1, 100), (2, 101), (3, 100)]), "and not for ever");
        assert!(judge(111, &[(1, 10), (2, 10), (3, 100)]), "two of them are forgotten");
        assert!(!judge(100, &[]), "no reason at all");
    }
}
