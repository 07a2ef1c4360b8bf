//! Compares what the cluster holds of the targets of a tag or a branch, or of the generations of an index. Pure.

use std::collections::{BTreeMap, BTreeSet};

/// Beyond this many earlier targets or generations, only the best and the latest are kept.
pub(super) const EARLIER_MAX: usize = 4;

/// What is known about one image or commit. Its items are platforms or files.
#[derive(Debug, Default)]
pub(super) struct Holdings {
    /// The items that are held completely, and their weights.
    pub(super) complete: BTreeMap<String, u64>,
    /// The items of an older target that this one does not have.
    pub(super) absent: BTreeSet<String>,
}

impl Holdings {
    /// Returns whether this target serves clients better in an outage than an older one. If each has items that the other
    /// lacks, the weight decides: a README does not displace a model, but a model displaces a README.
    pub(super) fn displaces(&self, older: &Self) -> bool {
        let lost = older.weight_beyond(self);
        let gained = self.weight_beyond(older);
        lost == 0 || gained > lost
    }

    fn weight_beyond(&self, other: &Self) -> u64 {
        let beyond = self
            .complete
            .iter()
            .filter(|(item, _)| !other.complete.contains_key(*item) && !other.absent.contains(*item));
        beyond.map(|(_, weight)| (*weight).max(1)).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holding(items: &[(&str, u64)]) -> Holdings {
        Holdings {
            complete: items.iter().map(|(item, weight)| (item.to_string(), *weight)).collect(),
            absent: [].into(),
        }
    }

    #[test]
    fn a_newer_target_needs_what_clients_used_of_the_older_one() {
        let readme = ("readme", 5);
        let config = ("config", 0);
        let weights = ("weights", 900);
        let model = holding(&[config, weights]);
        assert!(holding(&[config, weights]).displaces(&model) && model.displaces(&holding(&[readme])));
        for partial in [&[][..], &[readme], &[readme, config], &[weights]] {
            assert!(!holding(partial).displaces(&model), "{partial:?}");
        }
        assert!(Holdings { absent: ["weights".into()].into(), ..holding(&[config]) }.displaces(&model));
    }
}
