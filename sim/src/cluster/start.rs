//! Starts the node of a machine, as a program that embeds it would.

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

#[cfg(feature = "gateway")]
use datad_gossip::{Client, gateway::Gateway};
use datad_gossip::{Credentials, Node, StartError, config::NodeConfig, key::NodeName, provider::Provider};
use futures::FutureExt;
use rand::Rng;
use tokio::sync::mpsc;

use super::{
    Cluster, PORT, cluster_key, ip,
    machine::{Running, Slot},
    program::until_over,
    reader::Reader,
};
use crate::{
    env::before_step,
    machine::{
        disk::SimDisk,
        process::Process,
        world::{SimWorld, Skew},
    },
    model::{Violation, What},
};

/// The time within which an HTTP client has to send or read 16 KiB.
pub(crate) const CLIENT_PATIENCE: Duration = Duration::from_secs(10);
/// The secret that lets clients of the HTTP interface change something.
pub const ADMIN_TOKEN: &str = "a token";

/// A machine that does not belong to the cluster, with a certificate of its own making.
pub struct Stranger {
    /// Its process.
    pub process: Process,
    /// Its address.
    pub address: SocketAddr,
}

impl Cluster {
    pub(super) fn start_if_due(&mut self, number: usize) {
        let machine = &self.machines[number];
        if machine.joined && machine.offs == 0 && machine.process.is_none() {
            self.start(number);
        }
    }

    fn config_of(&self, number: usize) -> NodeConfig {
        let seeds = (0..self.machines.len()).filter(|other| *other != number && self.machines[*other].is_node);
        let mut config = self.config.clone();
        config.listen = self.machines[number].address;
        config.weight = self.machines[number].weight.unwrap_or(config.weight);
        config.zone.clone_from(&self.machines[number].zone);
        let known = if self.seeds == 0 { usize::MAX } else { self.seeds };
        config.seeds = seeds.take(known).map(|other| self.machines[other].address.to_string()).collect();
        if self.uses_dns {
            // As in the manual: one list for all machines, and no address.
            let nodes = self.machines.iter().filter(|machine| machine.is_node);
            config.seeds = nodes.take(known).map(|machine| format!("{}:{PORT}", machine.name)).collect();
            config.listen = ([0, 0, 0, 0], PORT).into();
        }
        config
    }

    /// The provider for the next start of a machine, if it has one.
    fn provider(&mut self, number: usize) -> io::Result<Option<Arc<dyn Provider>>> {
        if !self.machines[number].is_node || self.deployment.is_some() {
            return Ok(None);
        }
        let trap = self.machines[number].disk.trap.clone();
        let provider = self.data.provider(number)?;
        let provider = self.oracle.watch(number, trap, provider);
        // A user's provider may be new at every start.
        self.oracle.look_at_start(number, &*self.data);
        Ok(Some(provider))
    }

    fn start(&mut self, number: usize) {
        let now = self.clock.now();
        let provider = match self.provider(number) {
            Ok(provider) => provider,
            Err(error) => {
                // As a program that ends, and is started again.
                self.machines[number].unwell = now;
                return self.trace.note(format!("{} could not start: {error}", self.machines[number].name));
            }
        };
        if self.machines[number].started_unix.is_some() {
            self.machines[number].zone = self.layout.zone_of(number);
        }
        let mut config = self.config_of(number);
        let is_pod = self.has_pods();
        if is_pod {
            self.schedule_pod(number, &mut config);
        }
        let credentials = Credentials::ClusterKey(self.secret.clone());
        let machine = &mut self.machines[number];
        let skew = machine.skew.load(Ordering::Relaxed);
        let unix = i64::try_from(now.as_millis()).unwrap_or(i64::MAX).saturating_add(skew);
        if machine.started_unix.is_some_and(|last| unix < last) {
            self.oracle.truth().probes.hit("clock went back");
        }
        machine.started_unix = Some(unix);
        machine.replicas = config.replicas;
        let mut process = Process::start(machine.name.as_str(), self.rng.next_u64(), self.clock.clone(), now)
            .with_skew(machine.skew.clone());
        for _ in 0..machine.stops {
            process.stop();
        }
        process.set_every(machine.every, now);
        let fabric = self.fabric.clone();
        let clock = self.clock.clone();
        let skew = machine.skew.clone();
        let seed = self.rng.next_u64();
        let is_behind = self.upgrade && seed.is_multiple_of(2);
        let world = SimWorld::new(fabric, &machine.disk, seed, clock, skew, self.limits.clone()).behind(is_behind);
        let world = if is_pod { world.without_data_folder() } else { world }.with_step_hook(before_step);
        let mut builder = Node::builder(machine.node_name.clone()).credentials(credentials).config(config.clone());
        builder = builder.world(Arc::new(world.saving(self.plaintext, self.lean).with_interface(machine.address.ip())));
        if let Some(etcd) = &self.etcd {
            builder = builder.etcd(etcd.config(machine.address.ip()));
        }
        if let Some(provider) = provider {
            builder = self.program.equipped(number, builder.provider(provider));
        }
        let work = self.program.workload.clone().filter(|_| machine.is_node);
        let is_over = self.is_over.subscribe();
        let node = Slot::default();
        let started = node.clone();
        #[cfg_attr(not(feature = "gateway"), expect(unused_variables, reason = "nothing accepts connections"))]
        let (front, connections) = mpsc::channel(1);
        // An application gets no HTTP requests. Without a gateway, its runs are the same in all builds.
        #[cfg(feature = "gateway")]
        let has_gateway = self.deployment.is_none();
        #[cfg(feature = "gateway")]
        let new_keys = self.client_new_keys;
        let (app, launch) = match self.deployment.as_mut().filter(|_| machine.is_node) {
            Some(deployment) => {
                let env = deployment.env(number, machine.name.to_string(), &machine.disk);
                if *is_over.borrow() {
                    env.stop_workloads();
                }
                let (app, launch) = deployment.start(env, builder, config);
                (Some(app), launch.boxed())
            }
            None => (None, builder.launch().boxed()),
        };
        process.spawn(async move {
            let node = launch.await;
            if let Ok(node) = &node {
                #[cfg(feature = "gateway")]
                if has_gateway {
                    let gateway = gateway(node.client());
                    gateway.limit_clients(None, Some(new_keys).filter(|new_keys| *new_keys > 0));
                    tokio::spawn(gateway.serve_accepted(connections, std::future::pending()));
                }
                if let Some(work) = work {
                    tokio::spawn(until_over(work(number, node.client()), is_over));
                }
            }
            *started.lock().expect("nothing panics while it holds this lock") = Some(node);
        });
        self.oracle.starts(number, &*self.data);
        let held_at_start = self.oracle.truth().held_by(number);
        machine.process = Some(Running { app, ..Running::new(process, node, front, now, held_at_start) });
        machine.begun = now;
        machine.drains_since = None;
        machine.met = false;
        let machine = machine.name.to_string();
        self.begun.push(now);
        self.trace.tell(What::Node { machine, now: "starts" });
    }

    /// Whether the node of this machine has begun. If it failed to, it is started again.
    pub(super) fn has_begun(&mut self, number: usize) -> Result<bool, Violation> {
        let keys = self.data.keys().len();
        let machine = &mut self.machines[number];
        let Some(running) = &mut machine.process else { return Ok(false) };
        let failed = match &*running.node.lock().expect("nothing panics while it holds this lock") {
            None => return Ok(false),
            Some(Ok(node)) => {
                let client = node.client();
                machine.told.check(machine.name.as_ref(), &client.past_events())?;
                running.reader = Reader::new(&client, keys);
                running.client = Some(client);
                // A node may have waited for etcd.
                machine.begun = self.clock.now();
                return Ok(true);
            }
            // A broken disk or an etcd out of reach is a reason for this failure.
            Some(Err(StartError::Disk(error))) => error.to_string(),
            Some(Err(StartError::Etcd(error))) => error.to_string(),
            Some(Err(error)) => {
                return Err(Violation::safety(11, format!("{} failed to start: {error}", machine.name)));
            }
        };
        self.trace.note(format!("{} could not start: {failed}", machine.name));
        machine.unwell = self.clock.now();
        self.stop(number);
        Ok(false)
    }

    /// Starts a machine that does not belong to the cluster, and knows the addresses of the others: a node with another
    /// cluster key, or a copy of the key in a cluster of another name.
    #[must_use]
    pub fn stranger(&mut self, name: &str) -> Stranger {
        let vacated = self.vacated_pod(name);
        let number = vacated.unwrap_or(self.machines.len());
        let address = SocketAddr::new(ip(number), PORT);
        let mut config = self.config.clone();
        config.listen = address;
        config.seeds = self.machines.iter().map(|machine| machine.address.to_string()).collect();
        let key = cluster_key(&mut self.rng);
        let mut process = Process::start(name, self.rng.next_u64(), self.clock.clone(), self.clock.now());
        let seed = self.rng.next_u64();
        let key = if vacated.is_some() {
            config.seeds.clear();
            config.advertise = Some(self.fabric.with_addresses(|addresses| addresses.current(address)));
            self.fabric.with_addresses(|addresses| addresses.foreign.insert(address.ip()));
            self.secret.clone()
        } else if seed.is_multiple_of(2) {
            config.cluster = Some("another".into());
            self.secret.clone()
        } else {
            key
        };
        let world = SimWorld::new(
            self.fabric.clone(),
            &SimDisk::new(seed, self.clock.clone()),
            seed,
            self.clock.clone(),
            Skew::default(),
            self.limits.clone(),
        );
        let builder = Node::builder(NodeName::new(name).expect("a checked name"))
            .credentials(Credentials::ClusterKey(key))
            .config(config)
            .provider(Arc::new(datad_gossip::providers::Memory::default()))
            .world(Arc::new(world.saving(vacated.is_some() && self.plaintext, false)));
        process.spawn(async move {
            if let Ok(node) = Box::pin(builder.launch()).await {
                node.failed().await;
            }
        });
        process.run(self.clock.now());
        Stranger { process, address }
    }
}

/// The HTTP interface of a node.
#[cfg(feature = "gateway")]
fn gateway(client: Client) -> Gateway {
    Gateway::builder(client).admin_token(ADMIN_TOKEN).client_idle_timeout(CLIENT_PATIENCE).build()
}
