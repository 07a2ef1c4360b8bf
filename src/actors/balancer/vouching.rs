//! Before a node drops a copy, the other owners promise to keep theirs for a while.
//!
//! ```text
//!  ask_owners --Vouch--> each other owner: vouch --yes from enough--> Vouched --> drop_replica
//! ```
//!
//! That closes the race of two nodes that disagree about the ring, and would both drop the key.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::future::join_all;
use ractor::ActorRef;

use super::{Parts, message::Message};
use crate::{
    core::{
        balancer::{EvictionReason, PromisedTo, Promises},
        events::Why,
        registry::HolderState,
    },
    key::{Key, NodeName},
    operations::vouch::ask_to_vouch,
};

/// A copy that this node wants to drop.
pub(super) struct VouchRequest {
    key: Key,
    /// The other owners, and how many of them have to vouch.
    owners: Vec<NodeName>,
    enough: usize,
}

/// Asks the owners of surplus copies whether they have them and will keep them. [`Message::Vouched`] follows.
pub(super) fn ask_owners(parts: &Parts, actor: &ActorRef<Message>, keys: Vec<Key>) {
    if keys.is_empty() {
        return;
    }
    let questions = requests(parts, keys.into_iter().map(|key| (key, EvictionReason::Surplus)));
    let context = &parts.context;
    let parts = parts.clone();
    let actor = actor.clone();
    context.spawn(async move {
        // Work in batches, because promises expire.
        for part in questions.chunks(parts.context.limits.vouch_keys) {
            let until = relied_on_until(&parts);
            let _ = actor.send_message(Message::Vouched { keys: vouched(&parts, part).await, until });
        }
    });
}

/// Determines which owners have to vouch for each key: all for a surplus copy, and one for a replica.
pub(super) fn requests(parts: &Parts, keys: impl Iterator<Item = (Key, EvictionReason)>) -> Vec<VouchRequest> {
    let view = parts.lookup.view.snapshot();
    let question = |(key, eviction_reason): (Key, EvictionReason)| {
        let mut owners = parts.lookup.effective_owners(&view, &key).to_vec();
        owners.retain(|owner| *owner != parts.context.name);
        let enough = match eviction_reason {
            // No owner vouches for the key.
            EvictionReason::LastCopy => return None,
            EvictionReason::Surplus => owners.len().max(1),
            EvictionReason::Replica => {
                let ready = parts.lookup.ready_holders(&key);
                owners.retain(|owner| ready.contains(owner));
                1
            }
        };
        Some(VouchRequest { key, owners, enough })
    };
    keys.filter_map(question).collect()
}

/// Returns how long a promise that is requested now can be relied on, as a deadline.
pub(super) fn relied_on_until(parts: &Parts) -> Duration {
    parts.context.uptime() + parts.context.limits.vouch_hold / 2
}

/// Returns the keys for which enough owners vouch.
pub(super) async fn vouched(parts: &Parts, questions: &[VouchRequest]) -> BTreeSet<Key> {
    let mut by_owner: BTreeMap<&NodeName, Vec<Key>> = BTreeMap::new();
    for VouchRequest { key, owners, .. } in questions {
        for owner in owners.iter() {
            by_owner.entry(owner).or_default().push(key.clone());
        }
    }
    let mut vouchers: BTreeMap<Key, usize> = BTreeMap::new();
    let asked = by_owner.iter().map(|(owner, keys)| ask_to_vouch(&parts.peers, &parts.lookup, owner, keys.clone()));
    let replies = join_all(asked).await;
    for (keys, answers) in by_owner.into_values().zip(replies) {
        for (key, _) in keys.into_iter().zip(answers).filter(|(_, yes)| *yes) {
            *vouchers.entry(key).or_default() += 1;
        }
    }
    let is_vouched = |VouchRequest { key, enough, .. }: &&VouchRequest| vouchers.get(key).unwrap_or(&0) >= enough;
    questions.iter().filter(is_vouched).map(|question| question.key.clone()).collect()
}

/// Returns whether this node is a ready owner of each key by its own view. If so, `promises` notes until when it has to
/// keep the key for `peer`.
pub(super) fn vouch(parts: &Parts, peer: &NodeName, keys: Vec<Key>, promises: &mut Promises) -> Vec<bool> {
    let view = parts.lookup.view.snapshot();
    let stays = !parts.lifecycle.is_on_its_way_out();
    let until = parts.context.uptime() + parts.context.limits.vouch_hold;
    keys.into_iter()
        .take(parts.context.limits.vouch_keys)
        .map(|key| {
            let owners = parts.lookup.effective_owners(&view, &key);
            let owner = owners.contains(&parts.context.name);
            let ready = parts.lookup.own_claim(&key) == Some(HolderState::Ready);
            let vouched = owner && ready && stays && parts.disk.leftovers().get(&key).is_none();
            if vouched {
                let to = if owners.contains(peer) { PromisedTo::Owner } else { PromisedTo::SurplusHolder };
                promises.give(&key, to, until);
            }
            vouched
        })
        .collect()
}

/// Withdraws the claim, then removes the data. With etcd, the withdrawal takes time and may fail.
pub(super) fn drop_replica(parts: &Parts, key: Key) {
    let context = &parts.context;
    let parts = parts.clone();
    context.spawn(async move {
        if withdraw(&parts, &key, EvictionReason::Surplus).await {
            parts.updater.remove(key);
        }
    });
}

/// Withdraws the claim, and marks the data for removal. Returns whether it may be removed now.
pub(super) async fn withdraw(parts: &Parts, key: &Key, eviction_reason: EvictionReason) -> bool {
    let again = parts.context.uptime() + parts.context.config.trim_delay;
    let why = match eviction_reason {
        EvictionReason::Surplus => Why::Surplus,
        EvictionReason::Replica => Why::NoRoom,
        EvictionReason::LastCopy => Why::LastCopy,
    };
    let released = parts.registry.release(key.clone(), why).await;
    // Do this after a failure too, because the registry may have restarted. A remaining claim protects the copy.
    parts.disk.leftovers().set(key, again);
    released.is_ok()
}
