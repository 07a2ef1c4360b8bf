//! The state that a node announces, and its view of the others, whether it gossips or observes.
//!
//! A member sees the others through gossip, an observer through the members that it follows. Both
//! produce observations, and this part does the rest: it keeps the roster, publishes views,
//! compares clocks and settings, notices a second node of the same name, and passes the marks and digests of the
//! others to the registry and the catalog.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tracing::{info, warn};

use super::Parts;
use crate::{
    core::membership::{AdvertisedState, Clocks, Load, NodeInfo, Observation, Roster, clocks},
    operations::publish::{
        load, publish, publish_clocks, publish_loads, publish_origin_problems, publish_settings, with_crowding,
    },
    runtime::{gossip::SharedMark, lifecycle::ActorKind},
};

/// This incarnation's announced state and its view of the cluster.
pub(super) struct LocalView {
    pub(super) parts: Parts,
    pub(super) incarnation: u64,
    pub(super) facts: NodeInfo,
    pub(super) roster: Roster,
    mark: Arc<SharedMark>,
    clocks: Clocks,
    /// When this node last announced its clock.
    clock_announced: Duration,
}

impl LocalView {
    pub(super) fn new(parts: Parts, incarnation: u64, facts: NodeInfo, mark: Arc<SharedMark>) -> Self {
        let roster = parts.lifecycle.saved_roster.restore().serving(facts.serves.clone());
        let clocks = Clocks::default();
        let clock_announced = Duration::ZERO;
        Self { parts, incarnation, facts, roster, mark, clocks, clock_announced }
    }

    /// Updates the state that this node announces. Returns whether it has changed.
    pub(super) fn refresh_facts(&mut self) -> bool {
        let (clock, load) = self.readings_to_announce();
        let fresh = NodeInfo {
            ledger: self.mark.load(),
            catalog: Some(self.parts.gossip.catalog_digest.load(Ordering::Acquire)),
            accepting: self.parts.disk.accepts(),
            degraded: self.parts.disk.degraded(),
            hot: self.parts.traffic.extra_replicas(),
            gone: Some(self.roster.gone_digest(self.parts.context.uptime())),
            remembers_since: self.roster.remembers_since(self.parts.context.uptime()).or(Some(self.incarnation)),
            origin_problems: self.parts.gossip.own_origin_problems.snapshot().to_vec(),
            clock,
            load,
            settings: self.parts.context.shared_settings(),
            ..self.facts.clone()
        };
        let changed = fresh != self.facts;
        self.facts = fresh;
        changed
    }

    /// Announces a state, unless a later one was announced before: a node that drains or has left
    /// stays so until it restarts. Returns whether the state has changed.
    pub(super) fn announce(&mut self, announced: AdvertisedState) -> bool {
        let news = announced > self.facts.state;
        if news {
            info!(state = ?announced, "announced");
            self.facts.state = announced;
        }
        news
    }

    /// Applies the current observations of the others, adds this node, and publishes the result.
    pub(super) fn take_in(&mut self, mut observations: Vec<Observation>) {
        self.check_for_name_conflict(&observations);
        self.compare_clocks(&observations);
        self.compare_settings(&observations);
        observations.retain(|seen| seen.name != self.parts.context.name);
        publish_origin_problems(&self.parts.gossip, observations.iter());
        observations.push(Observation {
            name: self.parts.context.name.clone(),
            incarnation: self.incarnation,
            address: self.parts.peers.net.advertise(),
            alive: true,
            facts: self.facts.clone(),
        });
        publish_loads(&self.parts.gossip, observations.iter().map(|seen| (&seen.name, seen.facts.load)));
        if *self.parts.gossip.sightings.load().as_ref() != observations {
            self.parts.gossip.sightings.publish(Arc::new(observations.clone()));
        }
        let now = self.parts.context.uptime();
        if let Some(view) = self.roster.observe(now, observations) {
            let Parts { lookup, lifecycle, events, registry, balancer, .. } = &self.parts;
            publish(lookup, lifecycle, events, registry, balancer, view);
        }
        // Whether this node has joined depends on its clock too, which makes no new view.
        self.parts.lifecycle.note_members(&self.parts.lookup.view.load());
        self.parts.lifecycle.save_roster(&mut self.roster, &self.parts.lookup.view.load());
        let marks = self.roster.ledger_marks().map(|(name, incarnation, mark)| (name.clone(), incarnation, mark));
        self.parts.ledgers.marks_seen(marks.collect());
        let digests = self.roster.catalog_digests().map(|(name, digest)| (name.clone(), digest)).collect();
        self.parts.catalog.digests_seen(digests);
    }

    /// Returns the readings of clock and load to announce: the last announced ones, unless they are too old.
    fn readings_to_announce(&mut self) -> (Option<u64>, Option<Load>) {
        let now = self.parts.context.uptime();
        if self.facts.clock.is_some() && now < self.clock_announced + clocks::ANNOUNCE_INTERVAL {
            return (self.facts.clock, with_crowding(self.facts.load, &self.parts.disk));
        }
        self.clock_announced = now;
        (Some(self.parts.context.world.unix_ms()), Some(load(&self.parts.disk, &self.parts.traffic)))
    }

    /// Compares the clocks of the other nodes with this node's, and warns about those that are far
    /// from it.
    fn compare_clocks(&mut self, observations: &[Observation]) {
        let live = observations.iter().filter(|seen| seen.alive && seen.name != self.parts.context.name);
        let live: Vec<_> = live.filter_map(|seen| Some((&seen.name, seen.facts.clock?))).collect();
        self.clocks.observe(self.parts.context.world.unix_ms(), &live);
        publish_clocks(&self.parts.gossip, self.clocks.far());
    }

    /// Compares the settings of the other nodes with this node's, and warns about those that differ.
    fn compare_settings(&self, observations: &[Observation]) {
        let live = observations.iter().filter(|seen| seen.alive && seen.name != self.parts.context.name);
        let differing = live.flat_map(|seen| self.facts.settings.differences(&seen.name, &seen.facts.settings));
        let Parts { lookup, gossip, events, balancer, .. } = &self.parts;
        publish_settings(lookup, gossip, events, balancer, differing.collect());
    }

    /// Detects another live node with this node's name, which can join while no member knows both.
    fn check_for_name_conflict(&self, observations: &[Observation]) {
        let name_conflict = observations.iter().find(|seen| {
            seen.name == self.parts.context.name && seen.alive && seen.address != self.parts.peers.net.advertise()
        });
        let failure = name_conflict
            .map(|other| format!("another live node, at {}, has this node's name; stop one of them", other.address));
        if self.parts.lifecycle.set_degraded(ActorKind::Membership, failure.clone())
            && let Some(failure) = failure
        {
            warn!("{failure}");
        }
    }
}
