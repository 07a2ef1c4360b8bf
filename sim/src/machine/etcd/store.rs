//! The data of a simulated etcd: entries with their history, and leases.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use datad_gossip::etcd::connection::Entry;

/// Why a request is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Refusal {
    /// The member knows no leader.
    NoLeader,
    /// The member was started again since this connection was opened.
    Reset,
    /// The requested history is gone.
    Compacted,
    /// The lease has lapsed, or was never granted.
    NoLease,
    /// The quota is used up.
    Full,
}

/// The value of an entry from a revision on; `None` after it was removed.
struct Version {
    revision: i64,
    value: Option<Vec<u8>>,
}

struct Lease {
    ttl: Duration,
    until: Duration,
}

/// One change: a name, its new value, and the lease that it ends with.
pub(super) struct Change {
    pub(super) name: Vec<u8>,
    pub(super) value: Option<Vec<u8>>,
    pub(super) lease: Option<i64>,
}

/// Everything that an etcd cluster keeps.
pub(super) struct Store {
    /// The identity of the cluster.
    pub(super) cluster: u64,
    pub(super) revision: i64,
    /// Whether the quota is used up.
    pub(super) is_full: bool,
    /// The oldest revision that can be read.
    compacted: i64,
    versions: BTreeMap<Vec<u8>, Vec<Version>>,
    /// The changes since `compacted`.
    history: VecDeque<(i64, Entry)>,
    leases: BTreeMap<i64, Lease>,
    /// The leases of entries that have one.
    leased: BTreeMap<Vec<u8>, i64>,
    next_lease: i64,
}

impl Store {
    /// An empty one.
    pub(super) fn new(cluster: u64) -> Self {
        Self {
            cluster,
            revision: 1,
            is_full: false,
            compacted: 1,
            versions: BTreeMap::new(),
            history: VecDeque::new(),
            leases: BTreeMap::new(),
            leased: BTreeMap::new(),
            next_lease: 1,
        }
    }

    /// At most `most` entries below `prefix`, from `from` on, as of `revision`, and whether there are
    /// more.
    pub(super) fn list(
        &self,
        prefix: &[u8],
        from: &[u8],
        revision: i64,
        most: usize,
    ) -> Result<(Vec<Entry>, bool), Refusal> {
        if revision < self.compacted {
            return Err(Refusal::Compacted);
        }
        let below = self.versions.range(from.to_vec()..).take_while(|(name, _)| name.starts_with(prefix));
        let mut present = below.filter_map(|(name, versions)| {
            let version = versions.iter().rfind(|version| version.revision <= revision)?;
            version.value.is_some().then(|| Entry { name: name.clone(), value: version.value.clone() })
        });
        let entries = present.by_ref().take(most).collect();
        Ok((entries, present.next().is_some()))
    }

    /// The present value of an entry.
    pub(super) fn read(&self, name: &[u8]) -> Option<Vec<u8>> {
        self.versions.get(name)?.last()?.value.clone()
    }

    /// Carries out all changes or none, and returns whether there was any: to remove what is not
    /// there is none.
    pub(super) fn change(&mut self, changes: Vec<Change>) -> Result<bool, Refusal> {
        let puts = || changes.iter().filter(|change| change.value.is_some());
        if self.is_full && puts().next().is_some() {
            return Err(Refusal::Full);
        }
        if puts().filter_map(|change| change.lease).any(|lease| !self.leases.contains_key(&lease)) {
            return Err(Refusal::NoLease);
        }
        let next = self.revision + 1;
        for Change { name, value, lease } in changes {
            if value.is_none() && self.read(&name).is_none() {
                continue;
            }
            self.revision = next;
            match lease {
                Some(lease) => {
                    self.leased.insert(name.clone(), lease);
                }
                None => {
                    self.leased.remove(&name);
                }
            }
            self.versions.entry(name.clone()).or_default().push(Version { revision: next, value: value.clone() });
            self.history.push_back((next, Entry { name, value }));
        }
        Ok(self.revision == next)
    }

    /// The changes below `prefix` from `revision` on.
    pub(super) fn since(&self, prefix: &[u8], revision: i64) -> Result<Vec<(i64, Entry)>, Refusal> {
        if revision < self.compacted {
            return Err(Refusal::Compacted);
        }
        let is_wanted = |(at, entry): &&(i64, Entry)| *at >= revision && entry.name.starts_with(prefix);
        Ok(self.history.iter().filter(is_wanted).cloned().collect())
    }

    /// Forgets the history before the present revision.
    pub(super) fn compact(&mut self) {
        self.compacted = self.revision;
        self.history.retain(|(revision, _)| *revision >= self.compacted);
        self.versions.retain(|_, versions| {
            versions.drain(..versions.len() - 1);
            versions.iter().any(|last| last.value.is_some() || last.revision >= self.compacted)
        });
    }

    /// A new lease.
    pub(super) fn grant(&mut self, ttl: Duration, now: Duration) -> Result<i64, Refusal> {
        if self.is_full {
            return Err(Refusal::Full);
        }
        self.next_lease += 1;
        self.leases.insert(self.next_lease, Lease { ttl, until: now + ttl });
        Ok(self.next_lease)
    }

    /// Renews a lease.
    pub(super) fn renew(&mut self, lease: i64, now: Duration) -> Result<(), Refusal> {
        let lease = self.leases.get_mut(&lease).ok_or(Refusal::NoLease)?;
        lease.until = now + lease.ttl;
        Ok(())
    }

    /// Renews all leases, as a new leader does.
    pub(super) fn renew_all(&mut self, now: Duration) {
        for lease in self.leases.values_mut() {
            lease.until = now + lease.ttl;
        }
    }

    /// Ends a lease, and removes its entries.
    pub(super) fn revoke(&mut self, lease: i64) -> Result<(), Refusal> {
        self.leases.remove(&lease).ok_or(Refusal::NoLease)?;
        let names = self.leased.iter().filter(|(_, of)| **of == lease).map(|(name, _)| name.clone());
        let removal = |name| Change { name, value: None, lease: None };
        self.change(names.map(removal).collect::<Vec<_>>()).map(drop)
    }

    /// Ends the leases that were not renewed in time.
    pub(super) fn expire(&mut self, now: Duration) {
        let over = self.leases.iter().filter(|(_, lease)| lease.until <= now).map(|(id, _)| *id);
        for lease in over.collect::<Vec<_>>() {
            let _ = self.revoke(lease);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(name: &str, value: Option<&str>, lease: Option<i64>) -> Change {
        Change { name: name.into(), value: value.map(Into::into), lease }
    }

    fn shown(store: &Store, revision: i64) -> Result<Vec<String>, Refusal> {
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
        let (entries, _) = store.list(b"a/", b"a/", revision, 9)?;
        Ok(entries.into_iter().map(|entry| text(entry.name) + "=" + &text(entry.value.unwrap())).collect())
    }

    #[test]
    fn a_listing_is_as_of_its_revision_until_that_is_compacted() {
        let mut store = Store::new(1);
        assert!(store.change(vec![change("a/1", Some("x"), None), change("b", Some("y"), None)]).unwrap());
        let first = store.revision;
        assert!(store.change(vec![change("a/1", None, None), change("a/2", Some("z"), None)]).unwrap());
        assert!(!store.change(vec![change("a/1", None, None)]).unwrap(), "it is gone already");
        assert_eq!(shown(&store, first).unwrap(), ["a/1=x"]);
        assert_eq!(shown(&store, store.revision).unwrap(), ["a/2=z"]);
        assert_eq!(store.since(b"a/", first).unwrap().len(), 3);
        store.compact();
        assert_eq!(shown(&store, first), Err(Refusal::Compacted));
        assert_eq!(store.since(b"a/", first).unwrap_err(), Refusal::Compacted);
        assert_eq!(store.since(b"a/", store.revision).unwrap().len(), 2);
    }

    #[test]
    fn entries_go_with_their_lease() {
        let mut store = Store::new(1);
        let second = Duration::from_secs(1);
        let lease = store.grant(3 * second, second).unwrap();
        store.change(vec![change("a/1", Some("x"), Some(lease)), change("a/2", Some("y"), Some(lease))]).unwrap();
        store.change(vec![change("a/2", Some("y"), None)]).unwrap();
        store.renew(lease, 2 * second).unwrap();
        store.expire(4 * second);
        assert_eq!(shown(&store, store.revision).unwrap().len(), 2);
        store.expire(5 * second);
        assert_eq!(shown(&store, store.revision).unwrap(), ["a/2=y"]);
        assert_eq!(store.renew(lease, 5 * second), Err(Refusal::NoLease));
        assert_eq!(store.change(vec![change("a/3", Some(""), Some(lease))]), Err(Refusal::NoLease));
    }
}
