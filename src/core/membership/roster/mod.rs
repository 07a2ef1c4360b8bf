//! The pure core of membership: observations from gossip go in; the members and the ring come out.
//!
//! Rules that everything else relies on:
//!
//! 1. Of several observations of one name, the live one with the highest incarnation counts,
//!    otherwise the one with the highest incarnation.
//! 2. A member that died stays on the ring for `repair_delay`: until then its keys have the same
//!    owners, so that a restart moves nothing. If too many died with it, it stays longer (see
//!    [`super::mass_failure`]). A member that said goodbye leaves the ring at once.
//! 3. A member that is joining is put on the ring when it serves, unless it still has its place.
//! 4. The ring depends on the set of members on it alone, never on the order of events.
//! 5. A member that was dead before this node came is listed only after `repair_delay`: until then, its heartbeats may
//!    just not have arrived. It has no place on the ring, but its keys are worth knowing.
//! 6. Reports about the dead carry the age of the death, so that it is as old here as where it was
//!    seen.
//! 7. A removed dead member is not a member, whichever node still reports it, until it shows a heartbeat (see
//!    [`super::removals`]).
//! 8. A member that accepts no new keys stays on the ring: it keeps its keys, and the view skips it for others.
//! 9. Zones are in effect while every member on the ring has one.
//! 10. A restart forgets no member (see `restart`).
//! 11. Rules 5, 6 and 10 and mass failures do not concern disposable members (see `disposable`).

mod disposable;
mod entry;
mod gone;
mod restart;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

pub(crate) use self::entry::{UNLISTED_MAX, Unlisted};
use crate::{
    config::NodeConfig,
    core::{
        membership::{
            capabilities::Capability,
            gone::GONE_MAX,
            mass_failure::{MassFailure, MassFailurePolicy},
            node_info::{AdvertisedState, LedgerDigest, Role},
            observation::{Departed, Observation},
            removals::Removals,
            roster::entry::Entry,
            serves::Serves,
            view::{Member, MemberState, View},
        },
        placement::{Ring, RingOptions},
    },
    key::{Key, NodeName, Zone},
};

/// How long a member that said goodbye is remembered. A member that died may still have keys that
/// others lack, or that were forgotten since, so it is remembered for longer.
pub(crate) const GONE_GRACE: Duration = Duration::from_secs(24 * 3600);
/// How long a node remembers observers that are gone, for operators who read the list of members.
/// Observers had no keys.
const OBSERVER_GRACE: Duration = Duration::from_secs(60);

/// All members that one node knows.
#[derive(Debug)]
pub(crate) struct Roster {
    me: NodeName,
    /// What this node serves, if its provider tells.
    serves: Option<Serves>,
    repair_delay: Duration,
    brake_policy: MassFailurePolicy,
    brake: Option<MassFailure>,
    braked_at: Option<Duration>,
    /// The members that have been gone for `repair_delay`, and are on the ring only because of a mass failure.
    overdue: BTreeSet<NodeName>,
    /// The earlier incarnation with which this list began.
    remembers_since: Option<u64>,
    saved_digest: Option<u64>,
    entries: BTreeMap<NodeName, Entry>,
    /// Members that others remember and that never showed a heartbeat here, and since when this node knows them.
    unconfirmed: BTreeMap<NodeName, (Duration, Departed)>,
    removals: Removals,
    unlisted: Vec<Unlisted>,
    /// Whether there is a change that the last view does not show.
    is_stale: bool,
    ring: Arc<Ring>,
    on_ring: Vec<(NodeName, u32, Option<Zone>)>,
    /// The members on the ring that accept no new keys.
    full: Vec<NodeName>,
    /// The extra replicas of hot keys: the largest number that a live member announces.
    extra_replicas: Arc<BTreeMap<Key, u8>>,
    since: Duration,
    alive_since: Duration,
}

impl Roster {
    /// Creates an empty roster. `virtual_nodes` overrides the ring points per member.
    pub(crate) fn of(me: &NodeName, config: &NodeConfig, virtual_nodes: Option<u32>) -> Self {
        let usual = RingOptions::default();
        let options = RingOptions { virtual_nodes: virtual_nodes.unwrap_or(usual.virtual_nodes), ..usual };
        let brake = MassFailurePolicy { share: config.mass_failure_share, pause: config.mass_failure_pause };
        Self { ring: Arc::new(Ring::build([], options)), ..Self::new(me.clone(), config.repair_delay, brake) }
    }

    fn new(me: NodeName, repair_delay: Duration, brake_policy: MassFailurePolicy) -> Self {
        Self {
            me,
            serves: None,
            repair_delay,
            brake_policy,
            brake: None,
            braked_at: None,
            overdue: BTreeSet::new(),
            remembers_since: None,
            saved_digest: None,
            entries: BTreeMap::new(),
            unconfirmed: BTreeMap::new(),
            removals: Removals::default(),
            unlisted: Vec::new(),
            is_stale: false,
            ring: Arc::new(Ring::build([], RingOptions::default())),
            on_ring: Vec::new(),
            full: Vec::new(),
            extra_replicas: Arc::default(),
            since: Duration::ZERO,
            alive_since: Duration::ZERO,
        }
    }

    /// Sets the kind of data that this node serves. No keys are shared with members of a different kind.
    pub(crate) fn serving(self, serves: Option<Serves>) -> Self {
        Self { serves, ..self }
    }

    /// Applies the observations of gossip at `now` (with any monotonic origin). Returns a view if
    /// it differs from the last one.
    pub(crate) fn observe(&mut self, now: Duration, observations: Vec<Observation>) -> Option<View> {
        let mut best: BTreeMap<NodeName, Observation> = BTreeMap::new();
        for seen in observations {
            match best.get(&seen.name) {
                Some(known) if known.rank() >= seen.rank() => {}
                _ => {
                    best.insert(seen.name.clone(), seen);
                }
            }
        }
        self.removals.expire(now);
        let before: Vec<Member> = self.entries.values().map(|entry| entry.member.clone()).collect();
        self.entries.retain(|name, entry| {
            if best.contains_key(name) {
                return true;
            }
            entry.mark_gone(now, MemberState::Dead);
            if entry.member.state == MemberState::Away
                && entry.gone_at.is_some_and(|gone| now >= gone + self.repair_delay)
            {
                entry.member.state = MemberState::Dead;
            }
            let is_missed = entry.is_missed() && !entry.member.observer;
            let grace = if entry.member.observer { OBSERVER_GRACE } else { GONE_GRACE };
            is_missed || entry.gone_at.is_none_or(|gone| now < gone + grace)
        });
        for seen in best.into_values() {
            self.take_in(now, seen);
        }
        self.believe_unconfirmed(now);
        self.unlist_disposable(now);
        self.forget_oldest();
        let brake = self.brake;
        self.brake = self.judge_losses(now);
        self.braked_at = self.brake.map(|_| now).or(self.braked_at);
        // Not `||`: both have to be done.
        let ring_changed = self.rebuild_ring(now) | self.note_full();
        let alive = |members: &mut dyn Iterator<Item = &Member>| -> Vec<(NodeName, u64)> {
            // A node that keeps no keys moves none.
            let alive = members.filter(|member| member.state.is_alive() && !member.observer);
            alive.map(|member| (member.name.clone(), member.incarnation)).collect()
        };
        if alive(&mut before.iter()) != alive(&mut self.entries.values().map(|entry| &entry.member)) {
            self.since = now;
            self.alive_since = now;
        } else if ring_changed {
            self.since = now;
        }
        self.note_overdue(now);
        let heat_changed = self.note_heat();
        let changed = std::mem::take(&mut self.is_stale)
            || ring_changed
            || heat_changed
            || self.brake != brake
            || !self.entries.values().map(|entry| &entry.member).eq(before.iter());
        changed.then(|| self.view())
    }

    /// Returns the ledger marks of the other live members, as gossiped. Observers keep no keys, so no node follows
    /// their ledgers.
    pub(crate) fn ledger_marks(&self) -> impl Iterator<Item = (&NodeName, u64, LedgerDigest)> {
        self.entries
            .values()
            .filter(|entry| entry.member.name != self.me && entry.member.state.is_alive() && !entry.member.observer)
            .map(|entry| (&entry.member.name, entry.member.incarnation, entry.ledger))
    }

    /// Returns digests of the catalogs of the other live members, as gossiped. Excludes observers, because nodes may
    /// not ask them for a catalog.
    pub(crate) fn catalog_digests(&self) -> impl Iterator<Item = (&NodeName, u64)> {
        let others = self.entries.values().filter(|entry| entry.member.name != self.me && !entry.member.observer);
        let live = others.filter(|entry| entry.member.state.is_alive());
        live.filter_map(|entry| Some((&entry.member.name, entry.catalog?)))
    }

    fn view(&self) -> View {
        let members = self.entries.iter().map(|(name, entry)| (name.clone(), entry.member.clone())).collect();
        View::new(self.me.clone(), members, self.ring.clone(), self.since)
            .with_alive_since(self.alive_since)
            .with_brake(self.brake)
            .with_overdue(self.overdue.clone())
            .with_extras(self.extra_replicas.clone())
            .with_reported_dead(self.unconfirmed.keys().cloned().collect())
    }

    fn take_in(&mut self, now: Duration, seen: Observation) {
        let was_away = self.entries.get(&seen.name).is_some_and(|known| known.member.state == MemberState::Away);
        let is_gone_disposable = !seen.alive && seen.facts.settings.capabilities().has(Capability::DISPOSABLE);
        let has_left = self.entries.get(&seen.name).is_some_and(|known| known.member.state == MemberState::Left);
        let state = match (seen.facts.state, seen.alive) {
            (AdvertisedState::Left, _) => MemberState::Left,
            (AdvertisedState::Away, _) => self.away_or_dead(now, &seen.name),
            // Its next start counts as alive only after several heartbeats.
            (_, false) if was_away => self.away_or_dead(now, &seen.name),
            (_, false) if has_left && is_gone_disposable => MemberState::Left,
            (_, false) => MemberState::Dead,
            (AdvertisedState::Leaving, true) => MemberState::Leaving,
            (AdvertisedState::Joining, true) => MemberState::Joining,
            (AdvertisedState::Serving, true) => MemberState::Serving,
            (AdvertisedState::Draining, true) => MemberState::Draining,
        };
        if !state.is_alive() && self.removals.covers(&seen.name, seen.incarnation) {
            return;
        }
        self.removals.lift(&seen.name);
        let known = self.entries.get(&seen.name);
        if known.is_none() && !state.is_alive() {
            // Its heartbeats may just not have arrived yet.
            let is_lasting = seen.facts.role != Role::Observer && !is_gone_disposable;
            if is_lasting && state == MemberState::Dead && self.unconfirmed.len() < GONE_MAX {
                let name = seen.name.clone();
                let age = Duration::ZERO;
                self.is_stale |= !self.unconfirmed.contains_key(&name);
                self.unconfirmed.entry(name).or_insert((now, Departed { seen, age }));
            }
            return;
        }
        if known.is_some_and(|known| known.member.incarnation > seen.incarnation) {
            return;
        }
        let settled = match state {
            MemberState::Serving => true,
            MemberState::Draining | MemberState::Left => false,
            MemberState::Joining | MemberState::Leaving | MemberState::Away | MemberState::Dead => {
                known.is_some_and(|known| known.settled)
            }
        };
        self.insert(now, seen, state, settled);
    }

    /// A member that announced that it will be back counts as away until the time for that is over.
    fn away_or_dead(&self, now: Duration, name: &NodeName) -> MemberState {
        let gone_at = self.entries.get(name).and_then(|known| known.gone_at).unwrap_or(now);
        if now < gone_at + self.repair_delay { MemberState::Away } else { MemberState::Dead }
    }

    fn member_of(&self, seen: &Observation, state: MemberState) -> Member {
        let both = self.serves.as_ref().zip(seen.facts.serves.as_ref());
        Member {
            name: seen.name.clone(),
            incarnation: seen.incarnation,
            address: seen.address,
            http: seen.facts.http.clone(),
            state,
            weight: seen.facts.weight,
            zone: seen.facts.zone.clone(),
            accepting: seen.facts.accepting,
            degraded: seen.facts.degraded.clone(),
            observer: seen.facts.role == Role::Observer,
            serves: seen.facts.serves.clone().unwrap_or_default(),
            serves_other: both.is_some_and(|(own, theirs)| !own.agrees(theirs)),
            capabilities: seen.facts.settings.capabilities(),
            version: seen.facts.version.clone(),
        }
    }

    fn insert(&mut self, now: Duration, seen: Observation, state: MemberState, settled: bool) {
        let known = self.entries.get(&seen.name);
        let member = self.member_of(&seen, state);
        // A later start that is gone as well has died since.
        let same = known.filter(|known| known.member.incarnation == seen.incarnation && !state.is_alive());
        let gone_at = (!state.is_alive()).then(|| same.and_then(|known| known.gone_at).unwrap_or(now));
        let gone_before =
            same.filter(|known| known.gone_at.is_some()).map_or(Duration::ZERO, |known| known.gone_before);
        let paused_before = same.map_or(Duration::ZERO, |known| known.paused_before);
        let saved_incarnation = known.and_then(|known| known.saved_incarnation);
        self.entries.insert(
            seen.name,
            Entry {
                member,
                ledger: seen.facts.ledger,
                catalog: seen.facts.catalog,
                hot: seen.facts.hot,
                gone: seen.facts.gone,
                remembers_since: seen.facts.remembers_since,
                settled,
                gone_at,
                gone_before,
                paused_before,
                is_only_remembered: false,
                was_unlisted: false,
                saved_incarnation,
            },
        );
    }

    /// Drops the oldest departed members, observers and disposable ones first.
    fn forget_oldest(&mut self) {
        let age = |entry: &Entry| {
            Some((entry.gone_at.is_some() && entry.is_lasting(), entry.gone_at?, entry.member.name.clone()))
        };
        let mut gone: Vec<_> = self.entries.values().filter_map(age).collect();
        if gone.len() > GONE_MAX {
            gone.sort();
            for (.., name) in gone.drain(..gone.len() - GONE_MAX) {
                self.entries.remove(&name);
            }
        }
    }

    /// Counts only members that have not lost their place yet: the others were handled before.
    fn judge_losses(&self, now: Duration) -> Option<MassFailure> {
        let keepers =
            || self.entries.values().filter(|entry| entry.settled && entry.member.is_eligible() && entry.is_lasting());
        let alive = keepers().filter(|entry| entry.member.state.is_alive()).count();
        let dead = keepers().filter(|entry| entry.is_missed());
        let pause_end = |entry: &Entry| entry.pause_end(self.brake_policy.pause);
        let by_share = self.brake_policy.judge(now, alive, dead.filter_map(pause_end));
        let zones: Option<Vec<_>> =
            keepers().map(|entry| Some((entry.member.zone.as_ref()?, pause_end(entry)))).collect();
        // Restarting the only node of a zone is no failure, unless it takes longer than the repair delay.
        let has_dead = keepers().any(|entry| entry.member.state == MemberState::Dead);
        let by_zone = zones.filter(|_| has_dead).and_then(|members| self.brake_policy.judge_zones(now, &members));
        by_share.into_iter().chain(by_zone).max_by_key(|failure| failure.until)
    }

    fn rebuild_ring(&mut self, now: Duration) -> bool {
        // When enough have returned, the others get the usual time to do so too.
        let braked = self.braked_at.is_some_and(|braked| now < braked + self.repair_delay);
        for entry in self.entries.values_mut().filter(|entry| entry.is_missed()) {
            let is_recent = entry.gone_at.is_some_and(|gone| now < gone + self.repair_delay);
            let is_paused =
                braked && entry.is_lasting() && entry.pause_end(self.brake_policy.pause).is_some_and(|end| now < end);
            entry.settled &= is_recent || is_paused;
        }
        let on_ring: Vec<_> = self
            .entries
            .values()
            .filter(|entry| entry.is_on_ring())
            .map(|entry| (entry.member.name.clone(), entry.member.weight, entry.member.zone.clone()))
            .collect();
        let changed = on_ring != self.on_ring;
        if changed {
            let ring = self.ring.with_members(on_ring.iter().map(|(name, weight, _)| (name.clone(), *weight)));
            self.ring = Arc::new(ring.with_zones(|name| self.entries.get(name)?.member.zone.clone()));
            self.on_ring = on_ring;
        }
        changed
    }

    fn note_overdue(&mut self, now: Duration) {
        let is_overdue = |entry: &&Entry| entry.gone_at.is_some_and(|gone| now >= gone + self.repair_delay);
        let on_ring = self.entries.values().filter(|entry| entry.is_on_ring());
        let overdue = on_ring.filter(is_overdue).map(|entry| entry.member.name.clone()).collect();
        self.is_stale |= overdue != self.overdue;
        self.overdue = overdue;
    }

    /// Updates which keys are hot. Returns whether that has changed.
    fn note_heat(&mut self) -> bool {
        let mut extra_replicas: BTreeMap<Key, u8> = BTreeMap::new();
        let live = self.entries.values().filter(|entry| entry.member.state.is_alive());
        for (key, extra) in live.flat_map(|entry| &entry.hot) {
            let most = extra_replicas.entry(key.clone()).or_default();
            *most = (*most).max(*extra);
        }
        let changed = extra_replicas != *self.extra_replicas;
        if changed {
            self.extra_replicas = Arc::new(extra_replicas);
        }
        changed
    }

    /// Updates which nodes on the ring are full. Returns whether that has changed.
    fn note_full(&mut self) -> bool {
        let is_full = |name: &&NodeName| self.entries.get(*name).is_some_and(|entry| !entry.member.accepting);
        let full: Vec<NodeName> = self.on_ring.iter().map(|(name, ..)| name).filter(is_full).cloned().collect();
        let changed = full != self.full;
        self.full = full;
        changed
    }
}
