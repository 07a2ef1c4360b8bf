//! One machine of a run: its address, its disk, its clock, and a process while it has power.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use datad_gossip::{
    Client, Member, MemberState, Node, StartError,
    admin::{Drained, Pin, Status},
    key::{Key, NodeName, Zone},
};
use tokio::{io::DuplexStream, sync::mpsc};

use super::{app::Instance, reader::Reader, told::Told};
use crate::{
    env::Env,
    machine::{disk::SimDisk, process::Process, world::Skew},
    model::{Read, Said},
};

pub(super) type Slot<T> = Arc<Mutex<Option<T>>>;
/// Takes connections to the HTTP interface of a node, with the addresses of their clients.
pub type Front = mpsc::Sender<(DuplexStream, SocketAddr)>;

/// One machine.
pub struct Machine {
    /// Its name.
    pub name: NodeName,
    /// The name of its node. It differs once that was replaced, as a pod is.
    pub(crate) node_name: NodeName,
    /// Whether a pod would not return from its last stop.
    pub(super) is_deleted: bool,
    /// Its address.
    pub address: SocketAddr,
    /// Whether it has a provider.
    pub is_node: bool,
    /// Its disk, with records and faults.
    pub disk: SimDisk,
    /// How wrong its wall clock is.
    pub skew: Skew,
    /// The weight of its node, if it is another one than that of the others.
    pub(super) weight: Option<u32>,
    /// The zone of its last start.
    pub(crate) zone: Option<Zone>,
    /// The number of replicas that its node had at its last start.
    pub replicas: usize,
    /// Whether its wall clock was ever wrong.
    pub was_skewed: bool,
    /// Whether all live nodes reached each other, and nothing had changed for a while, when it last began to stop for a while.
    pub stops_in_calm: bool,
    /// The copies that machines claimed and did not have when it last began to leave.
    pub lost_elsewhere: Vec<(usize, Key)>,
    /// When it was last stopped, slow, or without power.
    pub unwell: Duration,
    /// Since when it has been away, if it has not served since.
    pub gone: Option<Duration>,
    /// Whether its node has listed another member at any time since its process began.
    pub met: bool,
    /// When its process last began, or an actor of it last failed.
    pub begun: Duration,
    /// When its registry or its membership last failed. Its node then joins anew.
    pub rejoined: Duration,
    /// Whether it has joined: some machines come later.
    pub(super) joined: bool,
    /// The number of faults that keep it without power.
    pub(super) offs: u32,
    /// The number of faults that stop its process.
    pub(super) stops: u32,
    /// If it is slow, the time between two moments at which its process runs.
    pub(super) every: Option<Duration>,
    pub(super) process: Option<Running>,
    /// When it was last removed from the list of members, and by which machine's node.
    pub removed: Arc<Mutex<Option<(Duration, usize)>>>,
    /// When its disk was last lost.
    pub disk_lost: Option<Duration>,
    /// Since when its node drains, or when it began to before it left.
    pub(super) drains_since: Option<Duration>,
    /// The wall clock at its last start.
    pub(super) started_unix: Option<i64>,
    /// What its node told of its events.
    pub(super) told: Told,
}

pub(super) struct Running {
    pub(super) process: Process,
    pub(super) node: Slot<Result<Node, StartError>>,
    pub(super) client: Option<Client>,
    pub(super) reader: Option<Reader>,
    pub(super) app: Option<Instance>,
    /// The keys that the node has listed last, and when they were requested.
    pub(super) listed: Slot<(Duration, Vec<Key>)>,
    pub(super) front: Front,
    /// The last status of the node, and when it was requested.
    pub(super) status: Slot<(Duration, Status, Vec<Pin>)>,
    /// For a node that is leaving: since when, and whether it has finished.
    pub(super) leaving: Option<(Duration, Slot<()>)>,
    /// The node while it hands its keys over.
    pub(super) handing_over: Weak<Node>,
    /// The result of its drain, until the run has checked it.
    pub(super) drained: Slot<Drained>,
    pub(super) started: Duration,
    pub(super) served: bool,
    pub(super) has_wrong_address: bool,
    /// The number of keys on its disk when it started.
    pub(super) held_at_start: usize,
}

impl Running {
    /// A process that began at `started`, and whose node is still to begin.
    pub(super) fn new(
        process: Process,
        node: Slot<Result<Node, StartError>>,
        front: Front,
        started: Duration,
        held_at_start: usize,
    ) -> Self {
        Self {
            process,
            node,
            client: None,
            reader: None,
            app: None,
            listed: Slot::default(),
            front,
            status: Slot::default(),
            leaving: None,
            handing_over: Weak::new(),
            drained: Slot::default(),
            started,
            served: false,
            has_wrong_address: false,
            held_at_start,
        }
    }

    pub(super) fn kill(self) {
        let Self { process, node, client, reader, app, .. } = self;
        // The destructors of tasks may use the environment, and create values in it.
        let env = app.as_ref().map(|app| app.env.clone());
        process.kill((node, client, reader, app));
        if let Some(env) = env {
            env.clear();
        }
    }

    /// Calls `what` with the node, from its start until it has handed its keys over.
    pub(super) fn with_node<T>(&self, what: impl FnOnce(&Node) -> T) -> Option<T> {
        let started = self.node.lock().expect("nothing panics while it holds this lock");
        started.iter().flatten().next().or(self.handing_over.upgrade().as_deref()).map(what)
    }
}

impl Machine {
    /// Returns the environment of its application, while that runs.
    pub(crate) fn env(&self) -> Option<&Env> {
        Some(&self.process.as_ref()?.app.as_ref()?.env)
    }

    /// Returns whether a workload of its application runs.
    pub(crate) fn is_working(&self) -> bool {
        self.process.as_ref().and_then(|running| running.app.as_ref()).is_some_and(Instance::is_working)
    }

    /// The handle of its node, while the node runs.
    #[must_use]
    pub fn client(&self) -> Option<&Client> {
        self.process.as_ref()?.client.as_ref()
    }

    /// The handle of its node while that hands its keys over, and when it began to, if nothing else has hit it since.
    #[must_use]
    pub fn leaving(&self) -> Option<(Client, Duration)> {
        let running = self.process.as_ref().filter(|running| running.process.is_well())?;
        let (since, _) = running.leaving.as_ref().filter(|(since, _)| self.unwell <= *since)?;
        Some((running.with_node(Node::client)?, *since))
    }

    /// What a slow reader of its changes has read last.
    #[must_use]
    pub fn read(&self) -> Option<&Read> {
        self.process.as_ref()?.reader.as_ref().map(Reader::known)
    }

    /// The keys that its node has listed, if they were requested at `since` or later.
    #[must_use]
    pub fn listed(&self, since: Duration) -> Option<Vec<Key>> {
        let slot = self.process.as_ref()?.listed.lock().expect("nothing panics while it holds this lock");
        slot.as_ref().filter(|(asked, _)| *asked >= since).map(|(_, keys)| keys.clone())
    }

    /// The HTTP interface of its node, while it has a process.
    #[must_use]
    pub fn front(&self) -> Option<&Front> {
        self.process.as_ref().map(|running| &running.front)
    }

    /// When its process began, while it has one.
    #[must_use]
    pub fn started(&self) -> Option<Duration> {
        self.process.as_ref().map(|running| running.started)
    }

    /// Whether a fault keeps it from running, or it has not joined yet.
    #[must_use]
    pub fn is_off(&self) -> bool {
        self.offs > 0 || !self.joined
    }

    /// Whether it has ever had power.
    #[must_use]
    pub fn has_joined(&self) -> bool {
        self.joined
    }

    /// Its process, while it has one.
    #[must_use]
    pub fn process(&mut self) -> Option<&mut Process> {
        self.process.as_mut().map(|running| &mut running.process)
    }

    /// Adds one stop to its process and later ones.
    pub fn stop(&mut self) {
        self.stops += 1;
        self.process().into_iter().for_each(Process::stop);
    }

    /// Removes one stop.
    pub fn go_on(&mut self, now: Duration) {
        self.stops = self.stops.saturating_sub(1);
        if let Some(process) = self.process() {
            process.go_on(now);
        }
    }

    /// Makes it slow, or, with `None`, as fast as usual.
    pub fn set_every(&mut self, every: Option<Duration>, now: Duration) {
        self.every = every;
        if let Some(process) = self.process() {
            process.set_every(every, now);
        }
    }

    /// Whether its process exists and is not stopped, slow or leaving.
    #[must_use]
    pub fn is_well(&self) -> bool {
        self.process.as_ref().is_some_and(|running| running.process.is_well() && running.leaving.is_none())
    }

    /// Whether its process is stopped or slow.
    #[must_use]
    pub fn is_held_up(&self) -> bool {
        self.process.as_ref().is_some_and(|running| !running.process.is_well())
    }

    /// Whether its node takes requests.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        let leaving = self.process.as_ref().is_some_and(|running| running.leaving.is_some());
        !leaving
            && self.client().is_some_and(|client| {
                client.view().member(&self.node_name).is_some_and(|member| member.state == MemberState::Serving)
            })
    }

    pub(crate) fn sees_serving(&self, other: &Self) -> bool {
        self.state_of(other) == Some(MemberState::Serving)
    }

    pub(crate) fn sees_dead(&self, other: &Self) -> bool {
        self.state_of(other) == Some(MemberState::Dead)
    }

    /// Returns whether its node says this of itself.
    pub(crate) fn announces(&self, condition: fn(&Member) -> bool) -> bool {
        self.client().is_some_and(|client| client.view().member(&self.node_name).is_some_and(condition))
    }

    fn state_of(&self, other: &Self) -> Option<MemberState> {
        Some(self.client()?.view().member(&other.node_name)?.state)
    }

    /// What its node does.
    #[must_use]
    pub fn does(&self) -> &'static str {
        match &self.process {
            None => "is off",
            Some(running) if running.leaving.is_some() => "leaves",
            Some(_) if self.is_held_up() => "is held up",
            Some(_) if self.is_serving() => "serves",
            Some(_) => "starts",
        }
    }

    /// The last status of the node, and when it was requested.
    #[must_use]
    pub fn status(&self) -> Option<(Duration, Status)> {
        let running = self.process.as_ref()?;
        let slot = running.status.lock().expect("nothing panics while it holds this lock");
        slot.as_ref().map(|(asked, status, _)| (*asked, status.clone()))
    }

    /// The last status of the node and the pins that it knows, if they were requested at `since` or
    /// later.
    #[must_use]
    pub fn said(&self, since: Duration) -> Option<Said> {
        let running = self.process.as_ref()?;
        let slot = running.status.lock().expect("nothing panics while it holds this lock");
        let (_, status, pins) = slot.as_ref().filter(|(asked, ..)| *asked >= since)?;
        Some((status.clone(), pins.clone()))
    }

    /// The number of tasks that its process runs.
    #[must_use]
    pub fn tasks(&self) -> usize {
        self.process.as_ref().map_or(0, |running| running.process.tasks())
    }
}

/// Returns the machine of a node: `n1` for `n1-2`.
pub(super) fn machine_of(node: &str) -> &str {
    node.split_once('-').map_or(node, |(machine, _)| machine)
}
