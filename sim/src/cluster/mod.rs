//! The machines of one run, each with its address, its disk, its clock, and a process while it has
//! power.

mod app;
mod leave;
mod machine;
mod observe;
mod pods;
mod program;
mod reader;
mod start;
mod told;

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use datad_gossip::{
    Client, ClusterKey, MemberState, admin::ActorKind, config::NodeConfig, internal::limits::Limits, key::NodeName,
};
use futures::FutureExt;
use rand::{Rng, SeedableRng, rngs::StdRng};
use tokio::sync::watch;

pub(crate) use self::{app::Deployment, leave::HANDOFF, start::CLIENT_PATIENCE};
use self::{machine::Slot, told::Told};
pub use self::{
    machine::{Front, Machine},
    program::{Equip, Program, Workload},
    start::{ADMIN_TOKEN, Stranger},
};
use crate::{
    data::Data,
    machine::{disk::SimDisk, etcd::Etcd, fabric::Fabric, panics, process::Process, trap::Trap, world::Skew},
    model::{Clock, Left, Name, Violation, What},
    oracle::Oracle,
    script::{Actor, ETCD_MEMBERS, Script},
    trace::Trace,
};

const PORT: u16 = 7_000;
/// A node that is still leaving after this time counts as stuck.
const GOODBYE_MAX: Duration = Duration::from_secs(60);
/// A node that could not start is started again after this time, as service managers do.
const RESTART: Duration = Duration::from_secs(2);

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
    /// Whether some nodes run the previous release.
    pub upgrade: bool,
    /// Whether clients that demand a version ask for a range.
    pub ranges: bool,
    plaintext: bool,
    lean: bool,
    /// The zone of each machine follows from this.
    layout: crate::script::Cluster,
    /// How many others each node knows when it starts; 0: all.
    seeds: usize,
    uses_dns: bool,
    program: Program,
    /// The application that the nodes run instead of a provider.
    pub(crate) deployment: Option<Deployment>,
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
            node_name: NodeName::new(&name).expect("a valid name"),
            is_deleted: false,
            name: NodeName::new(name).expect("a valid name"),
            address: SocketAddr::new(ip(number), PORT),
            is_node: number < script.cluster.nodes,
            disk,
            skew: Skew::default(),
            weight: None,
            zone: script.cluster.first_zone_of(number),
            replicas: script.node.replicas,
            was_skewed: false,
            stops_in_calm: false,
            lost_elsewhere: Vec::new(),
            unwell: Duration::ZERO,
            gone: None,
            met: false,
            begun: Duration::ZERO,
            rejoined: Duration::ZERO,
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
        fabric.with_addresses(|addresses| addresses.names.extend(script.machines().into_iter().zip((0..).map(ip))));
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
            lean: script.cluster.lean,
            layout: script.cluster.clone(),
            seeds: script.cluster.seeds,
            uses_dns: script.uses_dns(),
            program,
            deployment: None,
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
        let name = machine::machine_of(name);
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
            self.machines[number].is_deleted = true;
            self.oracle.disk_lost(number);
        }
        let keeps_events = left == Left::Kept && !self.has_pods();
        self.machines[number].told.ended(keeps_events);
        self.stop(number);
        self.machines[number].disk.crash(left);
        self.data.crash(number, left);
        if let Some(deployment) = &mut self.deployment {
            deployment.left.insert(number, left);
        }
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

    /// How many times a process began since then. A process that is made to fail may begin twice,
    /// for others may know a later incarnation.
    #[must_use]
    pub fn begun_since(&self, since: Duration) -> usize {
        2 * self.begun.iter().rev().take_while(|began| **began >= since).count()
    }

    /// Makes an actor of a node panic: now, or in place of the next request that it gets within this time.
    pub fn panic(&mut self, number: usize, actor: Actor, at_request_within: Option<Duration>) {
        self.begun.push(self.clock.now());
        self.may_fail(number, actor);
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
    pub fn may_fail(&mut self, number: usize, actor: Actor) {
        let machine = &mut self.machines[number];
        let now = self.clock.now();
        machine.begun = now;
        machine.unwell = now;
        if matches!(actor, Actor::Registry | Actor::Membership) {
            machine.rejoined = now;
        }
        self.oracle.forgets_upstream(number);
    }

    /// Has the first node that serves remove this node, which is gone, from the list of members.
    pub fn remove(&mut self, number: usize) {
        let name = self.machines[number].name.clone();
        let slot = self.machines[number].removed.clone();
        let others =
            self.machines.iter_mut().enumerate().filter(|(other, machine)| *other != number && machine.is_node);
        let mut running = others.filter_map(|(other, machine)| Some((other, machine.process.as_mut()?)));
        let Some((by, running)) = running.find(|(_, running)| running.client.is_some()) else { return };
        let client = running.client.clone().expect("it was found by that");
        let trace = self.trace.clone();
        let removed = slot;
        let clock = self.clock.clone();
        running.process.spawn(async move {
            if client.remove_member(&name).await.is_ok() {
                *removed.lock().expect("nothing panics while it holds this lock") = Some((clock.now(), by));
                trace.tell(What::Node { machine: name.to_string(), now: "removed" });
            }
        });
    }

    /// Has chance decide anew what links, disks and etcd do, and how nodes start.
    pub fn begin_anew(&mut self, rng: &mut StdRng) {
        self.rng = StdRng::seed_from_u64(rng.next_u64());
        self.fabric.begin_anew(rng.next_u64());
        for machine in self.machines.iter() {
            machine.disk.begin_anew(rng.next_u64());
        }
        if let Some(etcd) = &self.etcd {
            etcd.begin_anew(rng.next_u64());
        }
    }

    /// Ends the workload on all machines, and does not begin it again.
    pub fn end_workload(&self) {
        self.is_over.send_replace(true);
        if let Some(deployment) = &self.deployment {
            deployment.surroundings.connection.heal();
        }
        for env in self.machines.iter().filter_map(Machine::env) {
            env.stop_workloads();
        }
    }

    pub(crate) fn has_fired_trigger(&self) -> bool {
        self.deployment.as_ref().is_some_and(|deployment| deployment.triggers().has_strikes())
    }

    /// Drops the cluster within a runtime, which the destructors of an application's values may need.
    pub(crate) fn dismantle(mut self) {
        for running in self.machines.iter_mut().filter_map(|machine| machine.process.take()) {
            running.kill();
        }
        let process = Process::start("", 0, self.clock.clone(), self.clock.now());
        if let Some(deployment) = &self.deployment {
            process.within(|| deployment.surroundings.clear());
        }
        process.kill(self);
    }

    /// Machines whose node runs, with their numbers.
    pub fn up(&self) -> impl Iterator<Item = (usize, &Machine, &Client)> {
        self.machines.iter().enumerate().filter_map(|(number, machine)| Some((number, machine, machine.client()?)))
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
        running.kill();
        self.trace.tell(What::Node { machine: machine.name.to_string(), now: "is off" });
    }

    /// Updates the states of the nodes: begun, serving, gone, failed.
    fn tend(&mut self) -> Result<(), Violation> {
        for number in 0..self.machines.len() {
            self.none_ended(number)?;
            self.note_address(number);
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
                    let detail = format!("{} did not finish shutting down in time", machine.name);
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

    /// Notes that a node with a wrong address is about to take a new incarnation.
    fn note_address(&mut self, number: usize) {
        let machine = &mut self.machines[number];
        let Some(running) = machine.process.as_mut().filter(|_| self.uses_dns) else { return };
        let actual = self.fabric.with_addresses(|addresses| addresses.current(machine.address));
        let is_wrong = running.with_node(|node| node.address() != actual).unwrap_or(false);
        let was_wrong = std::mem::replace(&mut running.has_wrong_address, is_wrong);
        if was_wrong && !is_wrong {
            self.begun.push(self.clock.now());
        }
        if was_wrong || is_wrong {
            self.may_fail(number, Actor::Membership);
        }
    }

    fn note_serving(&mut self, number: usize) {
        let machine = &mut self.machines[number];
        machine.met = machine.met || machine.client().is_some_and(|client| client.view().members().nth(1).is_some());
        let serving = machine.is_serving();
        let Some(running) = &self.machines[number].process else { return };
        if !serving || running.served {
            return;
        }
        let started = running.started;
        let held = running.held_at_start;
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
            Some(reason) => Err(Violation::safety(11, format!("{} stopped unexpectedly: {reason}", machine.name))),
            None => Ok(()),
        }
    }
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
