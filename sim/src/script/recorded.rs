//! A recording of a real cluster as a script: the same requests at the same times, and the same absences of nodes.
//!
//! Keys have other names here, and so other owners. The counts of many keys together come out alike, those of one key do not.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
    time::Duration,
};

use datad_gossip::{config::NodeConfig, internal::api::Recorded, key::NodeName};
use serde::Serialize;

use super::{Cluster, Data, Fault, FaultKind, Left, Measured, Name, Request, RequestKind, Script, ScriptError};

/// How long a cluster has to form before the first request.
const FORMING: Duration = Duration::from_secs(10);
/// How long nodes have at the end to finish what they do.
const REST: Duration = Duration::from_secs(5);
/// Others report about a node that is gone within this time.
const NEWS: u64 = 60_000;
/// Reports about one change of a key follow each other within this time, in milliseconds.
const BURST: u64 = 10_000;
/// What the values of a run may need in memory, in bytes.
const VALUES_MAX: u64 = 256 << 20;
/// The bytes of a value whose length no response told.
const USUAL_BYTES: u64 = 1_000;
/// A recording that is longer than this, in milliseconds, follows only some keys: to follow all takes most of a run's time.
const LONG: u64 = 600_000;
/// How many keys those are.
const FOLLOWED: usize = 8;
/// The latency of its links. Machines take turns in steps of this length, so shorter ones make idle hours expensive.
const LONG_LATENCY: Duration = Duration::from_millis(10);

/// How many small files a node fetches at once in its lanes. The simulator has one pool of updaters, and a recording does not
/// say whether lanes were on. If they were off, the time in the queue counts as part of a fetch.
const LANE_SLOTS: usize = 128;

/// What else is asked: what if...?
#[derive(Debug, Clone, Default)]
pub struct WhatIf {
    /// There had been this number of nodes from the beginning on.
    pub nodes: Option<usize>,
    /// These had not been there; others get their requests.
    pub without: Vec<NodeName>,
}

/// What happened, in numbers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Costs {
    /// Requests of clients.
    pub requests: u64,
    /// Those that waited for longer than a second.
    pub waited: u64,
    /// Requests to the upstream.
    pub fetched: u64,
    /// Copies from node to node.
    pub copied: u64,
}

/// A recording.
#[derive(Debug)]
pub struct Recording {
    name: String,
    nodes: Vec<NodeName>,
    /// How many keys the nodes had, the first ones.
    held: usize,
    node: NodeConfig,
    /// The other lines.
    lines: Vec<Recorded>,
    ended_ms: u64,
}

impl Recording {
    /// Reads a file that `datad-gossip record` has written. Its end may be missing.
    ///
    /// # Errors
    /// It is not a recording.
    pub fn read(path: &Path) -> Result<Self, ScriptError> {
        let refuse = |reason: String| ScriptError::new("", format!("{}: {reason}", path.display()));
        let text = fs::read_to_string(path).map_err(|error| refuse(error.to_string()))?;
        let name = path.file_stem().map(|stem| stem.to_string_lossy().into_owned()).unwrap_or_default();
        Self::parse(name, &text).map_err(refuse)
    }

    fn parse(name: String, text: &str) -> Result<Self, String> {
        // A process that was killed may not have written its last line to the end.
        let whole = text.rfind('\n').map_or("", |end| &text[..end]);
        let read = |(at, line)| serde_json::from_str(line).map_err(|error| format!("line {}: {error}", at + 1));
        let mut lines = whole.lines().enumerate().map(read).collect::<Result<Vec<Recorded>, _>>()?.into_iter();
        let Some(Recorded::Began { nodes, keys: held, settings }) = lines.next() else {
            return Err("the first line is not a recording header".into());
        };
        if nodes.is_empty() {
            return Err("the recording has no node that stores keys".into());
        }
        let lines: Vec<Recorded> = lines.collect();
        let ended_ms = lines.iter().map(at_ms).max().unwrap_or_default();
        let node = NodeConfig { updaters: settings.updaters.max(LANE_SLOTS), ..*settings };
        Ok(Self { name, nodes, held, node, lines, ended_ms })
    }

    /// What the cluster did.
    #[must_use]
    pub fn costs(&self) -> Costs {
        let mut costs = Costs { fetched: self.refreshes().len() as u64, ..Costs::default() };
        for line in &self.lines {
            match line {
                Recorded::Answered { took_ms, .. } => {
                    costs.requests += 1;
                    costs.waited += u64::from(*took_ms > 1_000);
                }
                Recorded::Event { event, .. } => {
                    costs.fetched += u64::from(event == "fetched");
                    costs.copied += u64::from(event == "copied" || event == "refreshed");
                }
                _ => {}
            }
        }
        // One node has each new version from the origin, and the others from that one.
        costs.copied = costs.copied.saturating_sub(self.refreshes().len() as u64);
        costs
    }

    /// The script that repeats it.
    ///
    /// # Errors
    /// It cannot be run: there are too many keys, or no nodes are left.
    pub fn script(&self, what_if: &WhatIf) -> Result<Script, ScriptError> {
        if let Some(unknown) = what_if.without.iter().find(|name| !self.nodes.contains(name)) {
            let known: Vec<&str> = self.nodes.iter().map(NodeName::as_str).collect();
            return Err(ScriptError::new(
                "",
                format!("the recording has no node {unknown}, only {}", known.join(", ")),
            ));
        }
        let machines = Machines::of(self, what_if);
        let (keys, data) = self.data();
        let mut faults = self.absences(&machines);
        let mut requests = self.requests(&machines, &keys, &faults);
        requests.sort_by_key(|request| request.at);
        faults.extend(machines.joined.iter().map(|(name, at_ms)| Fault {
            at: at(*at_ms),
            lasts: None,
            kind: FaultKind::Join { nodes: vec![name.clone()] },
        }));
        let changed = |(key, at_ms): &(usize, u64)| Fault {
            at: at(*at_ms),
            lasts: None,
            kind: FaultKind::Change { keys: vec![keys[key].clone()] },
        };
        faults.extend(self.refreshes().iter().map(changed));
        let mut script = Script {
            name: self.name.clone(),
            about: "A replay of a recording from a real cluster.".into(),
            lasts: at(self.ended_ms) + REST,
            cluster: Cluster { nodes: machines.count, later: machines.joined.len(), ..Cluster::default() },
            node: self.node.clone(),
            data,
            faults,
            requests,
            ..Script::default()
        };
        if self.ended_ms > LONG {
            script.network.latency = LONG_LATENCY;
        }
        script.check()?;
        Ok(script)
    }

    /// The name of each key in the script, and what its value was like.
    fn data(&self) -> (BTreeMap<usize, String>, Data) {
        let mut lengths: BTreeMap<usize, u64> = BTreeMap::new();
        let times = self.fetch_times();
        let mut exist: BTreeSet<usize> = (0..self.held).collect();
        let mut named: BTreeSet<usize> = exist.clone();
        for line in &self.lines {
            match line {
                Recorded::Answered { key, status, bytes, .. } => {
                    named.insert(*key);
                    if *status < 400 {
                        exist.insert(*key);
                        let length = lengths.entry(*key).or_default();
                        *length = bytes.unwrap_or_default().max(*length);
                    }
                }
                Recorded::Event { event, key: Some(key), .. } => {
                    named.insert(*key);
                    if ["fetched", "copied", "refreshed"].contains(&&**event) {
                        exist.insert(*key);
                    }
                }
                _ => {}
            }
        }
        let missing = named.difference(&exist).zip(0..).map(|(key, number)| (*key, format!("missing/{number}")));
        let names = exist.iter().zip(0..).map(|(key, number)| (*key, format!("key/{number}"))).chain(missing).collect();
        let bytes = |key| lengths.get(key).copied().filter(|length| *length > 0).unwrap_or(USUAL_BYTES);
        let total: u64 = exist.iter().map(bytes).sum();
        let data = Data {
            keys: exist.len(),
            missing: named.len() - exist.len(),
            placed: self.held > 0,
            held: Some(self.held),
            followed: (self.ended_ms > LONG).then_some(FOLLOWED),
            value_bytes_max: usize::try_from(exist.iter().map(bytes).max().unwrap_or(1)).unwrap_or(usize::MAX),
            scale: total.div_ceil(VALUES_MAX).max(1),
            measured: exist
                .iter()
                .map(|key| Measured {
                    bytes: bytes(key),
                    fetch: Duration::from_millis(times.get(key).copied().unwrap_or_default()),
                })
                .collect(),
            ..Data::default()
        };
        (names, data)
    }

    /// How long the origin took to send each key, in milliseconds. A node fetches as many keys at once as it has updaters:
    /// a fetch began when its client asked, or when an earlier one made room.
    fn fetch_times(&self) -> BTreeMap<usize, u64> {
        let mut asked: BTreeMap<usize, u64> = BTreeMap::new();
        let mut ended: BTreeMap<&NodeName, Vec<(u64, usize)>> = BTreeMap::new();
        for line in &self.lines {
            match line {
                Recorded::Answered { key, at_ms, .. } => {
                    let first = asked.entry(*key).or_insert(*at_ms);
                    *first = (*first).min(*at_ms);
                }
                Recorded::Event { at_ms, node, event, key: Some(key), .. } if event == "fetched" => {
                    ended.entry(node).or_default().push((*at_ms, *key));
                }
                _ => {}
            }
        }
        let mut times = BTreeMap::new();
        for ended in ended.values_mut() {
            ended.sort_unstable();
            for (number, (end, key)) in ended.iter().enumerate() {
                let room = number.checked_sub(self.node.updaters).map_or(0, |earlier| ended[earlier].0);
                let began = asked.get(key).copied().unwrap_or(*end).max(room);
                times.insert(*key, end.saturating_sub(began));
            }
        }
        times
    }

    fn requests(&self, machines: &Machines, keys: &BTreeMap<usize, String>, absences: &[Fault]) -> Vec<Request> {
        let asked: BTreeSet<usize> = self.lines.iter().filter_map(asked_for).collect();
        let mut requests = Vec::new();
        let mut intended = BTreeMap::new();
        let mut ask = |at_ms: u64, node: &NodeName, key: usize, what| {
            // A node that is back has to join first.
            let is_on = |fault: &&Fault| {
                fault.at <= at(at_ms) && fault.lasts.is_none_or(|lasts| at(at_ms) < fault.at + lasts + FORMING)
            };
            let is_away =
                |name: &Name| absences.iter().filter(is_on).any(|fault| fault.kind.machines().contains(&name));
            let node = machines.of_request(node, requests.len(), is_away);
            requests.push(Request { at: at(at_ms), node, key: keys[&key].clone(), what });
        };
        for line in &self.lines {
            match line {
                Recorded::Answered { at_ms, node, key, .. } => ask(*at_ms, node, *key, RequestKind::Get),
                Recorded::Event { at_ms, node, event, key: Some(key), .. } => match &**event {
                    // Not every client asks a gateway.
                    "fetched" if !asked.contains(key) => ask(*at_ms, node, *key, RequestKind::Get),
                    // Patterns are not keys, and a pin of a key without data lacks its copies for ever.
                    "pin" | "unpin" | "forget" if keys[key].starts_with("key/") => {
                        let last = intended.insert((*key, event.clone()), *at_ms);
                        let what = match &**event {
                            "pin" => RequestKind::Pin,
                            "unpin" => RequestKind::Unpin,
                            _ => RequestKind::Forget,
                        };
                        if last.is_none_or(|last| *at_ms > last + BURST) {
                            ask(*at_ms, node, *key, what);
                        }
                    }
                    _ => {}
                },
                _ => {}
            }
        }
        for (key, at_ms) in self.refreshes() {
            ask(at_ms + 1, &self.nodes[0], key, RequestKind::Update);
        }
        requests
    }

    /// When each key got a new version: the first report of each burst.
    fn refreshes(&self) -> Vec<(usize, u64)> {
        let mut last: BTreeMap<usize, u64> = BTreeMap::new();
        let mut refreshes = Vec::new();
        for line in &self.lines {
            if let Recorded::Event { at_ms, event, key: Some(key), .. } = line
                && event == "refreshed"
                && last.insert(*key, *at_ms).is_none_or(|last| *at_ms > last + BURST)
            {
                refreshes.push((*key, *at_ms));
            }
        }
        refreshes
    }

    /// The times during which nodes were away. A connection may also break without that.
    fn absences(&self, machines: &Machines) -> Vec<Fault> {
        let mut faults = Vec::new();
        for (number, line) in self.lines.iter().enumerate() {
            let Recorded::Lost { at_ms: lost, node } = line else { continue };
            let Some(name) = machines.names.get(node) else { continue };
            let reports = |kind: &str| {
                self.lines.iter().any(|line| {
                    matches!(line, Recorded::Event { at_ms, event, member: Some(member), .. }
                        if member == node && event == kind && at_ms.abs_diff(*lost) < NEWS)
                })
            };
            let nodes = vec![name.clone()];
            let kind = if reports("member_left") {
                FaultKind::Drain { nodes }
            } else if reports("member_away") || reports("member_leaving") {
                FaultKind::Leave { nodes }
            } else if reports("member_dead") {
                FaultKind::Crash { nodes, disk: Left::Kept }
            } else {
                continue;
            };
            let back = self.lines[number..].iter().find_map(|line| match line {
                Recorded::Reached { at_ms, node: back } if back == node => Some(*at_ms),
                _ => None,
            });
            let lasts = back.map(|back| Duration::from_millis(back.saturating_sub(*lost)));
            faults.push(Fault { at: at(*lost), lasts, kind });
        }
        faults
    }
}

/// The machine of each node.
struct Machines {
    names: BTreeMap<NodeName, Name>,
    /// Those that came later, and when.
    joined: Vec<(Name, u64)>,
    count: usize,
}

impl Machines {
    fn of(recording: &Recording, what_if: &WhatIf) -> Self {
        let first: Vec<&NodeName> = recording.nodes.iter().filter(|name| !what_if.without.contains(name)).collect();
        let present = what_if.nodes.unwrap_or(first.len());
        let machine = |number: usize| format!("n{}", number + 1);
        let mut names: BTreeMap<NodeName, Name> =
            first.into_iter().take(present).zip(0..).map(|(name, number)| (name.clone(), machine(number))).collect();
        let mut joined = Vec::new();
        for line in &recording.lines {
            if let Recorded::Reached { at_ms, node } = line
                && !recording.nodes.contains(node)
                && !names.contains_key(node)
            {
                let name = machine(present + joined.len());
                names.insert(node.clone(), name.clone());
                joined.push((name, *at_ms));
            }
        }
        Self { names, count: present + joined.len(), joined }
    }

    /// The machine that gets a request, the `number`th, to this node. Those that run stand in for one that is taken out.
    fn of_request(&self, node: &NodeName, number: usize, is_away: impl Fn(&Name) -> bool) -> Name {
        let present = (self.count - self.joined.len()).max(1);
        let in_turn = (number..number + present).map(|number| format!("n{}", number % present + 1));
        self.names.get(node).cloned().or_else(|| in_turn.min_by_key(is_away)).unwrap_or_default()
    }
}

/// When that is in a run.
fn at(at_ms: u64) -> Duration {
    FORMING + Duration::from_millis(at_ms)
}

fn asked_for(line: &Recorded) -> Option<usize> {
    match line {
        Recorded::Answered { key, .. } => Some(*key),
        _ => None,
    }
}

fn at_ms(line: &Recorded) -> u64 {
    match line {
        Recorded::Began { .. } => 0,
        Recorded::Answered { at_ms, .. }
        | Recorded::Event { at_ms, .. }
        | Recorded::Reached { at_ms, .. }
        | Recorded::Lost { at_ms, .. }
        | Recorded::Ended { at_ms } => *at_ms,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINES: &str = r#"
{"what":"began","nodes":["a","b","c"],"keys":2,"settings":{"replicas":2,"repair_delay":"20s"}}
{"what":"reached","at_ms":5,"node":"a"}
{"what":"answered","at_ms":1000,"node":"a","key":2,"status":200,"took_ms":1500,"bytes":4000}
{"what":"event","at_ms":2400,"node":"b","event":"fetched","key":2}
{"what":"event","at_ms":2600,"node":"c","event":"copied","key":2}
{"what":"answered","at_ms":3000,"node":"c","key":0,"status":200,"took_ms":2}
{"what":"answered","at_ms":3001,"node":"c","key":3,"status":404,"took_ms":50}
{"what":"lost","at_ms":4000,"node":"c"}
{"what":"event","at_ms":9000,"node":"a","event":"member_dead","member":"c"}
{"what":"event","at_ms":12000,"node":"a","event":"refreshed","key":1}
{"what":"event","at_ms":12500,"node":"b","event":"refreshed","key":1}
{"what":"event","at_ms":13000,"node":"a","event":"pin","key":0}
{"what":"event","at_ms":13010,"node":"b","event":"pin","key":0}
{"what":"event","at_ms":13500,"node":"a","event":"pin","key":4}
{"what":"reached","at_ms":34000,"node":"c"}
{"what":"reached","at_ms":40000,"node":"d"}
{"what":"ended","at_ms":60000}
{"what":"cut o"#;

    fn recording() -> Recording {
        Recording::parse("day".into(), LINES.trim_start()).unwrap()
    }

    #[test]
    fn only_a_long_recording_follows_few_keys() {
        let followed = |ended_ms| Recording { ended_ms, ..recording() }.data().1.followed;
        assert_eq!([followed(LONG), followed(LONG + 1)], [None, Some(FOLLOWED)]);
    }

    #[test]
    fn a_recording_is_a_script_with_the_same_requests_and_absences() {
        let script = recording().script(&WhatIf::default()).unwrap();
        let asked: Vec<_> =
            script.requests.iter().map(|asked| (asked.at.as_secs(), &*asked.node, &*asked.key, asked.what)).collect();
        let get = RequestKind::Get;
        let update = (22, "n1", "key/1", RequestKind::Update);
        let reads = [(11, "n1", "key/2", get), (13, "n3", "key/0", get), (13, "n3", "missing/0", get)];
        let pin = (23, "n1", "key/0", RequestKind::Pin);
        assert_eq!(asked, [&reads[..], &[update, pin]].concat(), "a key that does not exist cannot be pinned");
        let faults: Vec<_> =
            script.faults.iter().map(|fault| (fault.at.as_secs(), fault.lasts, fault.kind.name())).collect();
        let crash = (14, Some(Duration::from_secs(30)), "crash");
        assert_eq!(faults, [crash, (50, None, "join"), (22, None, "change")]);
        assert_eq!((script.cluster.nodes, script.cluster.later, script.node.replicas), (4, 1, 2));
        assert_eq!((script.data.keys, script.data.held, script.data.missing), (3, Some(2), 2));
        assert_eq!(script.data.measured[2], Measured { bytes: 4_000, fetch: Duration::from_millis(1_400) });
        assert_eq!(Script::parse(&script.to_toml()).unwrap(), script, "it may be written, changed and read");
    }

    #[test]
    fn concurrent_fetches_keep_their_duration() {
        let mut text = LINES.trim_start().lines().next().unwrap().to_owned() + "\n";
        for key in 2..22 {
            text += &format!(
                "{{\"what\":\"answered\",\"at_ms\":0,\"node\":\"a\",\"key\":{key},\"status\":200,\"took_ms\":1200}}\n\
                 {{\"what\":\"event\",\"at_ms\":1200,\"node\":\"a\",\"event\":\"fetched\",\"key\":{key}}}\n"
            );
        }
        let times = Recording::parse("day".into(), &text).unwrap().fetch_times();
        assert_eq!(times.into_values().collect::<Vec<_>>(), [1_200; 20]);
    }

    #[test]
    fn its_costs_are_those_of_the_cluster() {
        assert_eq!(recording().costs(), Costs { requests: 3, waited: 1, fetched: 2, copied: 2 });
    }

    #[test]
    fn others_get_the_requests_of_a_node_that_is_taken_out() {
        let without = vec![NodeName::new("c").unwrap()];
        let script = recording().script(&WhatIf { without, ..WhatIf::default() }).unwrap();
        assert_eq!(script.cluster.nodes, 3);
        assert!(script.faults.iter().all(|fault| fault.kind.name() != "crash"));
        assert!(script.requests.iter().all(|asked| ["n1", "n2"].contains(&&*asked.node)));
        let more = recording().script(&WhatIf { nodes: Some(7), ..WhatIf::default() }).unwrap();
        assert_eq!((more.cluster.nodes, more.cluster.later), (8, 1));
        let unknown = WhatIf { without: vec![NodeName::new("x").unwrap()], ..WhatIf::default() };
        assert!(recording().script(&unknown).unwrap_err().to_string().contains("only a, b, c"));
    }

    #[test]
    fn a_node_that_is_away_does_not_stand_in() {
        let without = vec![NodeName::new("a").unwrap()];
        let script = recording().script(&WhatIf { without, ..WhatIf::default() }).unwrap();
        let meanwhile = script.requests.iter().filter(|asked| asked.at > script.faults[0].at);
        assert_eq!(meanwhile.map(|asked| &*asked.node).collect::<Vec<_>>(), ["n1", "n1"]);
    }

    #[test]
    fn other_files_are_refused_with_their_line() {
        assert!(Recording::parse(String::new(), "{}\n").unwrap_err().contains("line 1"));
        assert!(Recording::parse(String::new(), "{\"what\":\"ended\",\"at_ms\":1}\n").is_err());
    }
}
