//! Publishes what membership has observed to the rest of the node.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
};

use tracing::{info, warn};

use crate::{
    core::{
        balancer::readiness::is_joining,
        events::{What, of_member},
        membership::{ClockDifference, Load, Member, MemberState, Observation, SettingDifference, View},
    },
    key::{Key, NodeName},
    runtime::{
        disk::DiskState,
        events::Events,
        gossip::GossipState,
        lifecycle::Lifecycle,
        lookup::Lookup,
        mailbox::Mailbox,
        ports::{balancer, registry},
        traffic::Traffic,
    },
};

/// Makes `view` the current one, and notifies the actors that have to act on it.
pub(crate) fn publish(
    lookup: &Lookup,
    lifecycle: &Lifecycle,
    events: &Events,
    registry: &Mailbox<registry::Request>,
    balancer: &Mailbox<balancer::Request>,
    view: View,
) {
    let old = lookup.view.snapshot();
    note_changes(events, lifecycle, &old, &view);
    lifecycle.note_members(&view);
    let moves_keys = old.since() != view.since() || old.brake() != view.brake() || old.overdue() != view.overdue();
    lookup.view.publish(Arc::new(view));
    registry.members_changed();
    if moves_keys {
        balancer.sweep();
    }
    let changed = changed_heat(&old, &lookup.view.load());
    if !changed.is_empty() {
        balancer.keys_changed(changed);
    }
}

/// Publishes the members with clock skew, and warns about new ones.
pub(crate) fn publish_clocks(gossip: &GossipState, far: Vec<ClockDifference>) {
    let before = gossip.clocks.snapshot();
    if far == *before {
        return;
    }
    for other in far.iter().filter(|other| before.iter().all(|known| known.node != other.node)) {
        warn!(member = %other.node, ahead_seconds = other.ahead_seconds, "clock skew detected");
    }
    gossip.clocks.publish(Arc::new(far));
}

/// Measures this node's load.
pub(crate) fn load(disk: &DiskState, traffic: &Traffic) -> Load {
    Load {
        disk: disk.watermarks().capacity(),
        requests_per_minute: traffic.measure(),
        is_crowded: Some(disk.is_crowded()),
    }
}

/// Updates an announced load if the node has become or stopped being crowded, which the others act on.
pub(crate) fn with_crowding(announced: Option<Load>, disk: &DiskState) -> Option<Load> {
    let load = announced.unwrap_or_default();
    let is_crowded = Some(disk.is_crowded());
    Some(if load.is_crowded == is_crowded {
        load
    } else {
        Load { disk: disk.watermarks().capacity(), is_crowded, ..load }
    })
}

/// Publishes the load that each member has announced.
pub(crate) fn publish_loads<'a>(gossip: &GossipState, told: impl Iterator<Item = (&'a NodeName, Option<Load>)>) {
    let loads: BTreeMap<NodeName, Load> = told.filter_map(|(name, load)| Some((name.clone(), load?))).collect();
    if loads != *gossip.loads.snapshot() {
        gossip.loads.publish(Arc::new(loads));
    }
}

/// Publishes the origin problems that the other live members announce.
pub(crate) fn publish_origin_problems<'a>(gossip: &GossipState, others: impl Iterator<Item = &'a Observation>) {
    let problems: Vec<_> =
        others.filter(|seen| seen.alive).flat_map(|seen| seen.facts.origin_problems.clone()).collect();
    if problems != *gossip.origin_problems.snapshot() {
        gossip.origin_problems.publish(Arc::new(problems));
    }
}

/// Publishes the settings that differ on other members, and emits an event for each change.
pub(crate) fn publish_settings(
    lookup: &Lookup,
    gossip: &GossipState,
    events: &Events,
    balancer: &Mailbox<balancer::Request>,
    differing: Vec<SettingDifference>,
) {
    let before = gossip.settings.snapshot();
    if differing == *before {
        return;
    }
    for SettingDifference { node, setting, here, there } in differing.iter().filter(|one| !before.contains(one)) {
        let difference = format!("{setting} is {there} there and {here} here");
        events.note(&What::Settings { name: node.clone(), difference: Some(difference) });
    }
    let view = lookup.view.load();
    let agrees = |name: &&NodeName| view.is_alive(name) && differing.iter().all(|one| one.node != **name);
    let agreeing: BTreeSet<&NodeName> = before.iter().map(|one| &one.node).filter(agrees).collect();
    for name in agreeing {
        events.note(&What::Settings { name: name.clone(), difference: None });
    }
    let was_disputed = gossip.are_owners_disputed();
    gossip.settings.publish(Arc::new(differing));
    if was_disputed && !gossip.are_owners_disputed() {
        // Surplus copies may be trimmed again.
        balancer.sweep();
    }
}

/// Returns the keys whose number of extra replicas has changed, in order.
fn changed_heat(old: &View, new: &View) -> Vec<Key> {
    let differs = |key: &&Key| old.extra(key) != new.extra(key);
    let keys: BTreeSet<&Key> = old.extra_replicas().keys().chain(new.extra_replicas().keys()).filter(differs).collect();
    for key in &keys {
        info!(%key, extra = new.extra(key), "extra replicas of a hot key changed");
    }
    keys.into_iter().cloned().collect()
}

fn note_changes(events: &Events, lifecycle: &Lifecycle, old: &View, new: &View) {
    // A joining node has not heard from all members that it remembers, so it does not report them as lost yet.
    let is_certain = |view: &View, member: &Member| member.state != MemberState::Dead || !is_joining(view);
    let brake = |view: &View| view.brake().filter(|_| !is_joining(view));
    for member in new.members().filter(|member| is_certain(new, member)) {
        let before = old.member(&member.name).filter(|member| is_certain(old, member));
        if member.serves_other && !before.is_some_and(|before| before.serves_other) {
            warn!(member = %member.name, "member serves a different kind of data; no keys are shared with it");
        }
        if let Some(what) = of_member(before, member).filter(|_| member.name != *new.me()) {
            events.note(&what);
        } else if before.is_some_and(|before| before.accepting != member.accepting) {
            info!(member = %member.name, accepting = member.accepting, "member started or stopped accepting new keys");
        }
    }
    // A stopping node repairs nothing, and others may be stopping with it.
    if brake(old).is_some() != brake(new).is_some() && !is_joining(new) && !lifecycle.leaving.load(Ordering::Acquire) {
        let lost = new.brake().map(|brake| format!("{} of {} members were lost at once", brake.lost, brake.members));
        let expected = new.members().all(|member| member.state != MemberState::Dead);
        events.note(&What::Held { back: lost, expected });
    }
}
