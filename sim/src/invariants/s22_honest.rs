//! 22: a node that has met no other since it started does not say that it has joined; and in a
//! cluster in which nothing changes, no node says for long that every key has its replicas while one
//! lacks some. A node that is getting a key does not say that nothing is left to do, and one that
//! goes does not say that it is ready.

use std::{collections::BTreeMap, time::Duration};

use datad_gossip::{
    admin::Status,
    key::{Key, NodeName},
};

use crate::model::Violation;

/// A node notes within this time that it is getting a key, or that it goes.
const MOMENT: Duration = Duration::from_millis(500);
/// Nodes learn within this time that a key lacks replicas.
const SOON: Duration = Duration::from_secs(4);

/// Checks the status that `name` gave at `asked`. `copies_since`: when the oldest of its copies and
/// fetches that still run has begun.
///
/// # Errors
/// It says that nothing is left to do.
pub fn check_idle(
    name: &NodeName,
    asked: Duration,
    status: &Status,
    copies_since: Option<Duration>,
) -> Result<(), Violation> {
    match copies_since.filter(|since| status.converged && *since + MOMENT <= asked) {
        Some(since) => {
            let detail = format!("{name} reports that it has converged, but has been updating a key since {since:?}");
            Err(Violation::safety(22, detail))
        }
        None => Ok(()),
    }
}

/// Checks the status that `name` gave at `asked`. `relieved`: since when it has known that its full disk has space again.
///
/// # Errors
/// It says that it is full.
pub fn check_room(
    name: &NodeName,
    asked: Duration,
    status: &Status,
    relieved: Option<Duration>,
) -> Result<(), Violation> {
    match relieved.filter(|since| status.full && *since + MOMENT <= asked) {
        Some(since) => {
            Err(Violation::safety(22, format!("{name} reports a full disk, but has had free space since {since:?}")))
        }
        None => Ok(()),
    }
}

/// Checks why `name` is not ready. `was_ready`: it was, since it last began to join.
///
/// # Errors
/// It waits for others, as if it had never met them.
pub fn check_readiness(name: &str, was_ready: bool, why: &str) -> Result<(), Violation> {
    if was_ready && why.contains("joining") {
        return Err(Violation::safety(22, format!("{name} went from ready to not ready: {why}")));
    }
    Ok(())
}

/// Checks that `name` has said that it is ready. `leaves_for`: how long it had been draining or stopping.
///
/// # Errors
/// A balancer would go on sending clients to it.
pub fn check_ready(name: &str, leaves_for: Option<Duration>) -> Result<(), Violation> {
    match leaves_for.filter(|leaves_for| *leaves_for >= MOMENT) {
        Some(since) => {
            Err(Violation::safety(22, format!("{name} reports that it is ready, but started leaving {since:?} ago")))
        }
        None => Ok(()),
    }
}

/// The keys that lack replicas, and since when.
#[derive(Debug, Default)]
pub struct Lacking(BTreeMap<Key, Duration>);

impl Lacking {
    /// Notes on how many disks of live nodes `key` is at `now`, and on how many it should be.
    pub fn note(&mut self, now: Duration, key: &Key, copies: usize, wanted: usize) {
        if copies > 0 && copies < wanted {
            self.0.entry(key.clone()).or_insert(now);
        } else {
            self.0.remove(key);
        }
    }

    /// Something changes in the cluster, so nodes may know less.
    pub fn reset(&mut self) {
        self.0.clear();
    }

    /// Checks the status that `name` gave at `asked`. `met`: it has listed another member
    /// since it started, or there is no other.
    ///
    /// # Errors
    /// It is not true.
    pub fn check(&self, name: &NodeName, asked: Duration, status: &Status, met: bool) -> Result<(), Violation> {
        if status.converged && !met {
            let detail =
                format!("{name} reports that it has converged, but has not reached any other node since it started");
            return Err(Violation::safety(22, detail));
        }
        let known = self.0.iter().find(|(_, since)| asked >= **since + SOON);
        match known {
            Some((key, since)) if status.under_replicated == 0 => {
                let detail = format!(
                    "{name} reports no under-replicated keys, but {key} has been under-replicated since {since:?}"
                );
                Err(Violation::safety(22, detail).since(*since))
            }
            _ => Ok(()),
        }
    }
}
