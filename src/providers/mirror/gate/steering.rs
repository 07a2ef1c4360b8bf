//! Decides which releases resolvers should avoid while the origin fails. Pure.

use std::collections::BTreeMap;

use crate::providers::mirror::releases::{Rank, Release};

/// What the cluster has of a release.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Held {
    Nothing,
    /// Enough to resolve it, which has to keep working.
    Metadata,
    File,
}

/// Returns those of the `allowed` releases that resolvers would prefer to a held stable one, the most likely choice first.
pub(super) fn avoided<'r>(allowed: &[(&'r Release, Held)]) -> Vec<&'r Release> {
    let mut versions = BTreeMap::<Rank, Held>::new();
    for (rank, held) in allowed.iter().filter_map(|(release, held)| Some((release.rank?, *held))) {
        versions.entry(rank).and_modify(|best| *best = held.max(*best)).or_insert(held);
    }
    let floor = versions.iter().find(|(rank, held)| rank.is_stable && **held == Held::File);
    let is_avoided = |rank: Rank| floor.is_some_and(|(floor, _)| rank > *floor) && versions[&rank] == Held::Nothing;
    let mut avoided =
        Vec::from_iter(allowed.iter().map(|(release, _)| *release).filter(|it| it.rank.is_some_and(is_avoided)));
    avoided.sort_by_key(|release| release.rank.map(|rank| std::cmp::Reverse((rank.is_stable, rank.position))));
    avoided
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A release is its position, and letters: held `f`ile or `m`etadata, `p`rerelease, `y`anked.
    #[test]
    fn only_versions_above_a_held_stable_one_are_avoided() {
        for (listed, expected) in
            [("0 1f 2 3f 4 5 6y", "5 4 2"), ("1 2", ""), ("1pf 2yf 3", ""), ("0 1f 2 3f 3 4m 5p", "2 5p"), ("1m 2", "")]
        {
            let releases = Vec::from_iter(listed.split(' ').map(|name| {
                let rank = Rank { position: name[..1].parse().unwrap(), is_stable: !name.contains('p') };
                Release {
                    file: name.into(),
                    version: name.into(),
                    published: None,
                    rank: (!name.contains('y')).then_some(rank),
                }
            }));
            let held = |release: &Release| match release.file.chars().last() {
                Some('f') => Held::File,
                Some('m') => Held::Metadata,
                _ => Held::Nothing,
            };
            let found = avoided(&Vec::from_iter(releases.iter().map(|it| (it, held(it)))));
            let avoided = Vec::from_iter(found.iter().map(|it| it.file.as_str()));
            assert_eq!(avoided.join(" "), expected, "{listed}");
        }
    }
}
