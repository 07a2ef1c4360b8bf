//! The membership actor.
//!
//! Supervised by the node. A failure restarts all actors under a new incarnation, which is part of chitchat's identity.
//! *In*: ticks, announcements, resolved seeds. *Out*: the published [`View`](crate::View); ledger digests to the
//! registry. Invariants: only this actor publishes views; it never accepts this node's own state from gossip.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use chitchat::{
    Chitchat, ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig, NodeState, spawn_chitchat,
};
use ractor::{Actor, ActorProcessingErr, ActorRef};
use rand::{RngExt, rngs::StdRng, seq::IndexedRandom};
use tokio::sync::{mpsc, oneshot};
use tracing::{info, warn};

use super::{
    Parts,
    departed::{self, DepartedSync},
    gossip::{Gossip, QuicTransport, SharedIdentities},
    identities::Identities,
    local_view::LocalView,
    message::Message,
    reaper::Reaper,
    seed_discovery::{SeedDiscovery, is_isolated},
};
use crate::{
    config::Profile,
    core::membership::{
        AdvertisedState, Detection, GONE_GRACE, LocalHealth, MemberState, NodeInfo, Observation, RunningTime, Stalls,
        Substitute, Suspicions, UNLISTED_MAX, heartbeat_interval_max,
    },
    key::NodeName,
    net::Net,
    runtime::{gossip::SharedMark, ports::membership::Request},
};

/// Gossip rounds between comparisons of the lists of departed members.
const GONE_TICKS: u32 = 5;
/// Rounds of gossip in which a goodbye can spread.
const GOODBYE_ROUNDS: u32 = 2;
/// After a pause, chitchat runs all missed gossip rounds in a burst. If it has missed more than this, they are skipped.
const MISSED_ROUNDS_MAX: u32 = 500;
/// The gossip key of a late node's grace period, in seconds. A node that has never been late does not set it.
const GRACE_KEY: &str = "grace";

pub(crate) struct Arguments {
    pub(crate) parts: Parts,
    pub(crate) incarnation: u64,
    pub(crate) facts: NodeInfo,
    pub(crate) inbox: mpsc::Receiver<Gossip>,
    pub(crate) mark: Arc<SharedMark>,
}

pub(crate) struct Membership;

pub(crate) struct State {
    local_view: LocalView,
    chitchat: ChitchatHandle,
    transport: QuicTransport,
    ticked_at: Duration,
    identities: SharedIdentities,
    rng: StdRng,
    ticks: u32,
    seed_discovery: SeedDiscovery,
    departed: DepartedSync,
    reaper: Reaper,
    health: LocalHealth,
    stalls: Stalls,
    suspicions: Suspicions,
    running_time: RunningTime,
}

impl Actor for Membership {
    type Msg = Message;
    type State = State;
    type Arguments = Arguments;

    async fn pre_start(&self, myself: ActorRef<Message>, args: Arguments) -> Result<State, ActorProcessingErr> {
        let Arguments { parts, incarnation, facts, inbox, mark } = args;
        let identity = own_identity(&parts.context.name, &parts.peers.net, incarnation);
        let profile = &parts.context.config.profile;
        let identities = SharedIdentities::new(Identities::new(identity.clone(), gossip_memory(profile)));
        let transport = QuicTransport::new(parts.clone(), inbox, identities.clone());
        let pairs = facts.to_pairs().into_iter().map(|(key, value)| (key.to_owned(), value)).collect();
        let chitchat = spawn_chitchat(chitchat_config(identity, profile), pairs, &transport).await?;
        let interval = parts.context.config.profile.gossip_interval;
        let health = LocalHealth::new(parts.context.uptime(), interval);
        let stalls = Stalls::new(profile);
        let suspicions = Suspicions::default();
        let running_time = RunningTime::new(parts.context.uptime(), profile);
        myself.send_after(interval, || Message::Tick);
        let rng = parts.context.rng();
        let local_view = LocalView::new(parts, incarnation, facts, mark);
        let seed_discovery = SeedDiscovery::default();
        let departed = DepartedSync::default();
        let reaper = Reaper::default();
        let mut state = State {
            ticked_at: local_view.parts.context.uptime(),
            local_view,
            chitchat,
            transport,
            identities,
            rng,
            ticks: 0,
            seed_discovery,
            departed,
            reaper,
            health,
            stalls,
            suspicions,
            running_time,
        };
        state.poll().await;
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
                state.local_view.parts.lifecycle.check_incarnation(state.local_view.incarnation)?;
                state.skip_missed_rounds().await?;
                state.tick(&myself).await;
            }
            Message::Asked(asked) => state.asked(asked.open()).await,
            Message::SeedsResolved(resolved) => {
                let addresses = state.seed_discovery.resolved(&state.local_view.parts, &myself, resolved);
                state.contact(&addresses);
            }
            Message::SeedsTried(seeds) => state.seed_discovery.tried(&state.local_view.parts, seeds),
            Message::GoneHeard(heard) => state.departed.heard(&mut state.local_view, heard),
        }
        Ok(())
    }

    async fn post_stop(&self, _myself: ActorRef<Message>, state: &mut State) -> Result<(), ActorProcessingErr> {
        state.chitchat.abort();
        Ok(())
    }
}

impl Drop for State {
    fn drop(&mut self) {
        // This also runs when the actor was killed or panicked, where `post_stop` does not run.
        self.chitchat.abort();
        self.local_view.parts.gossip.load_shedder.set_quota(None);
    }
}

/// Returns how long chitchat remembers a dead identity; it gossips it for half of that. Its messages grow with the
/// identities in them, so this is short. It is longer than the others need to detect a death, and longer than a restart
/// takes.
pub(super) fn gossip_memory(profile: &Profile) -> Duration {
    Duration::from_secs(20) + profile.gossip_interval * 60
}

fn own_identity(name: &NodeName, net: &Net, incarnation: u64) -> ChitchatId {
    ChitchatId::new(name.as_str(), incarnation, net.advertise())
}

/// Returns the settings of chitchat for the node with this `identity`.
pub(super) fn chitchat_config(identity: ChitchatId, profile: &Profile) -> ChitchatConfig {
    ChitchatConfig {
        cluster_id: "datad".into(),
        gossip_interval: profile.gossip_interval,
        listen_addr: identity.gossip_advertise_addr,
        chitchat_id: identity,
        // Seeds are contacted from here: chitchat's own loop would outlive the node.
        seed_nodes: Vec::new(),
        failure_detector_config: FailureDetectorConfig {
            phi_threshold: profile.phi_threshold,
            sampling_window_size: 1000,
            max_interval: heartbeat_interval_max(profile),
            initial_interval: profile.first_interval,
            dead_node_grace_period: gossip_memory(profile),
        },
        marked_for_deletion_grace_period: GONE_GRACE,
        catchup_callback: None,
        // This only empties a channel that the node does not read. chitchat would copy all states into it in every
        // round.
        extra_liveness_predicate: Some(Box::new(|_| false)),
    }
}

impl State {
    async fn asked(&mut self, request: Request) {
        match request {
            Request::Announce(announced) => self.announce(announced).await,
            Request::LoadChanged => self.refresh().await,
            Request::TellGone(reply) => drop(reply.send(departed::told(&self.local_view))),
            Request::Remove { name, reply } => {
                let removed = departed::remove(&mut self.local_view, &name);
                // The caller must find it removed from the list.
                self.poll().await;
                let _ = reply.send(removed);
            }
            Request::Leave { goodbye, reply } => self.leave(goodbye, reply).await,
        }
    }

    async fn tick(&mut self, myself: &ActorRef<Message>) {
        self.ticks = self.ticks.wrapping_add(1);
        myself.send_after(self.local_view.parts.context.config.profile.gossip_interval, || Message::Tick);
        self.check_own_health().await;
        self.refresh().await;
        self.seed_discovery.seek(&self.local_view.parts, self.ticks, myself);
        self.seek_gone();
        self.seek_unlisted();
        self.departed.ask(&self.local_view, self.ticks, GONE_TICKS, &mut self.rng, myself);
        self.reaper.poll(&self.local_view);
    }

    /// Moves chitchat's state to a new task after a long pause or a jump of the clock, because its interval cannot be reset.
    async fn skip_missed_rounds(&mut self) -> anyhow::Result<()> {
        let context = &self.local_view.parts.context;
        let profile = &context.config.profile;
        let pause = context.uptime() - std::mem::replace(&mut self.ticked_at, context.uptime());
        if pause <= profile.gossip_interval * MISSED_ROUNDS_MAX {
            return Ok(());
        }
        let config = chitchat_config(self.chitchat.chitchat_id().clone(), profile);
        let successor = spawn_chitchat(config, Vec::new(), &self.transport).await?;
        let mut state = self.chitchat.chitchat().lock_owned().await;
        std::mem::swap(&mut *state, &mut *successor.chitchat().lock().await);
        // The former task now has the empty state and would answer from it, so keep the lock until that task has ended.
        let former = std::mem::replace(&mut self.chitchat, successor);
        former.abort();
        let _ = former.shutdown().await;
        Ok(())
    }

    /// Measures how late this round is, limits requests accordingly, and tells the other members.
    async fn check_own_health(&mut self) {
        let now = self.local_view.parts.context.uptime();
        self.count_stalls(now);
        let gossip = &self.local_view.parts.gossip;
        self.health.start_round(now, gossip.load_shedder.unused_quota());
        gossip.load_shedder.set_quota(self.health.quota());
        let seconds = self.health.grace(now).as_millis().div_ceil(1000);
        self.with_chitchat(|chitchat| {
            let own = chitchat.self_node_state();
            if seconds > 0 || own.contains_key(GRACE_KEY) {
                own.set(GRACE_KEY, seconds);
            }
        })
        .await;
    }

    /// Lets a node with actors or caches step aside, or come back.
    fn count_stalls(&mut self, now: Duration) {
        let Parts { context, lookup, .. } = &self.local_view.parts;
        if context.services.announced.ids.is_empty() {
            return;
        }
        let was_aside = self.stalls.is_aside();
        self.stalls.start_round(now, self.health.stall(now), || Substitute::in_view(&lookup.view.load()));
        context.services.absences().set_stalls(self.stalls.count(), self.stalls.is_aside());
        let quiet_period = self.stalls.quiet_period();
        match (was_aside, self.stalls.is_aside()) {
            (false, true) => {
                warn!(?quiet_period, "this node keeps stalling; leaving its actors and caches to the others")
            }
            (true, false) => info!("this node takes part in its actors and caches again"),
            _ => {}
        }
    }

    /// Occasionally gossips to a departed member, so that a partition heals. As in chitchat, the probability grows with
    /// the number of departed members.
    fn seek_gone(&mut self) {
        let view = self.local_view.parts.lookup.view.load();
        let gone: Vec<SocketAddr> = view
            .members()
            .filter(|member| matches!(member.state, MemberState::Dead | MemberState::Away) && !member.observer)
            .map(|member| member.address)
            .filter(|address| !address.ip().is_unspecified())
            .collect();
        let alive = view.alive().count();
        if !gone.is_empty()
            && self.rng.random_range(0..=alive) < gone.len()
            && let Some(address) = gone.choose(&mut self.rng)
        {
            let _ = self.chitchat.gossip(*address);
        }
    }

    /// Gossips to each unlisted member in turn.
    fn seek_unlisted(&self) {
        let unlisted = self.local_view.roster.unlisted();
        if let Some(member) = unlisted.get(self.ticks as usize % UNLISTED_MAX) {
            self.local_view.parts.gossip.unlisted.publish(Arc::new(unlisted.to_vec()));
            let _ = self.chitchat.gossip(member.address);
        }
    }

    /// Announces the changes of this node, and observes the other members.
    async fn refresh(&mut self) {
        if self.local_view.refresh_facts() {
            self.gossip_facts().await;
        }
        self.poll().await;
    }

    async fn announce(&mut self, announced: AdvertisedState) {
        if self.local_view.announce(announced) {
            self.gossip_facts().await;
            self.poll().await;
        }
    }

    async fn leave(&mut self, goodbye: AdvertisedState, reply: oneshot::Sender<()>) {
        self.announce(goodbye).await;
        let view = self.local_view.parts.lookup.view.snapshot();
        let me = &self.local_view.parts.context.name;
        for member in view.alive().filter(|member| member.name != *me) {
            let _ = self.chitchat.gossip(member.address);
        }
        let timeout = self.local_view.parts.context.config.profile.gossip_interval * GOODBYE_ROUNDS;
        tokio::spawn(async move {
            tokio::time::sleep(timeout).await;
            let _ = reply.send(());
        });
    }

    /// Runs `work` under chitchat's lock, which it polls with `try_lock`. Two tasks that queue for the lock hand it
    /// back and forth, so on a busy node chitchat would handle only one message each time it is scheduled.
    async fn with_chitchat<T>(&self, work: impl FnOnce(&mut Chitchat) -> T) -> T {
        let chitchat = self.chitchat.chitchat();
        loop {
            if let Ok(mut chitchat) = chitchat.try_lock() {
                return work(&mut chitchat);
            }
            tokio::task::yield_now().await;
        }
    }

    async fn gossip_facts(&self) {
        let pairs = self.local_view.facts.to_pairs();
        self.with_chitchat(|chitchat| {
            let own = chitchat.self_node_state();
            for (key, value) in &pairs {
                own.set(key, value);
            }
        })
        .await;
    }

    /// Observes the members as gossip shows them now.
    async fn poll(&mut self) {
        let detections = self.detections().await;
        let now = self.running_time.at(self.local_view.parts.context.uptime());
        let observations = self.suspicions.review(now, detections);
        self.local_view.take_in(observations);
    }

    async fn detections(&self) -> Vec<Detection> {
        self.with_chitchat(|chitchat| {
            let silent = chitchat.scheduled_for_deletion_nodes().count();
            let told = chitchat.node_states().len().saturating_sub(silent);
            self.local_view.parts.gossip.identities.store(told, Ordering::Relaxed);
            let live: BTreeSet<ChitchatId> = chitchat.live_nodes().cloned().collect();
            let states = chitchat.node_states().iter();
            states.filter_map(|(id, state)| self.detection(id, state, live.contains(id))).collect()
        })
        .await
    }

    fn detection(&self, id: &ChitchatId, state: &NodeState, alive: bool) -> Option<Detection> {
        let announced = state.get(GRACE_KEY).and_then(|seconds| seconds.parse().ok()).unwrap_or(0);
        let grace = self.health.grace_for(self.local_view.parts.context.uptime(), Duration::from_secs(announced));
        Some(Detection {
            seen: observation(id, state, alive)?,
            heartbeat: state.heartbeat().into(),
            grace,
            version: state.max_version(),
            reported_version: self.identities.lock().reported_version(id),
        })
    }

    /// Contacts all seeds if the node is isolated, otherwise one, which is enough to join separate
    /// parts.
    fn contact(&mut self, addresses: &[SocketAddr]) {
        let chosen: Vec<SocketAddr> = if is_isolated(&self.local_view.parts) {
            addresses.to_vec()
        } else {
            addresses.choose(&mut self.rng).copied().into_iter().collect()
        };
        self.local_view.parts.gossip.seed_addresses.publish(Arc::new(chosen.clone()));
        for address in chosen {
            let _ = self.chitchat.gossip(address);
        }
    }
}

fn observation(id: &ChitchatId, state: &NodeState, alive: bool) -> Option<Observation> {
    Some(Observation {
        name: NodeName::new(&*id.node_id).ok()?,
        incarnation: id.generation_id,
        address: id.gossip_advertise_addr,
        alive,
        facts: NodeInfo::parse(|key| state.get(key))?,
    })
}
