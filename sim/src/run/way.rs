//! Whether one node could get a key from another now.

use std::time::Duration;

use datad_gossip::{
    Client, MemberState,
    admin::HoldingState,
    key::{Key, NodeName},
};

use crate::{
    cluster::{Cluster, Machine},
    invariants::{CALM, s21_answered_soon::Way},
};

/// A process that began, continued or failed a moment ago may not have its connections yet.
pub(super) const RECONNECT: Duration = Duration::from_secs(3);
/// How long it may take until other nodes hear that a holder has newer data. Before that, they may repeat an answer.
const NEWS: Duration = Duration::from_millis(500);

/// How quickly nodes can answer at present.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pace {
    /// Whether links are either as good as usual or cut, and disks work.
    pub(super) smooth: bool,
    /// Whether a download can continue from another holder.
    pub(super) resumes: bool,
    /// How long a node takes until it begins to answer.
    pub(super) pause: Duration,
    /// The least rate of a link.
    pub(super) bytes_per_second: u64,
}

/// How the node of machine `asked` reaches that of `holder`, if that one has `key` and the first knows
/// it.
pub(super) fn way(cluster: &Cluster, asked: usize, holder: usize, key: &Key) -> Option<Way> {
    let asker = &cluster.machines[asked];
    let other = &cluster.machines[holder];
    let settled = |machine: &Machine| {
        let quiet_since = machine.unwell.max(machine.begun);
        machine.is_well() && machine.is_serving() && quiet_since + RECONNECT <= cluster.clock.now()
    };
    if !settled(asker) || !settled(other) || other.disk.hangs() || !cluster.oracle.truth().can_serve(holder, key) {
        return None;
    }
    let serves =
        |client: &&Client| client.view().member(&other.name).is_some_and(|member| member.state == MemberState::Serving);
    let known =
        asker.client().filter(serves)?.locate(key).holders.into_iter().find(|known| known.node == other.name)?;
    let linked = |one: &Machine, two: &Machine| cluster.fabric.is_linked(one.address.ip(), two.address.ip());
    // A node may know of a newer version from an answer, though its holder died before etcd had the claim.
    let has_newer = |(number, machine): (usize, &Machine)| {
        machine.is_node
            && !machine.is_well()
            && cluster.data.version_at(number, key) > cluster.data.version_at(holder, key)
    };
    let is_outdated = cluster.etcd.is_some() && cluster.machines.iter().enumerate().any(has_newer);
    match (known.state, asked == holder || linked(asker, other)) {
        (HoldingState::Ready, true) if is_outdated => return Some(Way::Stale),
        (HoldingState::Ready, true) => return Some(Way::Direct),
        (HoldingState::Stale, true) => return Some(Way::Stale),
        (HoldingState::Ready, false) => {}
        _ => return None,
    }
    let passes_on = |relay: &&Machine| relay.is_node && settled(relay) && linked(asker, relay) && linked(relay, other);
    cluster.machines.iter().find(passes_on).map(|_| Way::Relayed)
}

/// A node that has had `key` and has run ever since `since`, as has that of machine `asked`.
pub(super) fn steady_holder<'c>(
    cluster: &'c Cluster,
    asked: usize,
    key: &Key,
    since: Duration,
) -> Option<&'c NodeName> {
    let has_run = |number: usize| cluster.machines[number].is_well() && cluster.machines[number].unwell + CALM <= since;
    let has_it = |number: &usize| has_run(*number) && cluster.oracle.truth().has_kept(*number, key, since);
    let holder = (0..cluster.machines.len()).find(has_it).filter(|_| has_run(asked))?;
    Some(&cluster.machines[holder].name)
}

/// Whether several nodes have `key`, all of them in this version, and had it before `since`. A damaged copy counts too: its
/// node answers with that until it notices.
pub(super) fn all_have(cluster: &Cluster, key: &Key, version: usize, since: Duration) -> bool {
    let truth = cluster.oracle.truth();
    let holders = || (0..cluster.machines.len()).filter(|number| cluster.data.finds(*number, key));
    let has_it = |number: usize| {
        cluster.data.version_at(number, key) == Some(version)
            && truth.born(number, key).is_some_and(|born| born < since)
            && truth.arrived(number, key) < since
    };
    holders().count() > 1 && holders().all(has_it)
}

/// A machine of which the node of `machine` knows that it has the newest data of `key`, and which it can ask directly, with
/// the least version that such machines have. `smooth`: links are either as good as usual or cut, and disks work.
pub(super) fn known(cluster: &Cluster, machine: usize, key: &Key, smooth: bool) -> Option<(usize, usize)> {
    let quiet = smooth && cluster.oracle.truth().disturbed + RECONNECT <= cluster.clock.now();
    let client = cluster.machines[machine].client().filter(|_| quiet)?;
    let holders: Vec<usize> = client.nodes_for_key(key).iter().map(|name| cluster.number(name.as_str())).collect();
    // No news arrives while etcd is full or late. A node then repeats an answer until that expires.
    let news = if cluster.etcd.is_some() { NEWS + cluster.limits.repeated_for } else { NEWS };
    let is_news = |holder: &usize| cluster.oracle.truth().arrived(*holder, key) + news > cluster.clock.now();
    if !cluster.limits.repeated_for.is_zero() && holders.iter().any(is_news) {
        return None;
    }
    let versions: Option<Vec<usize>> = holders.iter().map(|holder| cluster.data.version_at(*holder, key)).collect();
    let direct = holders.into_iter().find(|holder| way(cluster, machine, *holder, key) == Some(Way::Direct))?;
    Some((direct, versions?.into_iter().min()?))
}
