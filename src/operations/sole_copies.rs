//! Finds the keys that only departed members hold.

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
};

use futures::TryStreamExt;

use super::pages::pages;
use crate::{
    core::{membership::View, registry::HolderState},
    key::NodeName,
    runtime::{lookup::Lookup, mailbox::Mailbox, ports::registry::Request},
};

/// Counts, for each member in `dead`, its keys without a live holder. Disposable keys do not count.
/// Members without any are omitted. Scans all known
/// keys, and returns `None` if the registry has stopped.
pub(crate) async fn keys_only_with(
    registry: &Mailbox<Request>,
    lookup: &Lookup,
    dead: &BTreeSet<NodeName>,
    page_keys: usize,
) -> Option<BTreeMap<NodeName, u64>> {
    let mut counts: BTreeMap<NodeName, u64> = BTreeMap::new();
    let mut pages = pin!(pages(registry, None, page_keys));
    while let Some(page) = pages.try_next().await.ok()? {
        let view = lookup.view.snapshot();
        for key in page.keys.iter().filter(|key| !lookup.policy.standing(key).forgotten && !lookup.is_disposable(key)) {
            for name in only_with(&view, &lookup.holders(key)).filter(|name| dead.contains(*name)) {
                *counts.entry(name.clone()).or_default() += 1;
            }
        }
    }
    Some(counts)
}

/// Returns the holders of the key, if none of them is alive.
fn only_with<'a>(view: &View, claims: &'a [(NodeName, HolderState)]) -> impl Iterator<Item = &'a NodeName> + use<'a> {
    let alive = claims.iter().any(|(name, state)| state.is_there() && view.is_alive(name));
    claims.iter().filter(move |(_, state)| !alive && state.has_it()).map(|(name, _)| name)
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use proptest::prelude::*;

    use super::*;
    use crate::core::{
        membership::{Member, MemberState},
        placement::{Ring, RingOptions},
    };

    fn name(number: usize) -> NodeName {
        NodeName::new(format!("n{number}")).unwrap()
    }

    fn view(alive: &[bool]) -> View {
        let member = |(number, alive): (usize, &bool)| {
            Member::example(name(number), if *alive { MemberState::Serving } else { MemberState::Dead })
        };
        let members = alive.iter().enumerate().map(|one| (name(one.0), member(one))).collect();
        View::new(name(0), members, Arc::new(Ring::build([], RingOptions::default())), Duration::ZERO)
    }

    proptest! {
        /// A key keeps exactly the dead members that have it on the list, unless a live member
        /// claims it itself.
        #[test]
        fn the_dead_are_missed_for_what_no_live_member_has(
            claims in proptest::collection::vec(0..5usize, 6),
            alive in proptest::collection::vec(any::<bool>(), 6),
        ) {
            use HolderState::{Failed, Fetching, Presumed, Ready};
            let states = [None, Some(Fetching), Some(Ready), Some(Failed), Some(Presumed)];
            let claims = claims.into_iter().enumerate().filter_map(|(node, claim)| Some((name(node), states[claim]?)));
            let claims: Vec<_> = claims.collect();
            let missed: Vec<NodeName> = only_with(&view(&alive), &claims).cloned().collect();
            let lives = |node: &NodeName| (0..6).any(|number| name(number) == *node && alive[number]);
            let replaced = claims.iter().any(|(node, state)| lives(node) && *state == Ready);
            for (node, state) in &claims {
                let has = matches!(state, Ready | Presumed);
                prop_assert_eq!(missed.contains(node), has && !replaced, "{} {:?}", node, state);
            }
        }
    }
}
