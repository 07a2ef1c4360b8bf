//! What clients wrote and read, for programs that judge consistency and know nothing of this simulator.
//!
//! | register | written by | read by | consistency |
//! | --- | --- | --- | --- |
//! | `data KEY` | changes at the upstream | requests that demand what the upstream has | linearizable |
//! | `pin KEY` | pins, unpins and forgets | every node, once the cluster has healed | linearizable, while clocks are right |

use std::{fmt::Write, time::Duration};

use datad_gossip::key::Key;
use serde_json::{Value, json};

use crate::{
    cluster::Cluster,
    invariants::s50_durable::{End, History},
    model::{CoreSeen, Intended, RequestKind, covers},
};

/// An operation on a register.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    /// The register.
    pub register: String,
    /// Whether it writes the value, or reads it.
    pub writes: bool,
    /// Of data the number of the first version with these bytes, 0 at first. Of a pin 1 or 0.
    pub value: usize,
    /// When it began.
    pub began: Duration,
    /// When it had ended. `None`: it may have taken place at any time since, or not at all.
    pub ended: Option<Duration>,
}

/// The operations as Jepsen writes them, one JSON document a line. Each operation has a process of its own.
#[must_use]
pub fn jepsen(operations: &[Operation]) -> String {
    let mut events: Vec<(Duration, bool, Value)> = Vec::new();
    for (process, operation) in operations.iter().enumerate() {
        let Operation { register, writes, value, began, ended } = operation;
        let event = |at: Duration, kind, value: Option<usize>| {
            let f = if *writes { "write" } else { "read" };
            json!({ "time": at.as_nanos() as u64, "process": process, "type": kind, "f": f, "key": register, "value": value })
        };
        events.push((*began, false, event(*began, "invoke", writes.then_some(*value))));
        if let Some(ended) = ended {
            events.push((*ended, true, event(*ended, "ok", Some(*value))));
        }
    }
    // What ends in the same millisecond in which something else begins may have taken place after that.
    events.sort_by_key(|(at, ends, _)| (*at, *ends));
    events.iter().fold(String::new(), |mut lines, (.., event)| {
        let _ = writeln!(lines, "{event}");
        lines
    })
}

/// The history of a run. `reads`: those of data. `core`: the nodes once the cluster has healed; without them, pins are left
/// out.
pub(super) fn collect(
    cluster: &Cluster,
    keys: &[Key],
    reads: &[Operation],
    core: Option<&CoreSeen>,
    intents: &[Intended],
) -> Vec<Operation> {
    let mut operations = reads.to_vec();
    if let Some(deployment) = &cluster.deployment {
        operations.extend(of_counters(&deployment.surroundings.take_record()));
    }
    for key in keys {
        let written = cluster.data.upstream().map(|upstream| upstream.written(key)).unwrap_or_default();
        let write = |(at, value)| operation(format!("data {key}"), true, value, (at, Some(at)));
        operations.extend(written.into_iter().map(write));
    }
    if let Some(core) = core.filter(|core| core.clocks_are_right) {
        let now = cluster.clock.now();
        for (at, key) in core.keys.iter().enumerate() {
            let pinned = core.seen.iter().map(|node| usize::from(node.located[at].pinned));
            let read = |value| operation(format!("pin {key}"), false, value, (now, Some(now)));
            // A pattern is about many registers at once.
            if !intents.iter().any(|intent| intent.key != *key && covers(&intent.key, key)) {
                operations
                    .extend(intents.iter().filter(|intent| intent.key == *key).map(|intent| written(core, intent)));
                operations.extend(pinned.map(read));
            }
        }
    }
    operations.sort_by_key(|operation| operation.began);
    operations
}

/// Returns the calls to durable counters. An increment is a read of one count and a write of the next. One with an unknown outcome
/// is left out unless the counter has it in the end.
fn of_counters(history: &History) -> Vec<Operation> {
    let mut operations = Vec::new();
    for (id, call) in &history.calls {
        let place = history.applied.get(&call.counter).and_then(|applied| applied.iter().position(|other| other == id));
        let (count, ended) = match (call.end, place) {
            (End::Counted { count, at }, _) => (count, Some(Duration::from_nanos(at))),
            (End::Unknown, Some(place)) => (place + 1, None),
            _ => continue,
        };
        let register = format!("counter {}", call.counter);
        let time = (Duration::from_nanos(*id), ended);
        if call.increments && ended.is_some() {
            operations.push(operation(register.clone(), false, count - 1, time));
        }
        operations.push(operation(register, call.increments, count, time));
    }
    operations
}

/// An intent took place if one of the disks that it was on has not been lost since.
fn written(core: &CoreSeen, intent: &Intended) -> Operation {
    let is_kept = |name| core.kept_disk_since(name, intent.began);
    let kept = intent.ended.as_ref().filter(|(_, confirmed)| confirmed.iter().any(is_kept));
    let value = usize::from(intent.kind == RequestKind::Pin);
    operation(format!("pin {}", intent.key), true, value, (intent.began, kept.map(|(at, _)| *at)))
}

fn operation(register: String, writes: bool, value: usize, (began, ended): (Duration, Option<Duration>)) -> Operation {
    Operation { register, writes, value, began, ended }
}
