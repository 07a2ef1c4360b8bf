//! Properties of placement with zones.

use std::collections::{BTreeMap, BTreeSet};

use proptest::{collection::vec, prelude::*};

use crate::{
    core::placement::{Ring, RingOptions, small_zones},
    key::{Key, NodeName, Zone},
};

/// Few points and short rows, so that walks often leave the table.
const SMALL: RingOptions = RingOptions { virtual_nodes: 8, depth: 8 };

/// The zone and weight of each node.
type Members = BTreeMap<NodeName, (Zone, u32)>;

fn members(nodes: impl IntoIterator<Item = (u8, u32)>) -> Members {
    let member = |(number, (zone, weight))| {
        (NodeName::new(format!("n{number}")).unwrap(), (Zone::new(format!("z{zone}")).unwrap(), weight))
    };
    nodes.into_iter().enumerate().map(member).collect()
}

fn any_members() -> impl Strategy<Value = Members> {
    vec((0..5u8, 1..400u32), 1..24).prop_map(members)
}

fn plain(members: &Members, options: RingOptions) -> Ring {
    Ring::build(members.iter().map(|(name, (_, weight))| (name.clone(), *weight)), options)
}

fn zoned(members: &Members, options: RingOptions) -> Ring {
    plain(members, options).with_zones(|name| Some(members[name].0.clone()))
}

fn keys(count: usize) -> impl Iterator<Item = Key> {
    (0..count).map(|number| Key::new(format!("key/{number}")).unwrap())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn replicas_are_spread_as_evenly_as_the_zones_allow(members in any_members(), replicas in 1..=8usize) {
        let ring = zoned(&members, SMALL);
        for key in keys(30) {
            let owners: BTreeSet<&NodeName> = ring.owners(&key, replicas).collect();
            prop_assert_eq!(owners.len(), replicas.min(members.len()));
            let count = |zone: &Zone| owners.iter().filter(|owner| members[**owner].0 == *zone).count();
            let most = ring.zones().iter().map(count).max().unwrap();
            for (name, (zone, _)) in &members {
                prop_assert!(owners.contains(name) || count(zone) + 1 >= most, "{name} is not among {owners:?}");
            }
        }
    }

    #[test]
    fn a_node_that_joins_or_leaves_moves_only_its_own_keys(
        members in any_members(),
        changed: prop::sample::Index,
        replicas in 1..=8usize,
    ) {
        let changed = members.keys().nth(changed.index(members.len())).unwrap();
        let mut others = members.clone();
        others.remove(changed);
        let with = zoned(&members, SMALL);
        let without = zoned(&others, SMALL);
        for key in keys(30) {
            prop_assert!(with.owners(&key, replicas).all(|name| name == changed || without.owns(name, &key, replicas)));
        }
    }

    #[test]
    fn ineligible_nodes_count_as_absent(members in any_members(), eligible in vec(any::<bool>(), 24)) {
        let others: Members = members.clone().into_iter().zip(eligible).filter_map(|(one, is)| is.then_some(one)).collect();
        let all = zoned(&members, SMALL);
        let fewer = zoned(&others, SMALL);
        for key in keys(30) {
            let order: Vec<_> = all.preference_among(&key, |name| others.contains_key(name)).collect();
            prop_assert_eq!(order.len(), others.len());
            prop_assert_eq!(order, fewer.preference_among(&key, |_| true).collect::<Vec<_>>());
        }
    }

    #[test]
    fn placement_is_unchanged_if_a_node_has_no_zone_or_all_have_the_same(members in any_members()) {
        let plain = plain(&members, SMALL);
        let partial = plain.clone().with_zones(|name| (name.as_str() != "n0").then(|| members[name].0.clone()));
        let single = plain.clone().with_zones(|_| Zone::new("z").ok());
        prop_assert_eq!(partial.fingerprint(), plain.fingerprint());
        prop_assert_ne!(zoned(&members, SMALL).fingerprint(), plain.fingerprint());
        for key in keys(30) {
            for ring in [&plain, &partial, &single] {
                prop_assert!(ring.preference(&key).eq(plain.walk(&key).take(SMALL.depth)));
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn weights_balance_the_nodes_of_equal_zones(zones in 2..=4u8, weights in vec(100..300u32, 1..4), replicas in 1..=4usize) {
        let count = 12_000;
        let replicas = replicas.min(zones.into());
        let members = members((0..zones).flat_map(|zone| weights.iter().map(move |weight| (zone, *weight))));
        let ring = zoned(&members, RingOptions::default());
        let mut owned = BTreeMap::<_, f64>::new();
        for owner in keys(count).flat_map(|key| ring.owners(&key, replicas)) {
            *owned.entry(owner).or_default() += 1.0;
        }
        let total = f64::from(members.values().map(|(_, weight)| weight).sum::<u32>());
        for (name, (_, weight)) in &members {
            let load = owned[name] / ((count * replicas) as f64 * f64::from(*weight) / total);
            prop_assert!((0.7..1.3).contains(&load), "{name} has {load} times its share");
        }
    }
}

#[test]
fn a_zone_is_too_small_if_the_spread_overloads_it() {
    let small = |zones: &[u8], replicas| {
        let ring = zoned(&members(zones.iter().map(|zone| (*zone, 100))), RingOptions::default());
        small_zones(&ring, |_| 100, replicas).iter().map(|small| small.zone.to_string()).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(small(&[0, 0, 1, 1, 2, 2], 2), "");
    assert_eq!(small(&[0, 0, 1, 1, 2], 2), "");
    assert_eq!(small(&[0, 0, 1, 1, 2], 3), "z2");
    assert_eq!(small(&[0, 0, 0, 0, 1, 2], 2), "z1 z2");
    assert_eq!(small(&[0, 0, 1], 1), "");
    assert_eq!(small(&[0, 0, 1], 2), "z1");
    assert_eq!(small(&[0, 0, 1], 8), "");
}
