//! Probes count events that have to happen sometimes, which shows whether runs test anything: a
//! property holds easily where nothing happens.

use std::collections::BTreeMap;

use crate::machine::decisions;

/// All probes with their meaning. A sweep of a thousand seeds in which one never fires has failed.
pub const ALL: [(&str, &str); 43] = [
    ("answered", "a request was answered with data"),
    ("refused", "a request was answered with an error"),
    ("push accepted", "a node accepted that the upstream has new data of a key"),
    ("replied", "the program of a node replied to a message, or to who asked the actor of a key"),
    ("readiness told", "a node said whether it is ready"),
    ("intent recorded", "a pin, unpin or forget was acknowledged"),
    ("intent refused", "a pin, unpin or forget was refused"),
    ("broken off", "a response broke off with an error"),
    ("ended all the same", "a request whose client did not keep to the protocol ended"),
    ("not found", "a key that the upstream lacks was requested, and the answer said so"),
    ("failover", "a request succeeded although a holder that the asked node knew was down, frozen or cut off"),
    ("cut off and serving", "a request succeeded at a node that was cut off from others"),
    ("fetch leader died", "a node lost its power while it fetched from the upstream"),
    ("copier died", "a node lost its power while it copied from another"),
    ("two fetchers", "two parts of a partition fetched the same key"),
    ("false suspicion", "a healthy node was suspected as dead, and came back"),
    ("repair", "a missing replica was made because a node was gone"),
    ("repairs held back", "a node suspended repairs because many nodes were lost at once"),
    ("rebalance", "a key went to a node because the ring gave it to it"),
    ("trim", "a surplus replica was dropped"),
    ("drained", "a node handed over keys that only it held, and left"),
    ("drain refused", "a node would have been the last live holder of a key, and stayed"),
    ("copy failed", "a copy from another node failed"),
    ("full", "a node noticed that its disk is full"),
    ("hot key", "a key was requested so often that more nodes than usual had to keep it"),
    ("given up for room", "a node whose disk was full dropped a copy that it would have kept otherwise"),
    ("disk filled mid-write", "an update failed because the disk was full"),
    ("disk failed mid-write", "an update failed because the disk did"),
    ("upstream failed", "a fetch failed because the upstream did"),
    ("deleted for long", "the upstream lacked a key for so long that nodes may drop it"),
    ("told to wait", "the upstream refused a fetch and said when it wants to be asked again"),
    ("resumed", "a node that came back served its keys without copying them"),
    ("came back empty", "a node came back without the data that it had claimed"),
    ("loss noticed", "a node found out that it had lost a key, and withdrew its claim"),
    ("clock went back", "a node started at a wall clock before that of its last start"),
    ("actor moved", "the actor of a key began with what another one had handed over"),
    ("actor recovered", "a node served again after one of its actors had panicked"),
    ("stranger knocked", "a machine from outside the cluster sent datagrams to a node"),
    ("crash between two steps", "a node lost its power after one of two steps that belong together"),
    ("all restarted", "the whole cluster lost its power at once, and served again"),
    ("sick leader", "a cold key was served although its first node on the ring was sick"),
    ("validated", "a request with a maximum age got validated data after a change of the upstream"),
    ("served stale", "a request with a maximum age got data that was marked as stale"),
];

/// How often each probe fired.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Probes(BTreeMap<&'static str, u64>);

impl Probes {
    /// Counts a probe.
    ///
    /// # Panics
    /// There is no such probe.
    pub fn hit(&mut self, probe: &str) {
        let (name, _) = ALL.iter().find(|(name, _)| *name == probe).expect("a probe that is in the list");
        *self.0.entry(name).or_default() += 1;
        decisions::note_probe(name);
    }

    /// How often a probe fired.
    #[must_use]
    pub fn count(&self, probe: &str) -> u64 {
        self.0.get(probe).copied().unwrap_or(0)
    }

    /// The probes that fired, and how often.
    pub fn fired(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.0.iter().map(|(name, count)| (*name, *count))
    }
}
