//! From settings to a running node.

use std::sync::Arc;

use futures::future::BoxFuture;
use ractor::{Actor, ActorRef};
use tokio::{sync::watch, task::JoinHandle};
use tracing::info;

use super::{
    advertise::Addresses,
    coordination::Coordination,
    incarnation,
    peer_server::PeerServer,
    start_error::StartError,
    supervisor::{self, StopReason, Supervisor},
};
use crate::{
    config::NodeConfig,
    core::membership::{SavedRoster, Services},
    core::router::Wait,
    key::NodeName,
    net::{
        Net, PeerService,
        identity::{Credentials, Identity},
    },
    operations::{
        audit::audit, blocks, catch_up::deliver_hints, readiness, recency, removals, scrub::scrub,
        self_check::self_check, usage,
    },
    provider::{Handlers, Provider},
    request::pending_fetch,
    runtime::{Context, Shared, saved_roster},
    world::World,
};

/// The parts of a node before its start.
pub(crate) struct Plan {
    pub(crate) name: NodeName,
    pub(crate) config: NodeConfig,
    pub(crate) coordination: Coordination,
    pub(crate) credentials: Option<Credentials>,
    /// Absent on an observer.
    pub(crate) provider: Option<Arc<dyn Provider>>,
    pub(crate) handlers: Handlers,
    pub(crate) services: Services,
    pub(crate) is_offline: bool,
    pub(crate) long_wait: Wait,
    pub(crate) rechecks_absences: bool,
    pub(crate) world: Arc<dyn World>,
    /// URL of its HTTP gateway, for people.
    pub(crate) http: Option<String>,
}

/// The parts of a running node. Its actors end with its supervisor.
pub(crate) struct Running {
    pub(crate) shared: Arc<Shared>,
    /// Answers its peers: the network holds only a weak reference to it.
    _server: Arc<dyn PeerService>,
    pub(crate) supervisor: ActorRef<supervisor::Message>,
    pub(crate) supervising: Option<JoinHandle<()>>,
    /// Why it ended by itself, once it has.
    pub(crate) ended: watch::Receiver<Option<StopReason>>,
}

impl Plan {
    /// Binds the socket, takes an incarnation and starts the actors. Cancelling leaves nothing
    /// running.
    ///
    /// # Errors
    /// See [`StartError`]; nothing is left running.
    pub(crate) fn launch(self) -> BoxFuture<'static, Result<Running, StartError>> {
        // Without the box, every crate that starts a node would compile all its actors again.
        Box::pin(self.start_actors())
    }

    async fn start_actors(self) -> Result<Running, StartError> {
        self.config.check()?;
        self.coordination.check().await?;
        let credentials = self.credentials.ok_or(StartError::NoCredentials)?;
        let identity = Identity::new(&self.name, self.config.cluster.as_deref(), &credentials)?;
        let world = self.world;
        let listen = self.config.listen;
        // The data folder of an offline node may be a copy from another cluster.
        let is_alone = self.is_offline && self.config.seeds.is_empty();
        let remembers = self.provider.is_some() && !is_alone;
        let saved = if remembers { saved_roster::read(&*world, &self.name).await } else { None };
        let remembered = saved.as_ref().map(SavedRoster::addresses).unwrap_or_default();
        let addresses = Addresses::find(&*world, &self.config, &remembered).await?;
        let cannot_bind = |error| StartError::Bind { listen, error };
        let socket = addresses.bind(&*world).map_err(cannot_bind)?;
        let expiries = identity.expiries.clone();
        let net = Net::new(&*world, self.name.clone(), identity, socket, addresses.advertise, &self.config.profile);
        let net = net.map_err(cannot_bind)?;
        if addresses.routes.is_some() {
            net.address.set_derived(net.advertise().ip());
        }
        let incarnation = incarnation::next(&*world).await.map_err(StartError::Disk)?;
        net.reincarnate(incarnation);
        info!(node = %self.name, address = %net.advertise(), incarnation, "starting");

        let seeds = self.coordination.seeds(&self.config);
        let mut context = Context::new(self.name, self.config, world, self.provider, self.handlers);
        let is_previous_release = context.world.is_previous_release();
        let is_disposable = self.services.has_no_data
            && context.world.disk().is_none()
            && matches!(self.coordination, Coordination::Gossip);
        context.services.is_hosting = (!self.services.defers_hosting).into();
        context.services.is_newcomer = (is_disposable && !seeds.is_empty()).into();
        context.services.announced = Services { is_disposable, is_previous_release, ..self.services };
        context.is_offline = self.is_offline;
        context.long_wait = self.long_wait;
        context.rechecks_absences = self.rechecks_absences;
        let shared = Shared::new(context, net, seeds);
        let coordination = self.coordination;
        shared.lifecycle.saved_roster.start(saved);
        shared.lifecycle.certificates.replace_all(expiries);
        coordination.monitor_certificates(&shared);
        shared.disk.integrity.recall(&shared.context).await;
        shared.events.recall().await;
        usage::restore(&shared).await;
        let server: Arc<dyn PeerService> = Arc::new(PeerServer(shared.clone()));
        shared.peers.net.serve(&server);
        let (ended_tx, ended) = watch::channel(None);
        let http = self.http;
        let arguments =
            supervisor::Arguments { shared: shared.clone(), coordination, incarnation, http, ended: ended_tx };
        let (supervisor, supervising) = Actor::spawn(None, Supervisor, arguments).await.map_err(|error| {
            shared.context.stop.cancel();
            shared.peers.net.abort();
            StartError::Actor(error.to_string())
        })?;
        if let Some(routes) = addresses.routes {
            let supervisor = supervisor.clone();
            shared.context.spawn(routes.follow(shared.clone(), move |address| {
                let _ = supervisor.send_message(supervisor::Message::AddressChanged(address));
            }));
        }
        shared.context.spawn(readiness::watch(shared.clone()));
        let lifecycle = shared.lifecycle.clone();
        shared.context.spawn(async move { lifecycle.certificates.log_expiries().await });
        shared.context.spawn(deliver_hints(shared.clone()));
        shared.context.spawn(pending_fetch::run(shared.clone()));
        shared.context.spawn(removals::run(shared.clone()));
        shared.context.spawn(scrub(shared.clone()));
        shared.context.spawn(self_check(shared.clone()));
        shared.context.spawn(blocks::maintain(shared.clone()));
        shared.context.spawn(audit(shared.clone()));
        shared.context.spawn(recency::maintain(shared.clone()));
        shared.context.spawn(usage::maintain(shared.clone()));
        let events = shared.events.clone();
        shared.context.spawn(async move { events.write_down().await });
        Ok(Running { shared, _server: server, supervisor, supervising: Some(supervising), ended })
    }
}
