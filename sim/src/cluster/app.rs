//! Starts an application's processes.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use datad_gossip::{Cache, Client, Node, NodeBuilder, StartError, config::NodeConfig};
use tokio::sync::watch;

use crate::{
    data::custom::Place,
    env::{Application, Env, Surroundings, Triggers},
    machine::{
        disk::{Records, SimDisk},
        panics,
        world::ALL_PODS,
    },
    model::{Left, Name},
    script::{FaultKind, Script},
};

/// How often a starting process checks whether its node has joined.
const JOIN_INTERVAL: Duration = Duration::from_millis(50);

/// The application of a run.
pub(crate) struct Deployment {
    pub(crate) application: Application,
    pub(crate) surroundings: Arc<Surroundings>,
    /// What a crash has left on each disk since the machine last started.
    pub(super) left: BTreeMap<usize, Left>,
    /// From when on machines start the current release.
    upgrade_at: Duration,
}

/// The application in one process.
pub(super) struct Instance {
    pub(super) env: Env,
    /// Closed when the workloads have ended.
    working: watch::Sender<()>,
}

impl Deployment {
    pub(crate) fn new(application: Application, mut surroundings: Surroundings, script: &Script) -> Self {
        let rolls = script.faults.iter().filter(|fault| matches!(fault.kind, FaultKind::Roll { .. }));
        let upgrade_at = rolls.map(|fault| fault.at).min().unwrap_or_default();
        surroundings.services = application.services.iter().map(|(name, create)| (name.clone(), create())).collect();
        for prepare in &application.preparations {
            prepare(&surroundings.store());
        }
        Self { application, surroundings: Arc::new(surroundings), left: BTreeMap::new(), upgrade_at }
    }

    pub(crate) fn triggers(&self) -> &Triggers {
        self.surroundings.connection.triggers()
    }

    pub(super) fn env(&mut self, machine: usize, name: Name, disk: &SimDisk) -> Env {
        let left = self.left.remove(&machine).unwrap_or_default();
        Env::new(
            self.surroundings.clone(),
            name,
            Place { machine, left, disk: Records::new(disk), files: disk.files() },
        )
    }

    /// Returns an instance, and the future that launches its node and workloads. The addresses of `config` override the application's.
    pub(super) fn start(
        &self,
        env: Env,
        builder: NodeBuilder,
        config: NodeConfig,
    ) -> (Instance, impl Future<Output = Result<Node, StartError>> + use<>) {
        let previous = self.application.previous.as_ref().filter(|_| env.elapsed() < self.upgrade_at);
        let release = previous.unwrap_or(&self.application.current).clone();
        if self.application.previous.is_some() {
            env.event(if previous.is_some() { "runs the old version" } else { "runs the new version" });
        }
        let (working, token) = watch::channel(());
        let instance = Instance { env: env.clone(), working };
        let launch = async move {
            env.enter();
            // A single pod is its own seed.
            let has_seeds = !config.seeds.is_empty() && config.seeds != [ALL_PODS];
            // Without a provider, a cache or an actor, a node would be an observer.
            let builder = builder
                .cache(&Cache::<(), ()>::builder("datad-sim").max_bytes(0).loader(|(), _| async { anyhow::Ok(None) }));
            let Some(builder) = panics::catch(async { (release.setup)(builder, env.clone()) }).await else {
                // The run fails at the end of this step.
                return std::future::pending().await;
            };
            panics::install_hook();
            let builder = builder.configure(|own| {
                own.listen = config.listen;
                own.advertise = config.advertise;
                own.seeds = config.seeds;
            });
            let node = Box::pin(builder.launch()).await?;
            let workloads = release.workloads.iter().map(|work| work(node.client(), env.clone())).collect();
            let work = env.work(joined(node.client(), has_seeds), workloads);
            tokio::spawn(async move {
                work.await;
                drop(token);
            });
            Ok(node)
        };
        (instance, launch)
    }
}

async fn joined(client: Client, has_seeds: bool) {
    while !client.is_ready() || (has_seeds && client.view().alive().count() < 2) {
        tokio::time::sleep(JOIN_INTERVAL).await;
    }
}

impl Instance {
    /// Tells the workloads to end, and returns a future that completes when they have.
    pub(super) fn finish(&self) -> impl Future<Output = ()> + use<> {
        self.env.terminate();
        let working = self.working.clone();
        async move { working.closed().await }
    }

    pub(super) fn is_working(&self) -> bool {
        !self.working.is_closed()
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        self.env.clear();
    }
}
