//! The machines of one run, each with its address, its disk, its clock, and a process while it has
//! power.

mod machine;
mod program;
mod reader;
mod told;

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use datad_gossip::{
    ActorKind, Client, ClusterKey, Credentials, Drained, MemberState, Node, StartError,
    config::NodeConfig,
    gateway::Gateway,
    key::{Key, NodeName},
    limits::Limits,
    provider::Provider,
};
use futures::FutureExt;
use rand::{Rng, SeedableRng, rngs::StdRng};
use tokio::sync::{mpsc, watch};

pub use self::{
    machine::{Front, Machine},
    program::{Equip, Program, Workload},
};
use self::{
    machine::{Running, Slot},
    program::until_over,
    reader::Reader,
    told::Told,
};
use crate::{
    data::Data,
    invariants::{CALM, s07_enough_left, s08_nothing_lost},
    machine::{
        disk::SimDisk,
        etcd::Etcd,
        fabric::Fabric,
        panics,
        process::Process,
        trap::Trap,
        world::{SimWorld, Skew},
    },
    model::{Clock, Left, MachineSeen, Name, NodeSeen, Snapshot, Violation, What},
    oracle::{Oracle, Truth},
    script::{Actor, ETCD_MEMBERS, Script},
    trace::Trace,
};

const PORT: u16 = 7_000;
/// How long a node may take to hand over keys that only it holds.
const HANDOFF: Duration = Duration::from_secs(20);
/// A node that is still leaving after this time counts as stuck.
const GOODBYE_MAX: Duration = Duration::from_secs(60);
/// A node that could not start is started again after this time, as service managers do.
const RESTART: Duration = Duration::from_secs(2);
/// The time within which an HTTP client has to send or read 16 KiB.
pub(crate) const CLIENT_PATIENCE: Duration = Duration::from_secs(10);

/// The secret that lets clients of the HTTP interface change something.
pub const ADMIN_TOKEN: &str = "a token";

/// All machines of a run.
pub struct Cluster {
    /// The network between them.
    pub fabric: Fabric,
    /// The etcd through which the nodes coordinate, if they do not gossip.
    pub etcd: Option<Etcd>,
    /// The data of the nodes.
    pub data: Box<dyn Data>,
    /// The oracle.
    pub oracle: Oracle,
    /// The machines: nodes, then clients.
    pub machines: Vec<Machine>,
    /// Settings of all nodes.
    pub config: NodeConfig,
    /// Sizes and times inside all nodes.
    pub limits: Limits,
    client_new_keys: usize,
    /// The number of replicas that clients name in pins.
    pub pin_replicas: Option<usize>,
    /// Whether some nodes have the version before this one.
    pub upgrade: bool,
    /// Whether clients that demand a version ask for a range.
    pub ranges: bool,
    plaintext: bool,
    streams: u32,
    /// How many others each node knows when it starts; 0: all.
    seeds: usize,
    program: Program,
    /// Whether the time of the workload is over.
    is_over: watch::Sender<bool>,
    /// Bytes of the largest value.
    pub value_bytes_max: u64,
    /// The record of the run.
    pub trace: Trace,
    /// The time of the run.
    pub clock: Clock,
    /// The times at which processes began, or were made to start again under another incarnation.
    begun: Vec<Duration>,
    secret: ClusterKey,
    rng: StdRng,
}

/// The parts of a cluster.
pub struct Parts {
    /// The network.
    pub fabric: Fabric,
    /// The etcd, if there is one.
    pub etcd: Option<Etcd>,
    /// The data of the nodes.
    pub data: Box<dyn Data>,
    /// A disk for each machine.
    pub disks: Vec<SimDisk>,
    /// What a user's program adds to the nodes.
    pub program: Program,
    /// The oracle.
    pub oracle: Oracle,
    /// The record.
    pub trace: Trace,
    /// The time.
    pub clock: Clock,
}

impl Cluster {
    /// The machines of a script, all without power.
    #[must_use]
    pub fn new(script: &Script, mut rng: StdRng, parts: Parts) -> Self {
        let Parts { fabric, etcd, data, disks, program, oracle, trace, clock } = parts;
        oracle.truth().has_workload = program.workload.is_some();
        let secret = cluster_key(&mut rng);
        let machine = |(number, (name, disk)): (usize, (Name, SimDisk))| Machine {
            name: NodeName::new(name).expect("a valid name"),
            address: SocketAddr::new(ip(number), PORT),
            is_node: number < script.cluster.nodes,
            disk,
            skew: Skew::default(),
            weight: None,
            replicas: script.node.replicas,
            was_skewed: false,
            stops_in_calm: false,
            lost_elsewhere: Vec::new(),
            unwell: Duration::ZERO,
            gone: None,
            met: false,
            begun: Duration::ZERO,
            joined: false,
            offs: 0,
            stops: 0,
            every: None,
            process: None,
            removed: Slot::default(),
            disk_lost: None,
            drains_since: None,
            started_unix: None,
            told: Told::default(),
        };
        let machines = script.machines().into_iter().zip(disks).enumerate().map(machine).collect();
        Self {
            fabric,
            etcd,
            data,
            oracle,
            machines,
            config: script.node.clone(),
            limits: script.limits.clone(),
            client_new_keys: script.cluster.client_new_keys,
            pin_replicas: Some(script.cluster.pin_replicas).filter(|count| *count > 0),
            upgrade: script.cluster.upgrade,
            ranges: script.cluster.ranges,
            plaintext: script.cluster.plaintext,
            streams: script.cluster.streams,
            seeds: script.cluster.seeds,
            program,
            is_over: watch::Sender::new(false),
            value_bytes_max: script.data.value_bytes_max as u64,
            trace,
            clock,
            begun: Vec::new(),
            secret,
            rng,
        }
    }

    /// The number of the machine of that name.
    ///
    /// # Panics
    /// There is no such machine; scripts are checked.
    #[must_use]
    pub fn number(&self, name: &str) -> usize {
        let find = |machine: &Machine| machine.name.as_str() == name;
        self.machines.iter().position(find).expect("a checked script names machines that exist")
    }

    /// The address of the machine or the member of etcd of that name.
    ///
    /// # Panics
    /// There is none; scripts are checked.
    #[must_use]
    pub fn ip(&self, name: &str) -> IpAddr {
        match ETCD_MEMBERS.iter().position(|member| *member == name) {
            Some(number) => ip(self.machines.len() + 1 + number),
            None => self.machines[self.number(name)].address.ip(),
        }
    }

    /// Lets all machines run up to `at`, none further ahead of the others than the latency of a
    /// datagram.
    ///
    /// # Errors
    /// A node panicked by itself, ended by itself, or cannot start.
    pub fn run(&mut self, at: Duration, step: Duration) -> Result<(), Violation> {
        self.run_unless(at, step, |_| false)
    }

    /// The same, but ends early after a step for which `ends` holds.
    ///
    /// # Errors
    /// As [`Cluster::run`].
    pub fn run_unless(
        &mut self,
        at: Duration,
        step: Duration,
        mut ends: impl FnMut(&Self) -> bool,
    ) -> Result<(), Violation> {
        let mut now = self.clock.now();
        while now < at {
            now = at.min(now + step);
            for machine in &mut self.machines {
                if let Some(running) = &mut machine.process {
                    running.process.run(now);
                }
            }
            self.clock.set(now);
            if let Some(etcd) = &self.etcd {
                etcd.run(now);
            }
            if now < at && ends(self) {
                break;
            }
        }
        match panics::unasked() {
            Some(panic) => Err(Violation::crash(panic)),
            None => self.tend(),
        }
    }

    /// The moment at which this machine is to lose its power.
    #[must_use]
    pub fn trap(&self, name: &str) -> &Trap {
        &self.machines[self.number(name)].disk.trap
    }

    /// Adds one loss of power to a machine.
    pub fn crash(&mut self, number: usize, left: Left) {
        let now = self.clock.now();
        self.machines[number].offs += 1;
        self.machines[number].unwell = now;
        if left == Left::Nothing {
            self.machines[number].disk_lost = Some(now);
            self.oracle.disk_lost(number);
        }
        self.machines[number].told.ended(left == Left::Kept);
        self.stop(number);
        self.machines[number].disk.crash(left);
        self.data.crash(number, left);
        self.oracle.look_again(number, &*self.data);
    }

    /// Removes one, and starts the node if nothing else keeps it off.
    pub fn restore(&mut self, number: usize) {
        let machine = &mut self.machines[number];
        machine.offs = machine.offs.saturating_sub(1);
        machine.unwell = self.clock.now();
        self.start_if_due(number);
    }

    /// Adds a machine, with power unless a fault keeps it off.
    pub fn join(&mut self, number: usize) {
        self.machines[number].joined = true;
        self.machines[number].unwell = self.clock.now();
        self.start_if_due(number);
    }

    fn start_if_due(&mut self, number: usize) {
        let machine = &self.machines[number];
        if machine.joined && machine.offs == 0 && machine.process.is_none() {
            self.start(number);
        }
    }

    /// Makes a node leave and stop: for good after a drain if `drains`, otherwise for a while, as
    /// after SIGTERM. Either way it first hands over keys that only it holds.
    pub fn leave(&mut self, number: usize, drains: bool) {
        let now = self.clock.now();
        let mut lost = self.oracle.truth().all_vanished();
        lost.retain(|(other, key)| !self.data.finds(*other, key));
        let machine = &mut self.machines[number];
        machine.offs += 1;
        machine.unwell = now;
        let Some(running) = machine.process.as_mut().filter(|running| running.leaving.is_none()) else { return };
        machine.gone.get_or_insert(now);
        let node = running.node.lock().expect("nothing panics while it holds this lock").take();
        let Some(Ok(node)) = node else { return self.stop(number) };
        let node = Arc::new(node);
        (running.client, running.handing_over) = (None, Arc::downgrade(&node));
        let done = Slot::<()>::default();
        running.leaving = Some((now, done.clone()));
        (machine.drains_since, machine.lost_elsewhere) = (drains.then_some(now), lost);
        machine.stops_in_calm =
            self.oracle.truth().linked_since.take().is_some_and(|since| !drains && now >= since + CALM);
        let (client, name, drained) = (node.client(), machine.name.clone(), running.drained.clone());
        running.process.spawn(async move {
            if !drains {
                node.retire(HANDOFF).await;
            } else if let Ok(outcome) = client.drain(&name, false, Some(HANDOFF)).await {
                *drained.lock().expect("nothing panics while it holds this lock") = Some(outcome);
            }
            Arc::into_inner(node).expect("no other handle outlives a step").shutdown().await;
            *done.lock().expect("nothing panics while it holds this lock") = Some(());
        });
        let machine = machine.name.to_string();
        self.trace.tell(What::Node { machine, now: "leaves" });
    }

    /// How many times a process began since then. A process that is made to fail may begin twice,
    /// for others may know a later incarnation.
    #[must_use]
    pub fn begun_since(&self, since: Duration) -> usize {
        2 * self.begun.iter().rev().take_while(|began| **began >= since).count()
    }

    /// Makes an actor of a node panic: now, or in place of the next request that it gets within this time.
    pub fn panic(&mut self, number: usize, actor: Actor, at_request_within: Option<Duration>) {
        self.begun.push(self.clock.now());
        self.may_fail(number);
        let kind = match actor {
            Actor::Membership => ActorKind::Membership,
            Actor::Registry => ActorKind::Registry,
            Actor::Balancer => ActorKind::Balancer,
            Actor::Updater => ActorKind::Updater,
            Actor::Router => ActorKind::Router,
            Actor::Refresher => ActorKind::Refresher,
            Actor::Catalog => ActorKind::Catalog,
        };
        if actor == Actor::Updater {
            // Callers whose fetch breaks off ask another node, while this one may begin it again.
            self.oracle.truth().calm_since = None;
        }
        let Some(running) = &mut self.machines[number].process else { return };
        running.served = false;
        if running.with_node(|node| running.process.within(|| node.inject_panic(kind, at_request_within))).is_some() {
            self.oracle.truth().probes.hit("actor recovered");
        }
    }

    /// From now on, nodes start with this setting.
    pub fn set_replicas(&mut self, replicas: usize) {
        // Until all have it, the lower one has to be enough.
        self.oracle.truth().set_replicas(replicas.min(self.config.replicas));
        self.config.replicas = replicas;
    }

    /// From now on, the node of this machine starts with this weight.
    pub fn set_weight(&mut self, number: usize, weight: u32) {
        self.machines[number].weight = Some(weight);
    }

    /// An actor of this machine's node fails now, or may do so.
    pub fn may_fail(&mut self, number: usize) {
        let (machine, now) = (&mut self.machines[number], self.clock.now());
        (machine.begun, machine.unwell) = (now, now);
        self.oracle.forgets_upstream(number);
    }

    /// Has the first node that serves remove this node, which is gone, from the list of members.
    pub fn remove(&mut self, number: usize) {
        let (name, slot) = (self.machines[number].name.clone(), self.machines[number].removed.clone());
        let others =
            self.machines.iter_mut().enumerate().filter(|(other, machine)| *other != number && machine.is_node);
        let mut running = others.filter_map(|(other, machine)| Some((other, machine.process.as_mut()?)));
        let Some((by, running)) = running.find(|(_, running)| running.client.is_some()) else { return };
        let (client, trace) = (running.client.clone().expect("it was found by that"), self.trace.clone());
        let (removed, clock) = (slot, self.clock.clone());
        running.process.spawn(async move {
            if client.remove_member(&name).await.is_ok() {
                *removed.lock().expect("nothing panics while it holds this lock") = Some((clock.now(), by));
                trace.tell(What::Node { machine: name.to_string(), now: "removed" });
            }
        });
    }

    fn config_of(&self, number: usize) -> NodeConfig {
        let seeds = (0..self.machines.len()).filter(|other| *other != number && self.machines[*other].is_node);
        let mut config = self.config.clone();
        config.listen = self.machines[number].address;
        config.weight = self.machines[number].weight.unwrap_or(config.weight);
        let known = if self.seeds == 0 { usize::MAX } else { self.seeds };
        config.seeds = seeds.take(known).map(|other| self.machines[other].address.to_string()).collect();
        config
    }

    /// The provider for the next start of a machine, if it has one.
    fn provider(&mut self, number: usize) -> io::Result<Option<Arc<dyn Provider>>> {
        if !self.machines[number].is_node {
            return Ok(None);
        }
        let (trap, provider) = (self.machines[number].disk.trap.clone(), self.data.provider(number)?);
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
        let config = self.config_of(number);
        let credentials = Credentials::ClusterKey(self.secret.clone());
        let machine = &mut self.machines[number];
        let skew = machine.skew.load(Ordering::Relaxed);
        let unix = i64::try_from(now.as_millis()).unwrap_or(i64::MAX).saturating_add(skew);
        if machine.started_unix.is_some_and(|last| unix < last) {
            self.oracle.truth().probes.hit("clock went back");
        }
        (machine.started_unix, machine.replicas) = (Some(unix), config.replicas);
        let mut process = Process::start(machine.name.as_str(), self.rng.next_u64(), self.clock.clone(), now);
        (0..machine.stops).for_each(|_| process.stop());
        process.set_every(machine.every, now);
        let (fabric, clock, skew) = (self.fabric.clone(), self.clock.clone(), machine.skew.clone());
        let seed = self.rng.next_u64();
        let is_behind = self.upgrade && seed.is_multiple_of(2);
        let world = SimWorld::new(fabric, &machine.disk, seed, clock, skew, self.limits.clone()).behind(is_behind);
        let mut builder = Node::builder(machine.name.clone()).credentials(credentials).config(config);
        builder = builder.world(Arc::new(world.with_quic(self.plaintext, self.streams)));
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
        let (front, connections) = mpsc::channel(1);
        let new_keys = self.client_new_keys;
        process.spawn(async move {
            let node = Box::pin(builder.launch()).await;
            if let Ok(node) = &node {
                let gateway = gateway(node.client());
                gateway.limit_clients(None, Some(new_keys).filter(|new_keys| *new_keys > 0));
                tokio::spawn(gateway.serve_accepted(connections, std::future::pending()));
                if let Some(work) = work {
                    tokio::spawn(until_over(work(number, node.client()), is_over));
                }
            }
            *started.lock().expect("nothing panics while it holds this lock") = Some(node);
        });
        self.oracle.starts(number, &*self.data);
        let held_at_start = self.oracle.truth().held_by(number);
        machine.process = Some(Running::new(process, node, front, now, held_at_start));
        (machine.begun, machine.drains_since) = (now, None);
        machine.met = false;
        let machine = machine.name.to_string();
        self.begun.push(now);
        self.trace.tell(What::Node { machine, now: "starts" });
    }

    /// Has chance decide anew what links, disks and etcd do, and how nodes start.
    pub fn begin_anew(&mut self, rng: &mut StdRng) {
        self.rng = StdRng::seed_from_u64(rng.next_u64());
        self.fabric.begin_anew(rng.next_u64());
        self.machines.iter().for_each(|machine| machine.disk.begin_anew(rng.next_u64()));
        if let Some(etcd) = &self.etcd {
            etcd.begin_anew(rng.next_u64());
        }
    }

    /// Ends the workload on all machines, and does not begin it again.
    pub fn end_workload(&self) {
        self.is_over.send_replace(true);
    }

    /// Requests the status of every node; the answers arrive later.
    pub fn ask_status(&mut self) {
        let now = self.clock.now();
        for machine in &mut self.machines {
            let Some(running) = &mut machine.process else { continue };
            let Some(client) = running.client.clone() else { continue };
            if running.process.is_well() {
                machine.told.look(now, machine.disk.condition(), &client.past_events());
            }
            let slot = running.status.clone();
            let oracle = self.oracle.clone();
            running.process.spawn(async move {
                let (status, pins) = (client.status().await, client.pins().await);
                if status.repairs_paused.is_some() {
                    oracle.truth().probes.hit("repairs held back");
                }
                if status.hot > 0 {
                    oracle.truth().probes.hit("hot key");
                }
                *slot.lock().expect("nothing panics while it holds this lock") = Some((now, status, pins));
            });
        }
    }

    /// Lets a program at each node read a few of the changes that the node tells.
    pub fn read_changes(&mut self) {
        for running in self.machines.iter_mut().filter_map(|machine| machine.process.as_mut()) {
            let Running { process, reader, .. } = running;
            process.within(|| reader.iter_mut().for_each(Reader::read));
        }
    }

    /// Has every node list its keys; the answers arrive later.
    pub fn ask_listings(&mut self) {
        let now = self.clock.now();
        for running in self.machines.iter_mut().filter_map(|machine| machine.process.as_mut()) {
            let Some(client) = running.client.clone() else { continue };
            let slot = running.listed.clone();
            running.process.spawn(async move {
                let mut listed: Vec<Key> = Vec::new();
                loop {
                    let page = client.keys("", listed.last().cloned(), listed.len() / 8 + 1).await;
                    if page.is_empty() {
                        break;
                    }
                    listed.extend(page);
                }
                *slot.lock().expect("nothing panics while it holds this lock") = Some((now, listed));
            });
        }
    }

    /// Machines whose node runs, with their numbers.
    pub fn up(&self) -> impl Iterator<Item = (usize, &Machine, &Client)> {
        self.machines.iter().enumerate().filter_map(|(number, machine)| Some((number, machine, machine.client()?)))
    }

    /// Starts a machine that does not belong to the cluster, and knows the addresses of the others: a node with another
    /// cluster key, or a copy of the key in a cluster of another name.
    #[must_use]
    pub fn stranger(&mut self, name: &str) -> Stranger {
        let number = self.machines.len();
        let address = SocketAddr::new(ip(number), PORT);
        let mut config = self.config.clone();
        config.listen = address;
        config.seeds = self.machines.iter().map(|machine| machine.address.to_string()).collect();
        let key = cluster_key(&mut self.rng);
        let mut process = Process::start(name, self.rng.next_u64(), self.clock.clone(), self.clock.now());
        let seed = self.rng.next_u64();
        let key = if seed.is_multiple_of(2) {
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
            .world(Arc::new(world));
        process.spawn(async move {
            if let Ok(node) = Box::pin(builder.launch()).await {
                node.failed().await;
            }
        });
        process.run(self.clock.now());
        Stranger { process, address }
    }

    fn stop(&mut self, number: usize) {
        let machine = &mut self.machines[number];
        if machine.joined {
            machine.gone.get_or_insert(self.clock.now());
        }
        self.fabric.power_off(machine.address.ip());
        if let Some(etcd) = &self.etcd {
            etcd.client_lost(machine.address.ip());
        }
        self.oracle.crashed(number);
        machine.disk.detach();
        let Some(running) = machine.process.take() else { return };
        // The handle is dropped first, and inside the runtime: it sends messages to actors that do
        // not run any more.
        let Running { process, node, client, reader, .. } = running;
        process.within(move || drop((node, client, reader)));
        drop(process);
        self.trace.tell(What::Node { machine: machine.name.to_string(), now: "is off" });
    }

    /// Updates the states of the nodes: begun, serving, gone, failed.
    fn tend(&mut self) -> Result<(), Violation> {
        for number in 0..self.machines.len() {
            self.none_ended(number)?;
            let now = self.clock.now();
            let machine = &mut self.machines[number];
            let Some(running) = &mut machine.process else {
                if now >= machine.unwell + RESTART {
                    self.start_if_due(number);
                }
                continue;
            };
            if let Some((since, done)) = &running.leaving {
                let me = running.with_node(|node| node.client().view().member(node.name()).map(|me| me.state));
                self.oracle.truth().note_drain(number, me.flatten() == Some(MemberState::Draining));
                let drained = running.drained.lock().expect("nothing panics while it holds this lock").take();
                if let Some(drained) = drained {
                    self.judge_drain(number, &drained)?;
                    continue;
                }
                let done = done.lock().expect("nothing panics while it holds this lock").is_some();
                let stuck = running.process.is_well() && now > *since + GOODBYE_MAX + (machine.unwell - *since);
                if stuck && !done {
                    let detail = format!("{} does not finish leaving", machine.name);
                    return Err(Violation::liveness(15, detail));
                }
                if done {
                    let since = *since;
                    self.judge_stop(number, since)?;
                    self.stop(number);
                    self.start_if_due(number);
                }
                continue;
            }
            if running.client.is_none() && !self.has_begun(number)? {
                continue;
            }
            self.note_serving(number);
        }
        Ok(())
    }

    /// Checks a drain that has just ended.
    fn judge_drain(&self, number: usize, drained: &Drained) -> Result<(), Violation> {
        let mut truth = self.oracle.truth();
        truth.probes.hit(if drained.left { "drained" } else { "drain refused" });
        s08_nothing_lost::check(&self.machines[number].name, drained, self.only_there(&truth, number))
    }

    /// Checks a node that began to stop at `since`, and has now.
    fn judge_stop(&self, number: usize, since: Duration) -> Result<(), Violation> {
        let (truth, this) = (self.oracle.truth(), &self.machines[number]);
        let mut others = self.machines.iter().filter(|other| other.is_node && other.name != this.name);
        let is_alone_in_that = others.clone().all(|other| other.is_well() || other.gone.is_none_or(|at| at < since));
        let accepts = |other: &Machine| {
            other.is_well()
                && other.client().is_some_and(|client| client.view().member(&other.name).is_some_and(|it| it.accepting))
        };
        let is_undisturbed = this.stops_in_calm && truth.disturbed <= since && self.clock.now() < since + HANDOFF;
        if !(is_undisturbed && is_alone_in_that && others.any(accepts)) {
            return Ok(());
        }
        let had = |key: &Key| truth.arrived(number, key) < since && truth.can_serve(number, key);
        s08_nothing_lost::check_stop(&this.name, self.only_there(&truth, number).filter(had))
    }

    /// The keys that this node has, and no other one that is alive, or was until recently.
    fn only_there<'t>(&'t self, truth: &'t Truth, number: usize) -> impl Iterator<Item = Key> + 't {
        let (now, this) = (self.clock.now(), &self.machines[number]);
        let lives = move |other: &usize| {
            let machine = &self.machines[*other];
            // A node that drained already has not vouched. One that began later answers for its keys itself.
            let counts = machine.drains_since.is_none_or(|since| Some(since) > this.drains_since);
            // Neither has one that was gone by then.
            let went_later =
                Some(machine.unwell) >= this.drains_since && now < machine.unwell + s07_enough_left::LATELY;
            counts && (machine.started().is_some() || went_later)
        };
        // A node cannot hand over keys that appeared or vanished without its knowledge.
        let is_alone = move |key: &Key| {
            let has_it =
                truth.holds(number, key) && truth.is_believed(number, key) && !truth.forgotten.contains_key(key);
            let mut others = (0..self.machines.len()).filter(|other| *other != number).filter(lives);
            // A node looks at its disk before it vouches for a key.
            let was_lost = |other| {
                this.lost_elsewhere.contains(&(other, key.clone()))
                    && Some(truth.arrived(other, key)) < this.drains_since
            };
            has_it && !others.any(|other| truth.had_lately(other, key) && !was_lost(other))
        };
        self.data.keys().into_iter().filter(is_alone)
    }

    /// The observations of all machines at this moment, and what their nodes know about `keys`.
    #[must_use]
    pub fn snapshot(&self, keys: Vec<Key>) -> Snapshot {
        let machine = |machine: &Machine| MachineSeen {
            name: machine.name.clone(),
            address: machine.address,
            is_node: machine.is_node,
            is_well: machine.is_well(),
            unwell: machine.unwell,
            tasks: machine.tasks(),
            status: machine.status(),
        };
        let machines = self.machines.iter().map(machine).collect();
        let nodes = self.up().map(|(number, ..)| number).filter_map(|number| self.node(number, &keys)).collect();
        Snapshot { now: self.clock.now(), replicas: self.config.replicas, keys, machines, nodes }
    }

    /// The observations of the node of this machine, if it runs.
    #[must_use]
    pub fn node(&self, number: usize, keys: &[Key]) -> Option<NodeSeen> {
        let machine = &self.machines[number];
        let client = machine.client()?;
        Some(NodeSeen {
            machine: number,
            name: machine.name.clone(),
            is_node: machine.is_node,
            started: machine.started().unwrap_or_default(),
            view: client.view(),
            located: keys.iter().map(|key| client.locate(key)).collect(),
        })
    }

    /// Whether the node of this machine has begun. If it failed to, it is started again.
    fn has_begun(&mut self, number: usize) -> Result<bool, Violation> {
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
                return Err(Violation::safety(11, format!("{} does not start: {error}", machine.name)));
            }
        };
        self.trace.note(format!("{} could not start: {failed}", machine.name));
        machine.unwell = self.clock.now();
        self.stop(number);
        Ok(false)
    }

    fn note_serving(&mut self, number: usize) {
        let machine = &mut self.machines[number];
        machine.met = machine.met || machine.client().is_some_and(|client| client.view().members().nth(1).is_some());
        let serving = machine.is_serving();
        let Some(running) = &self.machines[number].process else { return };
        if !serving || running.served {
            return;
        }
        let (started, held) = (running.started, running.held_at_start);
        let mut truth = self.oracle.truth();
        if held > 0 && started > Duration::ZERO {
            truth.probes.hit("resumed");
        }
        if held == 0 && truth.had_any(number) {
            truth.probes.hit("came back empty");
        }
        drop(truth);
        self.machines[number].gone = None;
        self.trace.tell(What::Node { machine: self.machines[number].name.to_string(), now: "serves" });
        if let Some(running) = &mut self.machines[number].process {
            running.served = true;
        }
    }

    fn none_ended(&self, number: usize) -> Result<(), Violation> {
        let machine = &self.machines[number];
        let Some(running) = &machine.process else { return Ok(()) };
        match running.with_node(|node| node.failed().now_or_never()).flatten() {
            Some(reason) => Err(Violation::safety(11, format!("{} ended: {reason}", machine.name))),
            None => Ok(()),
        }
    }
}

/// The HTTP interface of a node.
fn gateway(client: Client) -> Gateway {
    Gateway::builder(client).admin_token(ADMIN_TOKEN).client_patience(CLIENT_PATIENCE).build()
}

/// A machine that does not belong to the cluster, with a certificate of its own making.
pub struct Stranger {
    /// Its process.
    pub process: Process,
    /// Its address.
    pub address: SocketAddr,
}

fn cluster_key(rng: &mut StdRng) -> ClusterKey {
    let digits: String = (0..4).map(|_| format!("{:016x}", rng.next_u64())).collect();
    ClusterKey::parse(&digits).expect("these are 64 hexadecimal digits")
}

/// Address of the machine with this number.
#[must_use]
pub fn ip(number: usize) -> IpAddr {
    let [high, low] = u16::try_from(number + 1).expect("fewer than 65,535 machines").to_be_bytes();
    IpAddr::V4(Ipv4Addr::new(10, 0, high, low))
}

/// The generator of one part of a run, which does not depend on how much other parts draw.
#[must_use]
pub fn rng(seed: u64, part: u64) -> StdRng {
    StdRng::seed_from_u64(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(part))
}
