//! Distributes a key to many owners along a binary tree (pure).
//!
//! ```text
//!   owner 0 --> 1, 2      1 --> 3, 4      2 --> 5, 6      3 --> 7, 8   ...
//! ```
//!
//! Otherwise eleven owners would copy a new key from the one that has fetched it, which would send it eleven times.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    core::registry::HolderState,
    key::{Key, NodeName},
    util::expiry_map::ExpiryMap,
};

/// The first owners copy from any holder.
const FIRST: usize = 3;
/// How long an owner waits for another one to begin copying the key that it gets from there.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(2);
/// How long it waits for the end of that copy. A slow one must not delay all that come after it.
const COPY_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the owner that gives a key to `me`; `None` if `me` may copy it from any holder, also because all other
/// owners have it. `owners` has the best first.
pub(crate) fn giver<'o>(
    owners: &'o [NodeName],
    holders: &[(NodeName, HolderState)],
    me: &NodeName,
) -> Option<&'o NodeName> {
    let place = owners.iter().position(|owner| owner == me).filter(|place| *place >= FIRST)?;
    let has = |name: &NodeName| holders.iter().any(|(holder, state)| holder == name && state.has_it());
    let others_lack_it = owners.iter().any(|owner| owner != me && !has(owner));
    others_lack_it.then(|| &owners[(place - 1) / 2])
}

/// The keys that other owners give to this node.
#[derive(Debug, Default)]
pub(crate) struct Relays {
    since: BTreeMap<Key, Duration>,
    /// When to look at a key again.
    looks: ExpiryMap,
}

impl Relays {
    /// Returns whether this node still waits for `key` at `now`. `giver`: the claim of the owner that gives it, or
    /// `None` without one.
    pub(crate) fn waits(&mut self, key: &Key, now: Duration, giver: Option<Option<HolderState>>) -> bool {
        let timeout = match giver {
            None | Some(Some(HolderState::Ready | HolderState::Failed)) => {
                self.remove(key);
                return false;
            }
            Some(Some(HolderState::Fetching)) => COPY_TIMEOUT,
            Some(_) => BEGIN_TIMEOUT,
        };
        let waits = now < *self.since.entry(key.clone()).or_insert(now) + timeout;
        if waits {
            self.looks.set(key, now + BEGIN_TIMEOUT);
        } else {
            self.looks.remove(key);
        }
        waits
    }

    /// Stops waiting for `key`.
    pub(crate) fn remove(&mut self, key: &Key) {
        self.since.remove(key);
        self.looks.remove(key);
    }

    /// Takes out up to `limit` keys to look at again.
    pub(crate) fn take_due(&mut self, now: Duration, limit: usize) -> Vec<Key> {
        self.looks.take_due(now, limit)
    }

    pub(crate) fn is_waiting(&self, key: &Key) -> bool {
        self.looks.get(key).is_some()
    }

    /// Returns whether this node waits for no key.
    pub(crate) fn is_empty(&self) -> bool {
        self.looks.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn no_owner_gives_a_key_to_more_than_two_others_and_all_get_it(count in 1usize..40) {
            let owners: Vec<NodeName> = (0..count).map(|number| NodeName::new(format!("n{number}")).unwrap()).collect();
            let mut holders = vec![(owners[0].clone(), HolderState::Ready)];
            let mut given: BTreeMap<NodeName, usize> = BTreeMap::new();
            let mut rounds = 0;
            while holders.len() < count {
                let ready = holders.clone();
                for me in owners.iter().filter(|owner| !ready.iter().any(|(holder, _)| holder == *owner)) {
                    let from = giver(&owners, &ready, me).unwrap_or(&owners[0]);
                    if ready.iter().any(|(holder, _)| holder == from) {
                        *given.entry(from.clone()).or_default() += 1;
                        holders.push((me.clone(), HolderState::Ready));
                    }
                }
                rounds += 1;
                prop_assert!(rounds <= 6);
            }
            // The last one may copy from any holder.
            prop_assert!(given.iter().all(|(owner, times)| *times <= 2 + usize::from(*owner == owners[0])));
        }
    }

    #[test]
    fn a_single_lost_replica_is_copied_from_any_holder() {
        let owners = ["a", "b", "c", "d", "e"].map(|name| NodeName::new(name).unwrap());
        let ready = |names: &[usize]| -> Vec<_> {
            names.iter().map(|number| (owners[*number].clone(), HolderState::Ready)).collect()
        };
        assert_eq!(giver(&owners, &ready(&[0, 1, 2, 3]), &owners[4]), None);
        assert_eq!(giver(&owners, &ready(&[0, 1, 2]), &owners[4]), Some(&owners[1]));
        assert_eq!(giver(&owners, &ready(&[0]), &owners[2]), None);
    }

    #[test]
    fn an_owner_waits_for_another_one_only_while_that_gets_on_and_not_for_long() {
        let mut relays = Relays::default();
        let key = Key::new("k").unwrap();
        let mut waits = |seconds, giver| relays.waits(&key, Duration::from_secs(seconds), giver);
        let fetches = Some(Some(HolderState::Fetching));
        assert!(waits(0, Some(None)) && !waits(3, Some(None)), "it does not begin");
        assert!(waits(4, fetches) && waits(59, fetches) && !waits(60, fetches) && !waits(90, fetches), "it is slow");
        assert!(!waits(91, None) && waits(92, fetches), "another time");
        assert!(!waits(93, Some(Some(HolderState::Ready))));
        assert!(relays.is_empty() && !relays.is_waiting(&key));
    }
}
