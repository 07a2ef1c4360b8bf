//! The membership actor on etcd.
//!
//! Supervised by the node like the one on gossip, with its messages, and publishing views from the
//! same roster. *In*: what its session sees below `nodes/`, ticks, announcements. *Out*: the
//! published [`View`](crate::View), and whether this node mirrors the pins. Invariants: a node is
//! alive while its record exists, but becomes a member only once this node has connected to it,
//! because a record in etcd proves nothing and a certificate does; this node shows itself in a
//! state only once that state is recorded, so no node relies on it before the others can know.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::Ordering,
    time::Duration,
};

use ractor::{Actor, ActorProcessingErr, ActorRef};
use tokio::{
    sync::{broadcast, oneshot, watch},
    time::Instant,
};
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use super::{
    EtcdConfig, EtcdError, Layout,
    connection::Entry,
    layout::{MemberRecord, Place},
    pins,
    registration::{News, Session},
};
use crate::{
    core::membership::{
        AdvertisedState, Clocks, GoneMembers, MemberState, NodeInfo, Observation, Obstacle, RemoveError, Roster,
        SeedStatus, clocks,
    },
    key::NodeName,
    operations::publish::{
        load, publish, publish_clocks, publish_loads, publish_origin_problems, publish_settings, with_crowding,
    },
    runtime::{
        lifecycle::ActorKind,
        mailbox::{Envelope, receives},
        ports::membership::Request,
        shared::parts,
    },
    util::ticks,
};

/// How long a member whose record is gone is kept while it answers, in times to live of a lease.
const LAPSE_TTLS: u32 = 3;
/// How long the other members wait for a member that does not respond its first greeting.
const GREETING: Duration = Duration::from_secs(1);

pub(crate) enum Message {
    /// A request from another actor.
    Asked(Envelope<Request>),
    /// It is time to greet members and to build a view of them again.
    Tick,
    /// The session reports something.
    Reported(News),
    /// This start of this node answered a greeting, or did not.
    Greeted { name: NodeName, incarnation: u64, answered: bool },
}

receives!(Message: Asked(Request));

impl From<News> for Message {
    fn from(news: News) -> Self {
        Self::Reported(news)
    }
}

parts! {
    /// The parts of the node used by membership.
    pub(crate) struct Parts {
        takes: context, lookup, peers, gossip, disk, traffic, lifecycle, events;
        asks: registry, catalog, balancer;
    }
}

pub(crate) struct Arguments {
    pub(crate) parts: Parts,
    pub(crate) etcd: EtcdConfig,
    pub(crate) incarnation: u64,
    pub(crate) facts: NodeInfo,
}

pub(crate) struct Membership;

pub(crate) struct State {
    parts: Parts,
    layout: Layout,
    incarnation: u64,
    roster: Roster,
    /// The others that have records.
    others: BTreeMap<NodeName, Observation>,
    /// Others whose records are gone without a goodbye while this node is still connected with
    /// them, and since when: etcd may have lost a lease over an election, or is just being listed.
    /// One that stays cut off from etcd takes no keys, so it does not remain here.
    lapsed: BTreeMap<NodeName, (Duration, Observation)>,
    /// How long those remain: enough for an election, and for the member to register again.
    lapse_max: Duration,
    /// The starts of the others that were greeted, or are being greeted.
    greeted: BTreeSet<(NodeName, u64)>,
    greeting: BTreeSet<(NodeName, u64)>,
    goodbyes: broadcast::Receiver<(NodeName, u64)>,
    /// Whether all records have been read once.
    has_listed: bool,
    /// The callers that wait until all are greeted.
    waiting: Vec<oneshot::Sender<()>>,
    clocks: Clocks,
    /// When this node last announced its clock.
    clock_announced: Duration,
    /// The information to be announced.
    facts: watch::Sender<NodeInfo>,
    /// The information that is recorded.
    recorded: NodeInfo,
    leaving: Option<oneshot::Sender<()>>,
    /// The digest that all catalogs have, while this node has to mirror the pins.
    mirror: watch::Sender<Option<u64>>,
    _mirror: AbortOnDropHandle<()>,
    _session: AbortOnDropHandle<()>,
}

impl Actor for Membership {
    type Msg = Message;
    type State = State;
    type Arguments = Arguments;

    async fn pre_start(&self, myself: ActorRef<Message>, args: Arguments) -> Result<State, ActorProcessingErr> {
        let Arguments { parts, etcd, incarnation, facts } = args;
        ticks::send_every(&myself, parts.context.config.profile.gossip_interval, || Message::Tick);
        let facts = NodeInfo { clock: Some(parts.context.world.unix_ms()), ..facts };
        let (announcements, announced) = watch::channel(facts.clone());
        let (mirror, mirrored) = watch::channel(None);
        let lapse_max = etcd.lease_ttl * LAPSE_TTLS;
        let keep_pins = pins::keep(parts.catalog.clone(), etcd.clone(), mirrored);
        let layout = Layout::new(&etcd.prefix);
        parts.lifecycle.registered_until.publish(Some(Instant::now()).into());
        let session = Session {
            lifecycle: parts.lifecycle.clone(),
            me: parts.context.name.clone(),
            net: parts.peers.net.clone(),
            etcd,
            layout: layout.clone(),
            incarnation,
            announced,
            membership: myself,
            lease: None,
            taken_since: None,
        };
        let mut state = State {
            roster: parts.lifecycle.saved_roster.restore().serving(facts.serves.clone()),
            layout,
            incarnation,
            others: BTreeMap::new(),
            lapsed: BTreeMap::new(),
            lapse_max,
            greeted: BTreeSet::new(),
            greeting: BTreeSet::new(),
            goodbyes: parts.peers.net.goodbyes.subscribe(),
            has_listed: false,
            waiting: Vec::new(),
            clocks: Clocks::default(),
            clock_announced: parts.context.uptime(),
            facts: announcements,
            recorded: facts,
            leaving: None,
            mirror,
            _mirror: AbortOnDropHandle::new(parts.context.tasks.spawn(keep_pins)),
            _session: AbortOnDropHandle::new(parts.context.tasks.spawn(session.run())),
            parts,
        };
        state.poll();
        Ok(state)
    }

    async fn handle(
        &self,
        myself: ActorRef<Message>,
        message: Message,
        state: &mut State,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            Message::Tick => {
                state.parts.lifecycle.check_incarnation(state.incarnation)?;
                state.drop_stopped();
                state.note_load();
                state.tell_catalog();
                state.announce_clock();
                state.greet(&myself);
                state.poll();
            }
            Message::Asked(asked) => state.asked(asked.open()),
            Message::Reported(news) => state.reported(news, &myself),
            Message::Greeted { name, incarnation, answered } => state.was_greeted((name, incarnation), answered),
        }
        Ok(())
    }
}

impl State {
    fn asked(&mut self, request: Request) {
        match request {
            Request::Announce(announced) => self.announce(announced),
            Request::Leave { goodbye, reply } => self.leave(goodbye, reply),
            Request::LoadChanged => self.note_load(),
            Request::Remove { name, reply } => drop(reply.send(Err(RemoveError::InEtcd(name)))),
            // Nodes do not pass on a memory of departed members: each sees the members in etcd.
            Request::TellGone(reply) => drop(reply.send(GoneMembers { gone: Vec::new(), removed: Vec::new() })),
        }
    }

    fn reported(&mut self, news: News, myself: &ActorRef<Message>) {
        match news {
            News::Seen { entries, listing, taken } => self.seen(&entries, listing, taken, myself),
            News::Recorded(facts) => self.recorded(*facts),
            News::Unregistered => {
                if let Some(reply) = self.leaving.take() {
                    let _ = reply.send(());
                }
            }
            News::Broken(error) => self.broken(&error),
        }
    }

    fn announce(&self, announced: AdvertisedState) {
        self.facts.send_if_modified(|facts| {
            // A node that drains or has left stays in that state until it is started again.
            let news = announced > facts.state;
            if news {
                info!(state = ?announced, "announced");
                facts.state = announced;
            }
            news
        });
    }

    /// Announces whether this node accepts new keys, and which keys are hot here, if that is news.
    fn note_load(&self) {
        let accepting = self.parts.disk.accepts();
        let hot = self.parts.traffic.extra_replicas();
        let settings = self.parts.context.shared_settings();
        let degraded = self.parts.disk.degraded();
        let origin_problems = self.parts.gossip.own_origin_problems.snapshot().to_vec();
        self.facts.send_if_modified(|facts| {
            let load = with_crowding(facts.load, &self.parts.disk);
            let fresh = NodeInfo { accepting, degraded, hot, load, settings, origin_problems, ..facts.clone() };
            std::mem::replace(facts, fresh) != *facts
        });
    }

    /// Announces a reading of this node's clock, if the last one is old.
    fn announce_clock(&mut self) {
        let now = self.parts.context.uptime();
        if now >= self.clock_announced + clocks::ETCD_ANNOUNCE_INTERVAL {
            self.clock_announced = now;
            let reading = self.parts.context.world.unix_ms();
            let load = load(&self.parts.disk, &self.parts.traffic);
            self.facts.send_modify(|facts| {
                facts.clock = Some(reading);
                facts.load = Some(load);
            });
        }
    }

    fn leave(&mut self, goodbye: AdvertisedState, reply: oneshot::Sender<()>) {
        self.leaving = Some(reply);
        self.announce(goodbye);
    }

    fn recorded(&mut self, facts: NodeInfo) {
        self.parts.lifecycle.set_degraded(ActorKind::Membership, None);
        self.recorded = facts;
        self.poll();
    }

    fn broken(&self, error: &EtcdError) {
        if self.parts.lifecycle.set_degraded(ActorKind::Membership, Some(error.to_string())) {
            warn!(%error, "cannot register in etcd; keeping the known members");
        }
    }

    fn seen(&mut self, entries: &[Entry], listing: bool, taken: oneshot::Sender<()>, myself: &ActorRef<Message>) {
        if listing {
            let listed_before = std::mem::take(&mut self.others);
            for other in listed_before.into_values() {
                self.lapse(other);
            }
        }
        for entry in entries {
            let Some(Place::Member(name)) = self.layout.place(&entry.name) else { continue };
            if name == self.parts.context.name {
                continue;
            }
            match entry.value.as_deref().and_then(MemberRecord::parse) {
                Some(record) => {
                    self.others.insert(name.clone(), observation(name, record));
                }
                None => {
                    let gone = self.others.remove(&name);
                    if let Some(other) = gone {
                        self.lapse(other);
                    }
                }
            }
            self.compare_clocks(listing);
            // One by one, so that a goodbye is seen although the record is removed right after it.
            self.poll();
        }
        self.has_listed |= listing;
        self.compare_settings();
        let own = (&self.parts.context.name, self.recorded.load);
        let others = self.others.iter().map(|(name, other)| (name, other.facts.load));
        publish_loads(&self.parts.gossip, others.chain([own]));
        publish_origin_problems(&self.parts.gossip, self.others.values());
        self.poll();
        self.greet(myself);
        if listing && !self.greeting.is_empty() {
            self.waiting.push(taken);
        } else {
            let _ = taken.send(());
        }
    }

    /// Compares the clocks of the other members with this node's. `listing`: the records have been
    /// there for an unknown time.
    fn compare_clocks(&mut self, listing: bool) {
        let readings: Vec<_> =
            self.others.iter().filter_map(|(name, other)| Some((name, other.facts.clock?))).collect();
        let now_ms = self.parts.context.world.unix_ms();
        if listing {
            self.clocks.observe_old(now_ms, &readings);
        } else {
            self.clocks.observe(now_ms, &readings);
        }
        publish_clocks(&self.parts.gossip, self.clocks.far());
    }

    fn compare_settings(&self) {
        let ours = &self.recorded.settings;
        let differing = self.others.iter().flat_map(|(name, other)| ours.differences(name, &other.facts.settings));
        let Parts { lookup, gossip, events, balancer, .. } = &self.parts;
        publish_settings(lookup, gossip, events, balancer, differing.collect());
    }

    /// Keeps a member whose record is gone, unless it said goodbye.
    fn lapse(&mut self, other: Observation) {
        if !matches!(other.facts.state, AdvertisedState::Left | AdvertisedState::Away) {
            self.lapsed.insert(other.name.clone(), (self.parts.context.uptime(), other));
        }
    }

    /// Drops the members without data that have stopped before etcd could record that. Invalidations would wait for them until etcd
    /// is back.
    fn drop_stopped(&mut self) {
        while let Ok(start) = self.goodbyes.try_recv() {
            let view = self.parts.lookup.view.load();
            if view.member(&start.0).is_some_and(|member| member.has_no_data() && member.state == MemberState::Serving)
            {
                self.greeted.remove(&start);
            }
        }
    }

    /// Greets each node that claims to be a member and has not proved it yet.
    fn greet(&mut self, myself: &ActorRef<Message>) {
        for (name, other) in &self.others {
            let start = (name.clone(), other.incarnation);
            if self.greeted.contains(&start) || !self.greeting.insert(start) {
                continue;
            }
            let net = self.parts.peers.net.clone();
            let myself = myself.clone();
            let name = name.clone();
            let incarnation = other.incarnation;
            let address = other.address;
            self.parts.context.spawn(async move {
                let answer = tokio::time::timeout(GREETING, net.peer(address, Some(&name))).await;
                let answered = matches!(answer, Ok(Ok(_)));
                let _ = myself.send_message(Message::Greeted { name, incarnation, answered });
            });
        }
    }

    fn was_greeted(&mut self, start: (NodeName, u64), answered: bool) {
        self.greeting.remove(&start);
        if answered {
            self.greeted.insert(start);
            let may_still_drop = |(name, incarnation): &(NodeName, u64)| {
                let known = [self.others.get(name), self.lapsed.get(name).map(|(_, other)| other)];
                known.into_iter().flatten().any(|other| other.incarnation == *incarnation)
            };
            self.greeted.retain(may_still_drop);
            self.poll();
        }
        if self.greeting.is_empty() {
            for waiting in self.waiting.drain(..) {
                let _ = waiting.send(());
            }
        }
    }

    /// Builds a view of the known members, and passes it to the actors that need it.
    fn poll(&mut self) {
        self.note_unmet_members();
        let Parts { context, lookup, peers, lifecycle, events, registry, catalog, balancer, .. } = &self.parts;
        let address = peers.net.advertise();
        let facts = self.recorded.clone();
        let own = MemberRecord { incarnation: self.incarnation, address, facts };
        let proved = |other: &&Observation| self.greeted.contains(&(other.name.clone(), other.incarnation));
        let others = &self.others;
        let now = context.uptime();
        let most = self.lapse_max;
        self.lapsed.retain(|name, (since, other)| {
            !others.contains_key(name) && peers.net.is_connected(other.address) && now < *since + most
        });
        let known = self.others.values().chain(self.lapsed.values().map(|(_, other)| other));
        let mut observations: Vec<Observation> = known.filter(proved).cloned().collect();
        observations.push(observation(context.name.clone(), own));
        self.roster.forget_replaced();
        if let Some(view) = self.roster.observe(context.uptime(), observations) {
            publish(lookup, lifecycle, events, registry, balancer, view);
        }
        // Whether this node has joined depends on its clock too, which makes no new view.
        lifecycle.note_members(&lookup.view.load());
        lifecycle.save_roster(&mut self.roster, &lookup.view.load());
        self.assign_mirror();
        let digests = self.roster.catalog_digests().map(|(name, digest)| (name.clone(), digest)).collect();
        catalog.digests_seen(digests);
    }

    /// Treats the registered members as the seeds of a node without data, until it has joined. One that reaches none of them would
    /// otherwise be ready at once, with its own actors and caches.
    fn note_unmet_members(&self) {
        let lifecycle = &self.parts.lifecycle;
        if !self.parts.context.services.announced.has_no_data {
            return;
        }
        let unmet = |other: &Observation| {
            let failure = self.parts.peers.net.failures.last(other.address);
            let failure =
                failure.unwrap_or_else(|| (Obstacle::Timeout, "registered in etcd, but has not answered".to_owned()));
            SeedStatus::tried(&other.address.to_string(), &[Err(failure)])
        };
        let seeds = if *lifecycle.joined().borrow() {
            Vec::new()
        } else if self.has_listed {
            self.others.values().map(unmet).collect()
        } else {
            vec![SeedStatus::tried("etcd", &[Err((Obstacle::Other, "the members are not listed yet".to_owned()))])]
        };
        if **lifecycle.seeds.load() != seeds {
            lifecycle.seeds.publish(seeds.into());
        }
    }

    /// The first serving member mirrors the pins, once all live members have the same.
    fn assign_mirror(&self) {
        let view = self.parts.lookup.view.load();
        let first = view.alive().find(|member| member.state == MemberState::Serving && !member.observer);
        let own = self.parts.gossip.catalog_digest.load(Ordering::Acquire);
        let mine = first.is_some_and(|member| member.name == self.parts.context.name)
            && self.roster.catalog_digests().all(|(_, digest)| digest == own);
        let duty = mine.then_some(own);
        self.mirror.send_if_modified(|before| std::mem::replace(before, duty) != duty);
    }

    /// Records another digest of the catalog, if it has changed.
    fn tell_catalog(&self) {
        let digest = Some(self.parts.gossip.catalog_digest.load(Ordering::Acquire));
        self.facts.send_if_modified(|facts| std::mem::replace(&mut facts.catalog, digest) != digest);
    }
}

fn observation(name: NodeName, record: MemberRecord) -> Observation {
    let MemberRecord { incarnation, address, facts } = record;
    Observation { name, incarnation, address, alive: true, facts }
}
