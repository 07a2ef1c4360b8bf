//! The constant parts of one node, and its tasks.

use std::{sync::Arc, time::Duration};

use tokio::{sync::watch, time::Instant};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    config::{Changeable, NodeConfig},
    core::membership::SharedSettings,
    key::NodeName,
    limits::Limits,
    provider::{Handlers, Provider},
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
    /// Cancelled when the node ends.
    pub(crate) stop: CancellationToken,
    /// The tasks that end with the node.
    pub(crate) tasks: TaskTracker,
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
        let (stop, tasks, limits) = (CancellationToken::new(), TaskTracker::new(), world.limits());
        let present = watch::Sender::new(Changeable::of(&config));
        Self { name, config, present, limits, world, provider, handlers, stop, tasks, began: Instant::now() }
    }

    /// When the node was created.
    pub(crate) fn began(&self) -> Instant {
        self.began
    }

    /// Monotonic time since the node was created.
    pub(crate) fn uptime(&self) -> Duration {
        self.began.elapsed()
    }

    /// The settings that this node has to share with the others; none for an observer.
    pub(crate) fn shared_settings(&self) -> SharedSettings {
        match self.provider {
            Some(_) => SharedSettings::of(&self.config, &self.present.borrow().refresh),
            None => SharedSettings::default(),
        }
    }

    /// A generator whose numbers follow from the seed of the node's world.
    pub(crate) fn rng(&self) -> rand::rngs::StdRng {
        rng(&*self.world)
    }

    /// Spawns a task that ends when the node does.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        self.tasks.spawn(async move {
            tokio::select! {
                () = task => {}
                () = stop.cancelled() => {}
            }
        });
    }
}
