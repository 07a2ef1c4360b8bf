//! Probes count events that have to happen sometimes, which shows whether runs test anything: a
//! property holds easily where nothing happens.

use std::collections::BTreeMap;

use crate::machine::decisions;

/// All probes with their meaning. A sweep of a thousand seeds in which one never fires has failed.
pub const ALL: [(&str, &str); 43] = [
    ("answered", "a request was answered with data"),
    ("refused", "a request was answered with an error"),
    ("push accepted", "a node accepted a notification that a key changed at the origin"),
    ("replied", "a message handler or a key's actor replied to a call"),
    ("readiness told", "a node answered a readiness check"),
    ("intent recorded", "a pin, unpin or forget was acknowledged"),
    ("intent refused", "a pin, unpin or forget was refused"),
    ("broken off", "a response was interrupted by an error"),
    ("ended all the same", "a request from a misbehaving client terminated"),
    ("not found", "a request for a key that the origin lacks returned not found"),
    ("failover", "a request succeeded although a known holder was down, paused or unreachable"),
    ("cut off and serving", "a request succeeded at a node that was cut off from others"),
    ("fetch leader died", "a node lost power while fetching from the origin"),
    ("copier died", "a node lost power while copying from a peer"),
    ("two fetchers", "both sides of a partition fetched the same key"),
    ("false suspicion", "a healthy but unreachable node was suspected to be dead"),
    ("repair", "a replica was restored after the loss of a node"),
    ("repairs held back", "a node suspended repairs because many nodes were lost at once"),
    ("rebalance", "a key was copied to a new owner after a ring change"),
    ("trim", "a surplus replica was dropped"),
    ("drained", "a node handed over keys that only it held, and left"),
    ("drain refused", "a node refused to leave because it was the last live holder of a key"),
    ("copy failed", "a copy from another node failed"),
    ("full", "a node noticed that its disk is full"),
    ("hot key", "a key got extra replicas because of its request rate"),
    ("given up for room", "a node evicted a replica because its disk was full"),
    ("disk filled mid-write", "an update failed because the disk was full"),
    ("disk failed mid-write", "an update failed because of a disk error"),
    ("upstream failed", "a fetch failed because of an origin error"),
    ("deleted for long", "a key was missing from the origin long enough for nodes to delete it"),
    ("told to wait", "the origin rate-limited a fetch and gave a retry delay"),
    ("resumed", "a restarted node served its keys without copying them again"),
    ("came back empty", "a node restarted without the data that it had claimed"),
    ("loss noticed", "a node found out that it had lost a key, and withdrew its claim"),
    ("clock went back", "a node restarted with its wall clock earlier than at its previous start"),
    ("actor moved", "a key's actor started with state handed off by its predecessor"),
    ("actor recovered", "a node served again after one of its actors had panicked"),
    ("stranger knocked", "a machine from outside the cluster sent datagrams to a node"),
    ("crash between two steps", "a node lost power between two steps of one operation"),
    ("all restarted", "the whole cluster lost power at once and recovered"),
    ("sick leader", "a cold key was served although its first node on the ring was degraded"),
    ("validated", "a request with a maximum age got validated data after a change at the origin"),
    ("served stale", "a request with a maximum age got data that was marked as stale"),
];

/// How often each probe fired.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Probes {
    counts: BTreeMap<&'static str, u64>,
    /// The [warnings](crate::Outcome::warnings) of the run. A further field of `Outcome` would break its struct literals and patterns.
    pub(crate) warnings: BTreeMap<String, String>,
}

impl Probes {
    /// Counts a probe.
    ///
    /// # Panics
    /// There is no such probe.
    pub fn hit(&mut self, probe: &str) {
        let (name, _) = ALL.iter().find(|(name, _)| *name == probe).expect("a probe that is in the list");
        *self.counts.entry(name).or_default() += 1;
        decisions::note_probe(name);
    }

    /// How often a probe fired.
    #[must_use]
    pub fn count(&self, probe: &str) -> u64 {
        self.counts.get(probe).copied().unwrap_or(0)
    }

    /// The probes that fired, and how often.
    pub fn fired(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.counts.iter().map(|(name, count)| (*name, *count))
    }
}
