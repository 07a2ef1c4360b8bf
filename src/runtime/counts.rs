//! The counters behind a node's metrics.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

use crate::{
    config::{OriginLimit, of_prefix},
    core::router::Nature,
    key::Key,
    provider::UpdateReason,
};

/// The name of all origins without limits of their own.
const OTHER_ORIGINS: &str = "other";

/// The counts of one node since its start.
#[derive(Debug)]
pub(crate) struct Counts {
    /// How often requests asked a node, by [`Nature`].
    attempts: [AtomicU64; 4],
    fetches: Mutex<BTreeMap<Source, Fetches>>,
}

/// From where keys are fetched.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Source {
    /// From the origins of keys with this prefix.
    Origin(String),
    /// From other nodes, for this reason.
    Peers(UpdateReason),
}

impl Source {
    /// Labels the origin of `key` by its prefix in `limits`, which bounds the metric's cardinality.
    pub(crate) fn origin(limits: &BTreeMap<String, OriginLimit>, key: &Key) -> Self {
        let prefix = of_prefix(limits, key).map(|(prefix, _)| prefix).filter(|prefix| !prefix.is_empty());
        Self::Origin(prefix.unwrap_or(OTHER_ORIGINS).to_owned())
    }
}

/// The fetches from one source.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Fetches {
    /// All that have ended.
    pub(crate) ended: u64,
    /// Those that failed.
    pub(crate) failed: u64,
    /// What all of them received.
    pub(crate) bytes: u64,
}

impl Default for Counts {
    /// Starts known series at zero, because a rate needs two samples.
    fn default() -> Self {
        use UpdateReason::{Rebalance, Refresh, Repair, Request};
        let copies = [Request, Repair, Refresh, Rebalance].map(Source::Peers);
        let sources = copies.into_iter().chain([Source::Origin(OTHER_ORIGINS.to_owned())]);
        let fetches = sources.map(|source| (source, Fetches::default())).collect();
        Self { attempts: Default::default(), fetches: Mutex::new(fetches) }
    }
}

impl Counts {
    /// Counts an attempt.
    pub(crate) fn began(&self, attempt: Nature) {
        self.attempts[attempt as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// How often requests asked a node for this reason.
    pub(crate) fn attempts(&self, nature: Nature) -> u64 {
        self.attempts[nature as usize].load(Ordering::Relaxed)
    }

    /// Counts a finished fetch.
    pub(crate) fn fetched(&self, source: Source, bytes: u64, failed: bool) {
        let mut fetches = self.fetches.lock().expect("no panic under this lock");
        let fetches = fetches.entry(source).or_default();
        fetches.ended += 1;
        fetches.failed += u64::from(failed);
        fetches.bytes += bytes;
    }

    /// The fetches from each source.
    pub(crate) fn fetches(&self) -> BTreeMap<Source, Fetches> {
        self.fetches.lock().expect("no panic under this lock").clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_origins_with_limits_have_names_of_their_own() {
        let limits = ["", "git.example/", "git.example/big/"].map(|prefix| (prefix.to_owned(), OriginLimit::default()));
        let name = |key: &str| Source::origin(&limits.clone().into(), &Key::new(key).unwrap());
        assert_eq!(name("git.example/a"), Source::Origin("git.example/".to_owned()));
        assert_eq!(name("git.example/big/a"), Source::Origin("git.example/big/".to_owned()));
        assert_eq!(name("elsewhere/a"), Source::Origin("other".to_owned()));
    }
}
