//! The half of the roster about departed members: reports of others, removals, and reports to others.

use std::{collections::BTreeSet, time::Duration};

use crate::{
    core::membership::{
        gone::{GONE_MAX, GoneMember, GoneMembers, RemovedMember, digest_of},
        node_info::AdvertisedState,
        observation::Departed,
        removals::RemoveError,
        roster::Roster,
        view::{Member, MemberState},
    },
    key::NodeName,
};

/// Distinguishes deaths from removals in a digest.
const DEAD: u64 = 0x676f_6e65;

impl Roster {
    /// Learns at `now` which departed members another member remembers.
    pub(crate) fn learn_gone(&mut self, now: Duration, gone: Vec<Departed>) {
        for mut departed in gone {
            let seen = &departed.seen;
            if seen.name == self.me || self.removals.covers(&seen.name, seen.incarnation) {
                continue;
            }
            // It was alive after its removal, if it was removed.
            self.removals.lift(&seen.name);
            let left = seen.facts.state == AdvertisedState::Left;
            match self.entries.get_mut(&seen.name) {
                // It said goodbye, which did not arrive here.
                Some(entry) if left && entry.member.incarnation == seen.incarnation && entry.gone_at.is_some() => {
                    self.is_stale |= entry.member.state != MemberState::Left;
                    entry.member.state = MemberState::Left;
                    entry.settled = false;
                    entry.is_only_remembered = false;
                }
                // A report does not say that its member is disposable.
                Some(entry) if entry.member.is_disposable() => {}
                Some(entry) if entry.gone_at.is_some() && entry.member.incarnation < seen.incarnation => {
                    let name = seen.name.clone();
                    let age = departed.age;
                    let paused = if entry.is_only_remembered { age } else { Duration::ZERO };
                    // Reports carry no zone, and a member on the ring without one would disable zones.
                    departed.seen.facts.zone.clone_from(&entry.member.zone);
                    self.take_in(now, departed.seen);
                    if let Some(entry) = self.entries.get_mut(&name).filter(|entry| entry.gone_at.is_some()) {
                        entry.gone_before = age;
                        entry.paused_before = paused;
                    }
                }
                // It may have died while this node was down.
                Some(entry) if entry.is_only_remembered && entry.member.incarnation == seen.incarnation => {
                    let unnoticed = departed.age.saturating_sub(entry.gone_for(now).unwrap_or_default());
                    entry.gone_before = entry.gone_before.saturating_add(unnoticed);
                    entry.paused_before = entry.paused_before.saturating_add(unnoticed);
                    entry.is_only_remembered = false;
                    self.saved_digest = None;
                }
                Some(_) => {}
                // A goodbye of an unknown node has no effect here.
                None if left || self.unconfirmed.len() >= GONE_MAX => {}
                None => {
                    let heard = self.unconfirmed.get(&seen.name).map(|(heard, known)| (*heard, known.seen.incarnation));
                    if heard.is_none_or(|(_, incarnation)| incarnation < seen.incarnation) {
                        let since = heard.map_or(now, |(since, _)| since);
                        self.is_stale |= heard.is_none();
                        self.unconfirmed.insert(seen.name.clone(), (since, departed));
                    }
                }
            }
        }
    }

    /// Learns at `now` which members another one knows as removed, up to which start, and how long
    /// ago.
    pub(crate) fn learn_removals(&mut self, now: Duration, removed: Vec<(NodeName, u64, Duration)>) {
        for (name, incarnation, age) in removed {
            let known = self.entries.get(&name).map(|entry| &entry.member);
            let rumoured = self.unconfirmed.get(&name).is_some_and(|(_, known)| known.seen.incarnation > incarnation);
            let outlives = known.is_some_and(|known| known.state.is_alive() || known.incarnation > incarnation);
            let outlives = outlives || rumoured;
            if name != self.me && !outlives && self.removals.learn(now, &name, incarnation, age) {
                self.remember_address(now, &name);
                self.drop_gone(&name);
            }
        }
    }

    /// Removes a departed member from the list, here at once and at the others as they learn of it. It returns by
    /// itself when it starts again.
    ///
    /// # Errors
    /// See [`RemoveError`]; nothing was changed.
    pub(crate) fn remove(&mut self, now: Duration, name: &NodeName) -> Result<(), RemoveError> {
        let known = self.entries.get(name).ok_or_else(|| RemoveError::Unknown(name.clone()))?;
        if known.member.state.is_alive() {
            return Err(RemoveError::Alive(name.clone()));
        }
        self.removals.learn(now, name, known.member.incarnation, Duration::ZERO);
        self.drop_gone(name);
        Ok(())
    }

    /// Forgets the members that have been gone for longer than `age` and are not among the `remembered` of another
    /// member, provided that all live members remember the same. For observers: members do not learn from them.
    pub(crate) fn forget_unremembered(&mut self, now: Duration, age: Duration, remembered: &[GoneMember]) {
        let live = self.entries.values().filter(|entry| entry.member.state.is_alive() && !entry.member.observer);
        if live.map(|entry| entry.gone).collect::<BTreeSet<_>>().len() > 1 {
            return;
        }
        for own in self.departed(now).gone {
            if own.age_s > age.as_secs() && !remembered.iter().any(|theirs| theirs.name == own.name) {
                self.drop_gone(&own.name);
            }
        }
    }

    fn drop_gone(&mut self, name: &NodeName) {
        let was_known = self.entries.remove(name).is_some() | self.unconfirmed.remove(name).is_some();
        self.is_stale |= was_known;
    }

    /// Returns members that have been dead for this long and have no place on the ring any more.
    pub(crate) fn dead_for(&self, now: Duration, age: Duration) -> BTreeSet<NodeName> {
        let dead = self.entries.values().filter(|entry| entry.member.state == MemberState::Dead && !entry.is_on_ring());
        let long = dead.filter(|entry| entry.gone_for(now).is_some_and(|gone| gone >= age));
        long.map(|entry| entry.member.name.clone()).collect()
    }

    /// Returns the members that are gone, as far as this node remembers or was told, without observers, which had
    /// nothing; and the removals.
    pub(crate) fn departed(&self, now: Duration) -> GoneMembers {
        let gone = self.entries.values().filter(|entry| entry.is_lasting() && !self.withholds(now, entry));
        let gone = gone.filter_map(|entry| {
            let Member { name, incarnation, address, weight, state, .. } = &entry.member;
            let name = name.clone();
            let left = *state == MemberState::Left;
            // A restarted peer counts the age against its own pause.
            let is_paused = entry.settled && !entry.paused_before.is_zero();
            let age_s = if is_paused { entry.paused_for(now)? } else { entry.gone_for(now)? }.as_secs();
            Some(GoneMember { name, incarnation: *incarnation, address: *address, weight: *weight, left, age_s })
        });
        let told = self.unconfirmed.iter().map(|(name, (heard, Departed { seen, age }))| GoneMember {
            name: name.clone(),
            incarnation: seen.incarnation,
            address: seen.address,
            weight: seen.facts.weight,
            left: false,
            age_s: age.saturating_add(now.saturating_sub(*heard)).as_secs(),
        });
        let gone = gone.chain(told.filter(|told| !self.entries.contains_key(&told.name)));
        let removed = self.removals.told(now).map(|(name, incarnation, age)| {
            let name = name.clone();
            let age_s = age.as_secs();
            RemovedMember { name, incarnation, age_s }
        });
        GoneMembers { gone: gone.take(GONE_MAX).collect(), removed: removed.collect() }
    }

    /// A member that others remember as dead is dead here as well, if it shows no heartbeat for `repair_delay`.
    pub(crate) fn believe_unconfirmed(&mut self, now: Duration) {
        let delay = self.repair_delay;
        let before = self.unconfirmed.len();
        self.unconfirmed.retain(|name, _| !self.entries.contains_key(name));
        self.is_stale |= self.unconfirmed.len() < before;
        let due = |(heard, _): &(Duration, Departed)| now >= *heard + delay;
        let believed: Vec<NodeName> =
            self.unconfirmed.iter().filter(|(_, rumour)| due(rumour)).map(|(name, _)| name.clone()).collect();
        for name in believed {
            if let Some((heard, Departed { seen, age })) = self.unconfirmed.remove(&name)
                && self.gone_count() < GONE_MAX
            {
                self.insert(now, seen, MemberState::Dead, false);
                if let Some(entry) = self.entries.get_mut(&name) {
                    entry.gone_before = age.saturating_add(now.saturating_sub(heard));
                }
            }
        }
    }

    fn gone_count(&self) -> usize {
        self.entries.values().filter(|entry| entry.gone_at.is_some()).count()
    }

    /// Returns the digest of the dead members, including unconfirmed ones, and of the removals.
    pub(crate) fn gone_digest(&self, now: Duration) -> u64 {
        let dead = self.entries.values().filter(|entry| entry.is_missed() && entry.is_lasting());
        let dead = dead.map(|entry| (&entry.member.name, entry.member.incarnation));
        let unconfirmed = self.unconfirmed.values().map(|(_, rumour)| (&rumour.seen.name, rumour.seen.incarnation));
        let each = dead.chain(unconfirmed).map(|(name, incarnation)| digest_of(DEAD, name, incarnation));
        each.fold(self.removals.digest(now), |digest, hash| digest ^ hash)
    }

    /// Returns live members that remember other dead members than this node.
    pub(crate) fn remembering_others(&self, now: Duration) -> Vec<NodeName> {
        let own = self.gone_digest(now);
        let others = self.entries.values().filter(|entry| entry.member.name != self.me && !entry.member.observer);
        let live = others.filter(|entry| entry.member.state.is_alive());
        // A digest does not say for how long a remembered member has been dead.
        let is_unsure = self.entries.values().any(|entry| self.withholds(now, entry));
        live.filter(|entry| entry.gone.is_some_and(|gone| gone != own || is_unsure))
            .map(|entry| entry.member.name.clone())
            .collect()
    }
}
