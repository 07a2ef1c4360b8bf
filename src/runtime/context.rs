//! The constant parts of one node, and its tasks.

mod app;
mod waiting_calls;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::{runtime::Handle, sync::watch, time::Instant};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use self::app::ServiceState;
pub(crate) use self::{
    app::{CalledType, REPORT_SLICE_ACTORS, Reporter, RunningCache},
    waiting_calls::CallPermit,
};
use crate::{
    config::{Changeable, NodeConfig},
    core::{membership::SharedSettings, router::Wait},
    key::{Key, NodeName},
    limits::Limits,
    provider::{DeferredTask, Handlers, Mount, Provider, UpdateError},
    route_error::RouteError,
    world::{World, rng},
};

/// The name, settings and environment of one node.
pub(crate) struct Context {
    pub(crate) name: NodeName,
    /// The settings at the start.
    pub(crate) config: NodeConfig,
    /// The current values of the reloadable settings.
    pub(crate) present: watch::Sender<Changeable>,
    pub(crate) limits: Limits,
    pub(crate) world: Arc<dyn World>,
    /// Absent on an observer.
    pub(crate) provider: Option<Arc<dyn Provider>>,
    /// The application's message handlers.
    pub(crate) handlers: Handlers,
    pub(crate) services: ServiceState,
    /// Whether the node must never contact an origin.
    pub(crate) is_offline: bool,
    /// How long requests wait for the origin of a repository, a file or a mirror. Only an explicit validation timeout makes it brief.
    pub(crate) long_wait: Wait,
    /// Whether a repository's absence is checked again while it is cached. An explicit `not_found_ttl` turns that off.
    pub(crate) rechecks_absences: bool,
    /// Cancelled when the node ends.
    pub(crate) stop: CancellationToken,
    /// The tasks that end with the node.
    pub(crate) tasks: TaskTracker,
    runtime: Handle,
    /// Mirrors `stop` for hot paths, because reading the token takes a lock.
    has_ended: AtomicBool,
    began: Instant,
}

impl Context {
    pub(crate) fn new(
        name: NodeName,
        config: NodeConfig,
        world: Arc<dyn World>,
        provider: Option<Arc<dyn Provider>>,
        handlers: Handlers,
    ) -> Self {
        let stop = CancellationToken::new();
        let tasks = TaskTracker::new();
        let limits = world.limits();
        let present = watch::Sender::new(Changeable::of(&config));
        let (services, has_ended) = Default::default();
        Self {
            name,
            config,
            present,
            limits,
            world,
            provider,
            handlers,
            services,
            is_offline: false,
            long_wait: Wait::Verdict,
            rechecks_absences: true,
            stop,
            tasks,
            runtime: Handle::current(),
            has_ended,
            began: Instant::now(),
        }
    }

    /// When the node was created.
    pub(crate) fn began(&self) -> Instant {
        self.began
    }

    /// Monotonic time since the node was created.
    pub(crate) fn uptime(&self) -> Duration {
        self.began.elapsed()
    }

    /// Fails if the node must not contact an origin.
    pub(crate) fn require_online(&self) -> Result<(), UpdateError> {
        if self.is_offline { Err(UpdateError::Forbidden("this node is offline".to_owned())) } else { Ok(()) }
    }

    /// Returns the mirror that `key` belongs to, if any.
    pub(crate) fn mount_of(&self, key: &Key) -> Option<&Mount> {
        self.provider.as_ref()?.mount_of(key)
    }

    /// Returns whether `key` is a repository.
    pub(crate) fn is_repository(&self, key: &Key) -> bool {
        self.provider.as_ref().is_some_and(|provider| provider.scoped(key).is_some())
    }

    /// See [`Provider::awaits_checks`].
    pub(crate) fn awaits_checks(&self, key: &Key) -> bool {
        self.provider.as_ref().is_some_and(|provider| provider.awaits_checks(key))
    }

    /// Returns how long a request waits for a check of `key`.
    pub(crate) fn wait_for(&self, key: &Key) -> Wait {
        if self.is_repository(key) || self.awaits_checks(key) { self.long_wait } else { Wait::Brief }
    }

    /// The settings that this node has to share with the others; none for an observer.
    pub(crate) fn shared_settings(&self) -> SharedSettings {
        match &self.provider {
            Some(provider) => SharedSettings::of(&self.config, &self.present.borrow().refresh)
                .with_origins(provider.origin_settings())
                .with_capabilities(self.services.capabilities()),
            None => SharedSettings::default(),
        }
    }

    /// A generator whose numbers follow from the seed of the node's world.
    pub(crate) fn rng(&self) -> rand::rngs::StdRng {
        rng(&*self.world)
    }

    /// Returns an id for a call to an actor.
    pub(crate) fn next_call_id(&self) -> u64 {
        let first = || rand::RngExt::random::<u64>(&mut self.rng()).into();
        self.services.call_ids.get_or_init(first).fetch_add(1, Ordering::Relaxed)
    }

    /// Ends the node's tasks, and the requests of its clients.
    pub(crate) fn end(&self) {
        self.has_ended.store(true, Ordering::Release);
        self.stop.cancel();
    }

    pub(crate) fn is_running(&self) -> bool {
        !self.has_ended.load(Ordering::Acquire)
    }

    /// Runs a client's request for `key`, and fails it as soon as the node has ended.
    pub(crate) async fn while_running<T, E: From<RouteError>>(
        &self,
        key: &Key,
        request: impl Future<Output = Result<T, E>> + Unpin,
    ) -> Result<T, E> {
        let result = tokio::select! {
            biased;
            result = request, if self.is_running() => Some(result),
            () = self.stop.cancelled() => None,
        };
        let result = result.filter(|result| result.is_ok() || self.is_running());
        result.unwrap_or_else(|| Err(RouteError::stopped(key, &self.name).into()))
    }

    /// Spawns a task that ends when the node does. It runs on the node's runtime, which may outlive that of a caller.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.prepare_task(task).spawn();
    }

    /// Like [`Self::spawn`], but the task starts later.
    pub(crate) fn prepare_task(&self, task: impl Future<Output = ()> + Send + 'static) -> DeferredTask {
        DeferredTask::new(Box::pin(task), self.runtime.clone(), self.stop.clone(), self.tasks.token())
    }
}
