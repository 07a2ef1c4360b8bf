//! How a cluster of many nodes behaves: how soon it forms, what it sends while idle, and how soon news reaches all nodes.
//!
//! ```text
//!   start all -> all know all -> idle -> one node fetches a key -> all know it -> one node dies -> all have noticed
//! ```
//!
//! No property is checked meanwhile, because comparing all views takes longer than running the nodes.

use std::{sync::Arc, time::Duration};

use datad_gossip::{Client, MemberState};

use super::{Options, Run, on_seeded_thread, warm_up};
use crate::{
    model::{Left, RequestKind, Violation},
    script::Script,
};

/// How long the traffic of the idle cluster is counted. The cluster settles for as long before.
const IDLE: Duration = Duration::from_secs(2);
/// How long news may take to reach all nodes.
const PATIENCE: Duration = Duration::from_secs(60);
/// The time between two looks at the members that the nodes know.
const MEMBERS_INTERVAL: Duration = Duration::from_millis(50);

/// How long news took, in virtual time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Spread {
    /// Until half of the nodes had it.
    pub half: Duration,
    /// Until all nodes had it.
    pub all: Duration,
}

/// What a node sends in a second.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Traffic {
    /// Bytes of UDP payload.
    pub bytes: u64,
    /// Datagrams.
    pub datagrams: u64,
}

/// What was measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Measured {
    /// From the start of all nodes until they see each other serve.
    pub formed: Spread,
    /// From a node's claim of a key until the others know it.
    pub claim: Spread,
    /// From the death of a node until the others count it as dead.
    pub death: Spread,
    /// The traffic of an idle node.
    pub idle: Traffic,
}

/// How far a measurement has come. It takes an hour with 1,000 nodes, so each result is told as soon as it is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// The present step, and the virtual time.
    At(&'static str, Duration),
    /// The news of this step has reached all nodes.
    Spread(&'static str, Spread),
    /// What an idle node sends.
    Idle(Traffic),
}

/// Measures the cluster of a script, without its faults and requests.
///
/// # Errors
/// A node failed, or news did not reach all nodes within a virtual minute.
pub fn measure(
    seed: u64,
    script: impl Into<Arc<Script>>,
    progress: impl Fn(Progress) + Send + 'static,
) -> Result<Measured, Violation> {
    warm_up();
    let measured = on_seeded_thread(&Options::new(seed, script), None, |run| Measuring { run, progress }.whole());
    measured.unwrap_or_else(|stuck| Err(stuck.violation()))
}

struct Measuring<P> {
    run: Run,
    progress: P,
}

impl<P: Fn(Progress)> Measuring<P> {
    fn whole(&mut self) -> Result<Measured, Violation> {
        let nodes = self.run.script.cluster.nodes;
        let latency = self.run.script.network.latency;
        for number in 0..nodes {
            self.run.cluster.join(number);
        }
        let formed = self.spread("the cluster forms", nodes, MEMBERS_INTERVAL, |client| {
            client.view().members().filter(|member| member.state == MemberState::Serving).count() == nodes
        })?;

        self.pass("the cluster settles", IDLE)?;
        let before = self.run.cluster.fabric.counts();
        self.pass("the cluster is idle", IDLE)?;
        let after = self.run.cluster.fabric.counts();
        let rate = |count: u64| count / IDLE.as_secs() / nodes as u64;
        let idle = Traffic { bytes: rate(after.bytes - before.bytes), datagrams: rate(after.sent - before.sent) };
        (self.progress)(Progress::Idle(idle));

        let key = self.run.keys[0].clone();
        let knows = |client: &Client| !client.nodes_for_key(&key).is_empty();
        self.run.requests.ask(&mut self.run.cluster, 0, &key, RequestKind::Get);
        self.until("a node fetches a key", 1, latency, knows)?;
        let claim = self.spread("a claim spreads", nodes, latency, knows)?;

        let dead = self.run.cluster.machines[nodes - 1].name.clone();
        self.run.cluster.crash(nodes - 1, Left::Kept);
        let death = self.spread("a death is noticed", nodes - 1, MEMBERS_INTERVAL, |client| {
            client.view().member(&dead).is_some_and(|member| member.state == MemberState::Dead)
        })?;
        Ok(Measured { formed, claim, death, idle })
    }

    fn spread(
        &mut self,
        step: &'static str,
        nodes: usize,
        interval: Duration,
        knows: impl Fn(&Client) -> bool,
    ) -> Result<Spread, Violation> {
        let half = self.until(step, nodes.div_ceil(2), interval, &knows)?;
        let spread = Spread { half, all: half + self.until(step, nodes, interval, &knows)? };
        (self.progress)(Progress::Spread(step, spread));
        Ok(spread)
    }

    /// Runs the cluster until this number of nodes knows something. Returns how long that took.
    fn until(
        &mut self,
        step: &'static str,
        nodes: usize,
        interval: Duration,
        knows: impl Fn(&Client) -> bool,
    ) -> Result<Duration, Violation> {
        let mut took = Duration::ZERO;
        while self.run.cluster.up().filter(|(.., client)| knows(client)).count() < nodes {
            if took >= PATIENCE {
                return Err(Violation::liveness(
                    12,
                    format!("{step}: seen by fewer than {nodes} nodes after {took:?}"),
                ));
            }
            self.pass(step, interval)?;
            took += interval;
        }
        Ok(took)
    }

    fn pass(&mut self, step: &'static str, time: Duration) -> Result<(), Violation> {
        let now = self.run.cluster.clock.now();
        (self.progress)(Progress::At(step, now));
        self.run.cluster.run(now + time, self.run.script.network.latency)
    }
}
