//! The members that a restarted node remembers and has not met again (pure).
//!
//! A dead member keeps its place on the ring for `repair_delay`, but only at nodes that saw it alive. After a power
//! failure, the machines that boot first would take over the keys of all others. So a node saves its ring. For
//! `repair_delay` after its start, it does not copy a key that it owns only because one of those members is missing.
//!
//! The saved ring may be outdated, so it only delays copies. It never affects routing, or what this node tells others.

use std::{sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{
    core::{
        membership::{MemberState, View},
        placement::Ring,
    },
    key::{Key, NodeName, Zone},
};

/// What determines a member's share of the ring.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RingMember {
    name: NodeName,
    weight: u32,
    zone: Option<Zone>,
}

impl RingMember {
    /// Lists the members on the ring of `view`.
    pub(crate) fn all_of(view: &View) -> Vec<Self> {
        let members = view.ring().nodes().iter().filter_map(|name| view.member(name));
        members.map(|it| Self { name: it.name.clone(), weight: it.weight, zone: it.zone.clone() }).collect()
    }
}

/// The members of the saved ring that this node still waits for.
#[derive(Debug)]
pub(crate) struct Absentees {
    members: Vec<RingMember>,
    /// The uptime at which the wait ends.
    until: Duration,
    /// The last ring that was seen, and the same with `members` added.
    rings: Option<(Arc<Ring>, Ring)>,
}

impl Absentees {
    /// Starts to wait for the members of `saved`. A ring without `me` is ignored: the data folder was another node's.
    pub(crate) fn new(me: &NodeName, saved: Vec<RingMember>, until: Duration) -> Self {
        let (own, others): (Vec<_>, Vec<_>) = saved.into_iter().partition(|member| member.name == *me);
        Self { members: if own.is_empty() { Vec::new() } else { others }, until, rings: None }
    }

    /// Stops waiting for members that are back, have left or are overdue. Returns whether there was one.
    pub(crate) fn observe(&mut self, view: &View, now: Duration) -> bool {
        let before = self.members.len();
        self.members.retain(|member| now < self.until && is_absent(view, &member.name));
        let has_changed = self.members.len() < before;
        if has_changed {
            self.rings = None;
        }
        has_changed
    }

    /// Returns whether the wait is over.
    pub(crate) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Returns an absent owner of `key`, if this node owns the key only in its place. `has` is as in [`View::owners`].
    pub(crate) fn replaced_owner(
        &mut self,
        view: &View,
        key: &Key,
        replicas: usize,
        has: impl Fn(&NodeName) -> bool,
    ) -> Option<NodeName> {
        if self.is_empty() || !view.owners(key, replicas, &has).any(|name| name == view.me()) {
            return None;
        }
        let ranked = self.complete_ring(view).preference_among(key, |name| view.has_space(name) || has(name));
        let owners: Vec<&NodeName> = ranked.take(replicas).collect();
        if owners.contains(&view.me()) {
            return None;
        }
        owners.into_iter().find(|name| is_absent(view, name)).cloned()
    }

    /// Returns the ring as it will be when all absentees are back.
    fn complete_ring(&mut self, view: &View) -> &Ring {
        self.rings.take_if(|(seen, _)| !Arc::ptr_eq(seen, view.ring()));
        let (_, complete) = self.rings.get_or_insert_with(|| {
            let all = [RingMember::all_of(view), self.members.clone()].concat();
            let ring = view.ring().with_members(all.iter().map(|member| (member.name.clone(), member.weight)));
            (view.ring().clone(), ring.with_zones(|name| all.iter().find(|it| it.name == *name)?.zone.clone()))
        });
        complete
    }
}

/// Returns whether `name` is off the ring, and may still take its place.
fn is_absent(view: &View, name: &NodeName) -> bool {
    let has_decided = |state| matches!(state, MemberState::Serving | MemberState::Draining | MemberState::Left);
    view.ring().nodes().binary_search(name).is_err() && !view.member(name).is_some_and(|it| has_decided(it.state))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::core::{
        membership::{
            Member,
            MemberState::{Joining, Left, Serving},
        },
        placement::RingOptions,
    };

    const DELAY: Duration = Duration::from_secs(60);

    fn name(number: usize) -> NodeName {
        NodeName::new(format!("n{number}")).unwrap()
    }

    /// Returns the view of `n0`. Members differ in weight, and are dealt out to `zones`.
    fn view(states: &[MemberState], zones: usize) -> View {
        let mut members = BTreeMap::new();
        for (number, state) in states.iter().enumerate() {
            let zone = number.checked_rem(zones).map(|zone| Zone::new(format!("z{zone}")).unwrap());
            let weight = 100 + 50 * number as u32;
            members.insert(name(number), Member { zone, weight, ..Member::example(name(number), *state) });
        }
        let serving = members.values().filter(|it| it.state == Serving).map(|it| (it.name.clone(), it.weight));
        let ring = Ring::build(serving, RingOptions::default()).with_zones(|name| members[name].zone.clone());
        View::new(name(0), members, Arc::new(ring), Duration::ZERO)
    }

    #[test]
    fn a_node_copies_exactly_its_own_keys_while_the_others_return_one_by_one() {
        for zones in [0, 2, 3] {
            let whole = view(&[Serving; 5], zones);
            let mut absentees = Absentees::new(&name(0), RingMember::all_of(&whole), DELAY);
            for back in 2..=5 {
                let part = view(&vec![Serving; back], zones);
                assert!(absentees.observe(&part, Duration::ZERO));
                for key in (0..200).map(|number| Key::new(format!("k{number}")).unwrap()) {
                    let waits = absentees.replaced_owner(&part, &key, 2, |_| false).is_some();
                    let copies = part.ring().owns(&name(0), &key, 2) && !waits;
                    assert_eq!(copies, whole.ring().owns(&name(0), &key, 2), "{key}, {back} nodes, {zones} zones");
                }
            }
            assert!(absentees.is_empty());
        }
    }

    #[test]
    fn the_wait_ends_with_a_return_a_goodbye_or_the_repair_delay() {
        let is_over = |states: &[MemberState], now| {
            let mut absentees = Absentees::new(&name(0), RingMember::all_of(&view(&[Serving; 2], 0)), DELAY);
            absentees.observe(&view(states, 0), now)
        };
        assert!(!is_over(&[Serving], DELAY / 2) && !is_over(&[Serving, Joining], DELAY / 2));
        assert!(is_over(&[Serving, Serving], DELAY / 2) && is_over(&[Serving, Left], DELAY / 2));
        assert!(is_over(&[Serving], DELAY));
    }

    #[test]
    fn a_node_with_the_data_folder_of_another_waits_for_nobody() {
        assert!(Absentees::new(&name(7), RingMember::all_of(&view(&[Serving; 2], 0)), DELAY).is_empty());
    }

    #[test]
    fn the_saved_format_is_stable() {
        let saved = r#"[{"name":"n0","weight":100,"zone":"z0"}]"#;
        assert_eq!(serde_json::from_str::<Vec<RingMember>>(saved).unwrap(), RingMember::all_of(&view(&[Serving], 1)));
    }
}
