//! The supervisor: starts the actors of a node and brings them back when one fails.
//!
//! | failed | restarted | why |
//! | --- | --- | --- |
//! | router, balancer, refresher | itself | keeps nothing that cannot be found out again |
//! | catalog | itself | reads its journal again |
//! | updater | updater, balancer | the balancer counts work that died with the pool |
//! | membership, registry | everything, as a new incarnation | a ledger version must never be given out twice, and gossip's identity contains the incarnation |
//!
//! More than [`RESTARTS_MAX`] restarts within [`RESTART_WINDOW`] mean that restarting does not
//! help: the node then stops, and says why.

use std::{
    collections::{BTreeMap, VecDeque},
    net::IpAddr,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use ractor::{Actor, ActorCell, ActorId, ActorProcessingErr, ActorRef, SpawnErr, SupervisionEvent};
use tokio::{sync::watch, time::Instant};
use tracing::{error, info};

use super::{
    advertise,
    coordination::{self, Coordination},
    incarnation,
};
use crate::{
    actors::{
        balancer::Balancer,
        catalog::CatalogKeeper,
        refresher::{self, Refresher},
        router::Router,
        updater::Updater,
    },
    config::Changeable,
    core::{
        events::What,
        membership::{AdvertisedState, LedgerDigest, NodeInfo, Role, Serves},
    },
    runtime::{
        Shared,
        gossip::SharedMark,
        lifecycle::ActorKind,
        mailbox::{Envelope, Mailbox},
    },
};

const RESTARTS_MAX: usize = 5;
const RESTART_WINDOW: Duration = Duration::from_secs(60);

/// Why a node ended by itself.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StopReason {
    /// An actor failed again and again. The log has the reasons; the data on disk is not affected.
    #[error("the node gave up: {0}")]
    GaveUp(String),
}

pub(crate) enum Message {
    /// The first policy for refreshes was set while the node runs.
    RefreshesEnabled,
    /// The routes to the other nodes start at another address.
    AddressChanged(IpAddr),
}

impl ractor::Message for Message {}

pub(crate) struct Arguments {
    pub(crate) shared: Arc<Shared>,
    pub(crate) coordination: Coordination,
    pub(crate) incarnation: u64,
    pub(crate) http: Option<String>,
    pub(crate) ended: watch::Sender<Option<StopReason>>,
}

pub(crate) struct Supervisor;

pub(crate) struct State {
    shared: Arc<Shared>,
    coordination: Coordination,
    incarnation: u64,
    http: Option<String>,
    ended: watch::Sender<Option<StopReason>>,
    children: BTreeMap<ActorId, (ActorKind, ActorCell)>,
    restarts: VecDeque<Instant>,
}

impl Actor for Supervisor {
    type Msg = Message;
    type State = State;
    type Arguments = Arguments;

    async fn pre_start(&self, myself: ActorRef<Message>, args: Arguments) -> Result<State, ActorProcessingErr> {
        let Arguments { shared, coordination, incarnation, http, ended } = args;
        let children = BTreeMap::new();
        let restarts = VecDeque::new();
        let mut state = State { shared, coordination, incarnation, http, ended, children, restarts };
        state.start_all(&myself).await?;
        Ok(state)
    }

    async fn handle(
        &self,
        myself: ActorRef<Message>,
        message: Message,
        state: &mut State,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            Message::RefreshesEnabled if state.is_running(ActorKind::Refresher) => {}
            Message::RefreshesEnabled => state.start_refresher(&myself).await?,
            Message::AddressChanged(address) => state.change_address(&myself, address).await,
        }
        Ok(())
    }

    /// Stops the actors in a fixed order: ractor's would depend on numbers that all nodes of the
    /// process share.
    async fn post_stop(&self, myself: ActorRef<Message>, state: &mut State) -> Result<(), ActorProcessingErr> {
        state.stop_all();
        // Those of keys are left.
        let mut others = myself.get_children();
        others.sort_by_key(ActorCell::get_id);
        others.iter().for_each(ActorCell::kill);
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<Message>,
        event: SupervisionEvent,
        state: &mut State,
    ) -> Result<(), ActorProcessingErr> {
        let (cell, reason) = match event {
            SupervisionEvent::ActorFailed(cell, error) => (cell, error.to_string()),
            SupervisionEvent::ActorTerminated(cell, _, reason) => (cell, reason.unwrap_or_else(|| "it ended".into())),
            _ => return Ok(()),
        };
        // Actors that were stopped on purpose are not on the list any more.
        if let Some((kind, _)) = state.children.remove(&cell.get_id()) {
            state.recover(&myself, kind, &reason).await;
        }
        Ok(())
    }
}

impl State {
    async fn recover(&mut self, myself: &ActorRef<Message>, kind: ActorKind, reason: &str) {
        error!(actor = ?kind, %reason, "an actor failed; restarting it");
        self.shared.lifecycle.note_restart(kind);
        let outcome = if self.may_restart() {
            match kind {
                ActorKind::Membership | ActorKind::Registry => self.restart_all(myself, None).await,
                ActorKind::Updater => {
                    self.stop(ActorKind::Balancer);
                    self.start_updater(myself).await.and(self.start_balancer(myself).await)
                }
                ActorKind::Balancer => self.start_balancer(myself).await,
                ActorKind::Router => self.start_router(myself).await,
                ActorKind::Catalog => self.start_catalog(myself).await,
                ActorKind::Refresher => self.start_refresher(myself).await,
            }
            .map_err(|error| error.to_string())
        } else {
            Err(format!("{kind:?} failed more than {RESTARTS_MAX} times within {RESTART_WINDOW:?}: {reason}"))
        };
        if let Err(reason) = outcome {
            self.give_up(myself, reason);
        }
    }

    /// Starts again at another address, which is part of the node's identity in gossip.
    async fn change_address(&mut self, myself: &ActorRef<Message>, address: IpAddr) {
        let was = self.shared.peers.net.advertise().ip();
        // A new incarnation would undo a goodbye.
        if address == was || self.shared.lifecycle.is_on_its_way_out() {
            return;
        }
        info!(%address, %was, "the advertised address changes");
        if let Err(error) = self.restart_all(myself, Some(address)).await {
            self.give_up(myself, error.to_string());
        }
    }

    fn give_up(&self, myself: &ActorRef<Message>, reason: String) {
        error!(%reason, "the node gives up");
        self.ended.send_replace(Some(StopReason::GaveUp(reason)));
        self.shared.context.end();
        self.shared.peers.net.abort();
        myself.stop(None);
    }

    fn is_running(&self, actor: ActorKind) -> bool {
        self.children.values().any(|(kind, _)| *kind == actor)
    }

    fn may_restart(&mut self) -> bool {
        let now = Instant::now();
        while self.restarts.front().is_some_and(|at| now.duration_since(*at) > RESTART_WINDOW) {
            self.restarts.pop_front();
        }
        self.restarts.push_back(now);
        self.restarts.len() <= RESTARTS_MAX
    }

    async fn restart_all(&mut self, myself: &ActorRef<Message>, address: Option<IpAddr>) -> Result<(), SpawnErr> {
        self.stop_all();
        self.incarnation = incarnation::after(&self.shared, self.incarnation).await;
        info!(incarnation = self.incarnation, "starting again under a new incarnation");
        if let Some(address) = address {
            self.shared.peers.net.address.set_derived(address);
        }
        self.shared.peers.net.reincarnate(self.incarnation);
        self.start_all(myself).await
    }

    fn stop_all(&mut self) {
        use ActorKind::{Balancer, Catalog, Membership, Refresher, Registry, Router, Updater};
        for kind in [Membership, Router, Refresher, Balancer, Updater, Registry, Catalog] {
            self.stop(kind);
        }
    }

    fn stop(&mut self, kind: ActorKind) {
        match kind {
            ActorKind::Membership => self.shared.ports.membership.empty(),
            ActorKind::Registry => {
                self.shared.ports.registry.empty();
                self.shared.ports.ledgers.empty();
            }
            ActorKind::Balancer => self.shared.ports.balancer.empty(),
            ActorKind::Updater => self.shared.ports.updater.empty(),
            ActorKind::Router => self.shared.ports.router.empty(),
            ActorKind::Catalog => self.shared.ports.catalog.empty(),
            ActorKind::Refresher => self.shared.ports.refresher.empty(),
        }
        self.children.retain(|_, (other, cell)| {
            if *other == kind {
                cell.kill();
            }
            *other != kind
        });
    }

    async fn start_all(&mut self, myself: &ActorRef<Message>) -> Result<(), SpawnErr> {
        self.shared.events.note(&What::Started(self.shared.context.world.program_version().to_owned()));
        // The catalog comes first: pending forgets must be known before the registry finds those
        // keys on disk.
        self.start_catalog(myself).await?;
        let mark = Arc::new(SharedMark::default());
        let start = coordination::Start { shared: self.shared.clone(), incarnation: self.incarnation, mark };
        let registry = self.coordination.start_registry(&start, myself.get_cell()).await?;
        self.adopt(ActorKind::Registry, registry);
        self.start_updater(myself).await?;
        self.start_balancer(myself).await?;
        self.start_router(myself).await?;
        self.start_refresher(myself).await?;
        let membership = self.coordination.start_membership(&start, self.facts(), myself.get_cell()).await?;
        self.adopt(ActorKind::Membership, membership);
        Ok(())
    }

    async fn start_updater(&mut self, myself: &ActorRef<Message>) -> Result<(), SpawnErr> {
        let arguments = self.shared.as_ref().into();
        let port = self.shared.ports.updater.clone();
        self.start(ActorKind::Updater, Updater, arguments, &port, myself).await
    }

    async fn start_catalog(&mut self, myself: &ActorRef<Message>) -> Result<(), SpawnErr> {
        let arguments = self.shared.as_ref().into();
        let port = self.shared.ports.catalog.clone();
        self.start(ActorKind::Catalog, CatalogKeeper, arguments, &port, myself).await
    }

    async fn start_balancer(&mut self, myself: &ActorRef<Message>) -> Result<(), SpawnErr> {
        let arguments = self.shared.as_ref().into();
        let port = self.shared.ports.balancer.clone();
        self.start(ActorKind::Balancer, Balancer, arguments, &port, myself).await
    }

    async fn start_router(&mut self, myself: &ActorRef<Message>) -> Result<(), SpawnErr> {
        let arguments = self.shared.as_ref().into();
        let port = self.shared.ports.router.clone();
        self.start(ActorKind::Router, Router, arguments, &port, myself).await
    }

    /// Starts the refresher, or has it started as soon as a policy is set.
    async fn start_refresher(&mut self, myself: &ActorRef<Message>) -> Result<(), SpawnErr> {
        if self.shared.context.provider.is_none() {
            return Ok(());
        }
        let mut present = self.shared.context.present.subscribe();
        let is_needed = |present: &Changeable| !present.refresh.is_empty() || !present.drop_deleted.is_zero();
        if !is_needed(&present.borrow()) {
            let myself = myself.clone();
            self.shared.context.spawn(async move {
                if present.wait_for(is_needed).await.is_ok() {
                    let _ = myself.send_message(Message::RefreshesEnabled);
                }
            });
            return Ok(());
        }
        let shared = self.shared.as_ref();
        let arguments = refresher::Arguments {
            parts: shared.into(),
            update: shared.into(),
            forget: shared.into(),
            activity: shared.into(),
        };
        let port = shared.ports.refresher.clone();
        self.start(ActorKind::Refresher, Refresher, arguments, &port, myself).await
    }

    /// Starts an actor and fills its mailbox.
    async fn start<A: Actor<Msg: From<Envelope<R>>>, R: 'static>(
        &mut self,
        kind: ActorKind,
        actor: A,
        arguments: A::Arguments,
        port: &Mailbox<R>,
        myself: &ActorRef<Message>,
    ) -> Result<(), SpawnErr> {
        let (actor, _) = Actor::spawn_linked(None, actor, arguments, myself.get_cell()).await?;
        self.adopt(kind, actor.get_cell());
        port.fill(&actor);
        Ok(())
    }

    fn adopt(&mut self, kind: ActorKind, cell: ActorCell) {
        self.children.insert(cell.get_id(), (kind, cell));
    }

    fn facts(&self) -> NodeInfo {
        let read = |flag: &std::sync::atomic::AtomicBool| flag.load(Ordering::Acquire);
        let draining = read(&self.shared.lifecycle.draining);
        let leaving = read(&self.shared.lifecycle.leaving);
        NodeInfo {
            state: match (draining, leaving) {
                (true, _) => AdvertisedState::Draining,
                (false, true) => AdvertisedState::Leaving,
                (false, false) => AdvertisedState::Joining,
            },
            role: if self.shared.context.provider.is_some() { Role::Holder } else { Role::Observer },
            weight: if self.shared.context.provider.is_some() { self.shared.context.config.weight } else { 0 },
            zone: self.shared.context.config.zone.clone(),
            accepting: self.shared.disk.accepts(),
            http: self.http.clone().map(|url| advertise::reachable(url, self.shared.peers.net.advertise().ip())),
            ledger: LedgerDigest::default(),
            catalog: Some(self.shared.gossip.catalog_digest.load(Ordering::Acquire)),
            hot: self.shared.traffic.extra_replicas(),
            origin_problems: Vec::new(),
            degraded: None,
            gone: None,
            remembers_since: None,
            clock: None,
            load: None,
            serves: self.shared.context.provider.as_ref().and_then(|provider| {
                let own = Serves::everywhere(&provider.kind()?);
                Some(
                    provider
                        .mounts()
                        .iter()
                        .fold(own, |serves, mount| serves.with_mirror(mount.0.name(), mount.0.kind())),
                )
            }),
            settings: self.shared.context.shared_settings(),
            version: Some(self.shared.context.world.program_version().to_owned()),
        }
    }
}
