//! The events of a run, as data: the cluster, its network and keys, the requests, and the faults.
//!
//! ```text
//!   a seed -- draw --> Script <-- TOML file -- a person, or the shrinker
//!                        |
//!                      run: executes it
//! ```
//!
//! A recording of a real cluster becomes a script, too (see [`recorded`]).
//!
//! A script is complete: a run draws nothing that changes *what* is done, only how long a datagram
//! takes and the like. So a script that fails can be written to a file, read, made smaller, and
//! kept.

pub mod branch;
pub mod draw;
mod fault;
pub mod guide;
mod healing;
mod read;
pub mod recorded;
pub mod scenarios;
pub mod shrink;
mod sickness;
mod trigger;

use std::{collections::BTreeMap, time::Duration};

use datad_gossip::{config::NodeConfig, internal::limits::Limits, key::Zone};
use serde::{Deserialize, Serialize};

pub use self::{
    fault::{Actor, Damage, Fault, FaultKind},
    read::ScriptError,
    sickness::{Sickness, SicknessKind},
    trigger::{Trigger, TriggerKind, TriggerPoint},
};
use crate::model::Link;
pub use crate::model::{Left, MACHINES_MAX, Name, RequestKind};

/// The most keys of one run.
pub const KEYS_MAX: usize = 100_000;
/// Longest time with faults.
pub const LASTS_MAX: Duration = Duration::from_secs(7 * 24 * 3600);

/// The time after a single fault has begun or ended, from which on every call at a healthy node succeeds. The longest step is the
/// load timeout of a cache, 30 s.
pub(crate) const RECOVERY: Duration = Duration::from_secs(35);

/// The names of etcd's members, which faults of links may name beside the machines.
pub const ETCD_MEMBERS: [&str; 3] = ["e1", "e2", "e3"];

/// Everything that happens in a run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Script {
    /// Its name.
    pub name: String,
    /// What it tests, in a sentence.
    pub about: String,
    /// The seed that it needs, if it needs a certain one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seed: Option<u64>,
    /// The built-in application that the nodes run instead of a provider, as with `--app`. Requests are then ignored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub app: Option<BuiltinApp>,
    /// How long requests and faults go on before the faults are healed.
    #[serde(with = "humantime_serde")]
    pub lasts: Duration,
    /// The machines.
    pub cluster: Cluster,
    /// Settings of all nodes, as in the configuration of a real one.
    #[serde(deserialize_with = "datad_gossip::internal::saved_config")]
    pub node: NodeConfig,
    /// Sizes and times inside all nodes.
    pub limits: Limits,
    /// The behaviour of links without faults.
    pub network: Link,
    /// The data of the upstream.
    pub data: Data,
    /// Requests that are drawn, besides those that are listed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub traffic: Option<Traffic>,
    /// What else must hold at the end.
    #[serde(skip_serializing_if = "Expect::is_empty")]
    pub expect: Expect,
    /// The faults.
    #[serde(rename = "fault")]
    pub faults: Vec<Fault>,
    /// Nodes that are alive but cannot do their work.
    #[serde(rename = "sickness", skip_serializing_if = "Vec::is_empty")]
    pub sicknesses: Vec<Sickness>,
    /// Faults that wait for an event of the application.
    #[serde(rename = "trigger", skip_serializing_if = "Vec::is_empty")]
    pub triggers: Vec<Trigger>,
    /// Requests, by time.
    #[serde(rename = "request", skip_serializing_if = "Vec::is_empty")]
    pub requests: Vec<Request>,
}

impl Default for Script {
    fn default() -> Self {
        Self {
            name: String::new(),
            about: String::new(),
            seed: None,
            app: None,
            lasts: Duration::from_secs(60),
            cluster: Cluster::default(),
            node: NodeConfig::default(),
            limits: Limits::default(),
            network: Link { latency: Duration::from_millis(1), ..Link::default() },
            data: Data::default(),
            traffic: None,
            expect: Expect::default(),
            faults: Vec::new(),
            sicknesses: Vec::new(),
            triggers: Vec::new(),
            requests: Vec::new(),
        }
    }
}

/// An application that checks the guarantees of the library.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "cli", derive(clap::ValueEnum))]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum BuiltinApp {
    /// Typed caches in front of a database.
    Cache,
    /// Key actors that keep their state in memory.
    Carts,
    /// Durable actors.
    Durable,
    /// Mirrors of npm and of a container registry, whose origin has outages.
    Packages,
    /// A cache and actors in the pods of a Deployment, through rollouts, crashes, cut links and outages of etcd.
    Pods,
    /// Durable actors with messages, timers and idempotency keys.
    Messages,
    /// Healthy durable actors beside receivers that hang, and a handler that crashes its machine.
    Backlog,
    /// Streams of the states of durable actors.
    Watch,
    /// Messages from transactions, to durable actors with summaries.
    Signups,
}

impl BuiltinApp {
    const ALL: [Self; 4] = [Self::Cache, Self::Carts, Self::Durable, Self::Packages];

    /// Returns the application that a standard sweep runs for this seed, if any.
    #[must_use]
    pub fn of_seed(seed: u64) -> Option<Self> {
        (seed % 10 == 8).then(|| Self::ALL[(seed / 10) as usize % Self::ALL.len()])
    }
}

/// The machines of a run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Cluster {
    /// Machines with a provider.
    pub nodes: usize,
    /// Machines that only consume.
    pub clients: usize,
    /// The number of nodes, from the last one backwards, that have no power until a fault of the
    /// kind `join`.
    pub later: usize,
    /// How many others each node knows when it starts, the first ones; 0: all.
    pub seeds: usize,
    /// Whether the nodes coordinate through an etcd of three members, `e1` to `e3`, instead of gossip.
    pub etcd: bool,
    /// How many new keys a minute one client may request over HTTP, keys that no node has yet; 0: any number.
    pub client_new_keys: usize,
    /// The number of replicas that clients name in pins of keys; in those of patterns it is one more. 0: none.
    pub pin_replicas: usize,
    /// Whether about half of the starts use the protocol and the capabilities of release 0.7.0.
    pub upgrade: bool,
    /// Whether QUIC runs without TLS, which saves time and memory with many nodes. Such a run shows nothing about
    /// certificates.
    pub plaintext: bool,
    /// Whether each node has one point on the ring and allows a peer 16 streams, so that hundreds of nodes fit into
    /// memory. Keys then spread unevenly, and further requests and calls between two nodes wait.
    pub lean: bool,
    /// Whether clients that demand a version ask for a range, from the first byte on.
    pub ranges: bool,
    /// The number of zones, `z1` and so on; 0: none. Machines are assigned in turn: with three, `z1` has `n1` and `n4`.
    #[serde(skip_serializing_if = "is_zero")]
    pub zones: usize,
    /// The number of nodes, from the first, that get their zone only when they restart.
    #[serde(skip_serializing_if = "is_zero")]
    pub zoneless: usize,
    /// Whether an application runs as in a Kubernetes Deployment. Its nodes have no data folder, and one seed name for all. After a
    /// graceful stop or a lost disk, a node gets a new name and address.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub pods: bool,
}

fn is_zero(count: &usize) -> bool {
    *count == 0
}

impl Cluster {
    /// Returns the zone of the machine with this index, from its second start at the latest.
    pub(crate) fn zone_of(&self, machine: usize) -> Option<Zone> {
        Zone::new(format!("z{}", machine.checked_rem(self.zones)? + 1)).ok()
    }

    /// Returns the zone of the machine with this index at its first start.
    pub(crate) fn first_zone_of(&self, machine: usize) -> Option<Zone> {
        self.zone_of(machine).filter(|_| machine >= self.zoneless)
    }
}

impl Default for Cluster {
    fn default() -> Self {
        Self {
            nodes: 5,
            clients: 0,
            later: 0,
            seeds: 0,
            etcd: false,
            client_new_keys: 0,
            pin_replicas: 0,
            upgrade: false,
            plaintext: false,
            lean: false,
            ranges: false,
            zones: 0,
            zoneless: 0,
            pods: false,
        }
    }
}

/// The data of the upstream.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Data {
    /// Keys that exist: `key/0`, `key/1`, ...
    pub keys: usize,
    /// Keys that are requested and do not exist: `missing/0`, ...
    pub missing: usize,
    /// Longest value, in bytes.
    pub value_bytes_max: usize,
    /// How many bytes each byte of a run stands for. Sizes and rates of values, disks, links and repairs
    /// are divided by it, and multiplied again in the report, so that a cluster of terabytes fits into
    /// memory. Gossip and requests keep their size: leave links some megabytes a second.
    pub scale: u64,
    /// Whether every key is on its owners' disks from the beginning, or nowhere.
    pub placed: bool,
    /// How many keys those are, the first ones; all of them if not set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held: Option<usize>,
    /// How many keys the periodic checks follow, with their claims in the trace; all of them if not set. If set, these checks are
    /// also rare, which makes a long run fast. Answers, updates, removals and the final state are checked for all keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub followed: Option<usize>,
    /// What the values of the first keys are like, instead of what is drawn.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub measured: Vec<Measured>,
    /// Maximum ages by key. For these keys, `http-newest` is a plain read that states the age instead of a version.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub max_age_ms: BTreeMap<String, u64>,
    /// Space for values on each disk, in bytes; unlimited if not set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_bytes: Option<u64>,
    /// Longest time that the upstream takes for an answer.
    #[serde(with = "humantime_serde")]
    pub fetch_max: Duration,
    /// How long the upstream takes to send some values, with progress all the time.
    #[serde(with = "humantime_serde")]
    pub fetch_long: Duration,
    /// Time that a node needs for each key while it reads its disk after a start.
    #[serde(with = "humantime_serde")]
    pub scan_pause: Duration,
    /// How long reading some values for a client stops in the middle.
    #[serde(with = "humantime_serde")]
    pub read_pause: Duration,
    /// How long a node takes until it begins to answer a client, with what it had at first.
    #[serde(with = "humantime_serde")]
    pub answer_pause: Duration,
    /// Longest time that the removal of a value takes.
    #[serde(with = "humantime_serde")]
    pub remove_max: Duration,
    /// Additional time of each write to a disk.
    #[serde(with = "humantime_serde")]
    pub write_pause: Duration,
    /// Whether nodes can ask the upstream which keys it has, so that they may give up the only
    /// copies of some. Keys that end in 6 to 9 are then disposable, like those of a package mirror.
    pub vouches: bool,
    /// Whether the upstream has git repositories, which nodes mirror with a simulated git. Disks are then
    /// unlimited, and nodes can ask which keys there are.
    pub git: bool,
    /// Whether nodes store the values with the real files provider. Disks are then unlimited. Maximum ages are ignored unless
    /// there is one for `*`, which stands for all other keys. Then nodes mirror a web server that states these ages in whole seconds,
    /// and split values above 1 MiB into blocks.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub files: bool,
}

/// The entry of [`Data::max_age_ms`] for all other keys.
pub(crate) const OTHER_KEYS: &str = "*";

impl Data {
    pub(crate) fn is_mirror(&self) -> bool {
        self.files && self.max_age_ms.contains_key(OTHER_KEYS)
    }
}

impl Default for Data {
    fn default() -> Self {
        let fetch_max = Duration::from_millis(1_500);
        Self {
            keys: 20,
            missing: 2,
            value_bytes_max: 4_000,
            scale: 1,
            placed: false,
            held: None,
            followed: None,
            measured: Vec::new(),
            max_age_ms: BTreeMap::new(),
            disk_bytes: None,
            fetch_max,
            fetch_long: Duration::ZERO,
            scan_pause: Duration::ZERO,
            read_pause: Duration::ZERO,
            answer_pause: Duration::ZERO,
            remove_max: Duration::ZERO,
            write_pause: Duration::ZERO,
            vouches: false,
            git: false,
            files: false,
        }
    }
}

/// What a value is like.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Measured {
    /// Its length.
    pub bytes: u64,
    /// How long the upstream takes to send it.
    #[serde(with = "humantime_serde")]
    pub fetch: Duration,
}

/// Requests that are drawn from the seed.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Traffic {
    /// Requests a second, all machines together.
    pub per_second: f64,
    /// Exponent of Zipf's law by which keys are chosen; 0 for all alike.
    pub skew: f64,
    /// Share of requests that go to every machine at once.
    pub herds: f64,
    /// Share of requests for data whose client reads slowly.
    pub slow: f64,
    /// Share of requests for an update instead of the data.
    pub updates: f64,
    /// Share of requests that pin, unpin or forget.
    pub intents: f64,
    /// Share of requests for data that go through the HTTP interface. Half of these clients stand
    /// still, or send bodies that are not whole.
    pub http: f64,
}

impl Default for Traffic {
    fn default() -> Self {
        Self { per_second: 5.0, skew: 0.9, herds: 0.1, slow: 0.0, updates: 0.0, intents: 0.0, http: 0.1 }
    }
}

/// Conditions besides the properties that always have to hold. A condition that is not set is not
/// checked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Expect {
    /// The most requests for existing keys that may end without data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failed_max: Option<u64>,
    /// The most requests to the upstream.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fetches_max: Option<u64>,
    /// The most copies from node to node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copies_max: Option<u64>,
    /// The fewest only copies that full nodes give up.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub given_up_min: Option<u64>,
    /// The fewest members that are removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub removed_min: Option<u64>,
}

impl Expect {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// One request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Request {
    /// When.
    #[serde(with = "humantime_serde")]
    pub at: Duration,
    /// The machine that gets it.
    pub node: Name,
    /// The key.
    pub key: String,
    /// The kind of request.
    #[serde(default)]
    pub what: RequestKind,
}

impl Script {
    /// Whether both sides of a partition may fetch while a clock is wrong. The order of these versions is not promised.
    pub(crate) fn may_misorder_versions(&self) -> bool {
        let kinds = || self.faults.iter().map(|fault| &fault.kind);
        kinds().any(|kind| matches!(kind, FaultKind::Clock { .. }))
            && kinds().any(|kind| matches!(kind, FaultKind::Cut { .. } | FaultKind::Flap { .. }))
    }

    /// Whether seeds are names, and nodes derive their addresses.
    pub(crate) fn uses_dns(&self) -> bool {
        self.sicknesses.iter().any(|sickness| sickness.kind.is_of_addresses())
    }

    /// Whether the only faults are that up to three nodes crash.
    pub(crate) fn has_few_crashes_only(&self) -> bool {
        let is_one = |fault: &Fault| matches!(&fault.kind, FaultKind::Crash { nodes, .. } if nodes.len() == 1);
        self.sicknesses.is_empty() && self.faults.len() <= 3 && self.faults.iter().all(is_one)
    }

    /// Whether refreshes wait for nothing, and no client causes further ones.
    pub(crate) fn allows_punctual_refreshes(&self) -> bool {
        /// The longest answer of the upstream with which refreshes do not pile up.
        const QUICK: Duration = Duration::from_millis(500);
        let Self { data, node, .. } = self;
        let is_quick = data.fetch_max <= QUICK && (data.fetch_long + data.write_pause + data.remove_max).is_zero();
        let has_limits =
            !node.origin_limits.is_empty() || node.repair_bytes_per_second > 0 || data.disk_bytes.is_some();
        // Other faults that are over at once leave something behind.
        let lasts = |kind: &FaultKind| !kind.is_momentary() || matches!(kind, FaultKind::Change { .. });
        is_quick
            && !has_limits
            && self.network.bytes_per_second == 0
            && self.faults.iter().all(|fault| lasts(&fault.kind))
            && !self.requests.iter().any(|request| request.what.is_update())
    }

    /// The script as a file, which [`Script::parse`] reads.
    #[must_use]
    pub fn to_toml(&self) -> String {
        toml::to_string(self).expect("TOML can express every script")
    }

    /// Divides sizes and rates by the scale of the data, as they are in a run.
    pub(crate) fn scale_down(&mut self) {
        let scale = self.data.scale;
        let less = |bytes: u64| if bytes == 0 { 0 } else { (bytes / scale).max(1) };
        self.data.value_bytes_max = less(self.data.value_bytes_max as u64) as usize;
        self.data.disk_bytes = self.data.disk_bytes.map(less);
        for value in self.data.measured.iter_mut() {
            value.bytes = less(value.bytes);
        }
        self.node.repair_bytes_per_second = less(self.node.repair_bytes_per_second);
        self.network.bytes_per_second = less(self.network.bytes_per_second);
        for sickness in &mut self.sicknesses {
            if let SicknessKind::SmallDisk { bytes } = &mut sickness.kind {
                *bytes = less(*bytes);
            }
        }
        for fault in &mut self.faults {
            if let FaultKind::DegradedLinks { link, .. } = &mut fault.kind {
                link.bytes_per_second = less(link.bytes_per_second);
            }
        }
    }

    /// Drops the faults and requests that begin after this moment. Faults that have an end reach it then if `heals`.
    pub(crate) fn plan_until(&mut self, moment: Duration, heals: bool) {
        self.faults.retain(|fault| fault.at <= moment);
        self.sicknesses.retain(|sickness| sickness.at <= moment);
        self.triggers.retain(|trigger| trigger.at <= moment);
        self.requests.retain(|request| request.at <= moment);
        for fault in self.faults.iter_mut().filter(|_| heals) {
            fault.lasts = fault.lasts.map(|lasts| lasts.min(moment - fault.at));
        }
    }

    /// Names of all machines, nodes first.
    #[must_use]
    pub fn machines(&self) -> Vec<Name> {
        let nodes = (1..=self.cluster.nodes).map(|number| format!("n{number}"));
        nodes.chain((1..=self.cluster.clients).map(|number| format!("c{number}"))).collect()
    }

    /// Whether nodes only come and go as their operator wants.
    #[must_use]
    pub fn is_orderly(&self) -> bool {
        use FaultKind::{Change, Drain, Join, Leave, Roll};
        let is_meant =
            |kind: &FaultKind| matches!(kind, Change { .. } | Drain { .. } | Join { .. } | Leave { .. } | Roll { .. });
        self.sicknesses.is_empty() && self.faults.iter().all(|fault| is_meant(&fault.kind))
    }

    /// Whether this machine has no power at first.
    #[must_use]
    pub fn is_later(&self, name: &str) -> bool {
        name.strip_prefix('n')
            .and_then(|number| number.parse::<usize>().ok())
            .is_some_and(|number| number > self.cluster.nodes - self.cluster.later)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_survives_being_written_and_read() {
        for seed in 0..50 {
            let script = draw::draw(seed, &draw::Shape::default());
            let text = script.to_toml();
            let read = Script::parse(&text).unwrap_or_else(|error| panic!("{error}\n{text}"));
            assert_eq!(read, script);
        }
    }

    #[test]
    fn a_script_that_cannot_be_run_is_refused_with_the_reason() {
        let refused = |text: &str| Script::parse(text).expect_err(text).to_string();
        assert!(refused("[cluster]\nnodes = 0").contains("machines"));
        assert!(refused("[[fault]]\nat = \"1s\"\nfor = \"1s\"\nkind = \"pause\"\nnode = \"n9\"").contains("n9"));
        assert!(refused("[[fault]]\nat = \"1s\"\nkind = \"earthquake\"").contains("earthquake"));
        assert!(refused("[network]\nlatency = \"0s\"").contains("1ms"));
        assert!(refused("[network]\nloss = 2.0").contains("loss"));
        assert!(refused("[node]\nreplicas = 99").contains("replicas"));
        assert!(refused("[limits]\nslice_keys = 0").contains("slice_keys"));
        assert!(
            refused("[[fault]]\nat = \"1s\"\nkind = \"crash\"\nnodes = [\"n1\",\"n2\",\"n3\",\"n4\",\"n5\"]")
                .contains("core")
        );
        assert!(refused("typo = 1").contains("typo"));
        assert!(refused("[[fault]]\nat = \"1s\"\nkind = \"etcd-full\"").contains("cluster.etcd"));
        let members = "[cluster]\netcd = true\n[[fault]]\nat = \"1s\"\nkind = \"etcd-down\"\nmembers = [\"e4\"]";
        assert!(refused(members).starts_with("line 6: ") && refused(members).contains("e1, e2, e3"));
    }

    #[test]
    fn a_refusal_names_the_line() {
        let refused = |text: &str| Script::parse(text).expect_err(text).to_string();
        assert!(refused("lasts = \"1s\"\n\n[data]\nplaced = true\nkeys = 0\n").starts_with("line 5: data.keys: "));
        let crash = "[[fault]]\nat = \"1s\"\nkind = \"crash\"\nnodes = [\n  \"n1\",\n  \"n9\",\n]\n";
        assert!(refused(crash).starts_with("line 6: "), "{}", refused(crash));
        let request = "[[request]]\nat = \"1s\"\nkey = \"a\"\nnode = \"n1\"\n";
        assert!(refused(&format!("{request}{}", request.replace("n1", "c7"))).starts_with("line 8: "));
        assert!(refused("[node]\nreplicas = 0").starts_with("line 1: "));
        let fault = |field: &str| refused(&format!("lasts = \"9s\"\n[[fault]]\nkind = \"slow\"\n{field}"));
        let wrong = fault("node = \"n1\"\nat = \"1s\"\nevery = 5");
        assert!(wrong.starts_with("line 6: every: ") && wrong.contains("integer"), "{wrong}");
        let wrong = fault("every = \"1s\"\nnode = [\"n1\"]\nat = \"1s\"");
        assert!(wrong.starts_with("line 5: node: "), "{wrong}");
        let wrong = fault("every = \"1s\"\nnode = \"n1\"\nat = \"soon\"");
        assert!(wrong.starts_with("line 6: at: "), "{wrong}");
    }

    #[test]
    fn a_link_keeps_what_is_not_set() {
        let script = Script::parse("[network]\nloss = 0.1").unwrap();
        assert_eq!(script.network, Link { loss: 0.1, ..Script::default().network });
    }
}
