//! Remembers which keys members of release 0.3.0 have taken. They start an actor without waiting for this node to agree.

use std::{sync::Mutex, time::Duration};

use crate::{
    key::{Key, NodeName},
    runtime::Shared,
    util::ttl_map::TtlMap,
};

/// How long a key stays with the legacy member that took it, while this node's view catches up.
const SURRENDER_TTL: Duration = Duration::from_secs(10);
const SURRENDERED_MAX: usize = 100_000;

/// The keys that legacy members have taken recently.
pub(super) struct Surrendered(Mutex<TtlMap<Key, NodeName>>);

impl Default for Surrendered {
    fn default() -> Self {
        Self(Mutex::new(TtlMap::new(SURRENDERED_MAX)))
    }
}

impl Surrendered {
    pub(super) fn insert(&self, shared: &Shared, key: &Key, to: NodeName) {
        self.0.lock().expect("no panic under this lock").insert(
            key.clone(),
            to,
            shared.context.uptime(),
            SURRENDER_TTL,
        );
    }

    pub(super) fn remove(&self, key: &Key) {
        self.0.lock().expect("no panic under this lock").remove(key);
    }

    /// Returns the member that has taken `key`, unless it has left or been upgraded since.
    pub(super) fn to(&self, shared: &Shared, key: &Key) -> Option<NodeName> {
        let node = self.0.lock().expect("no panic under this lock").get(key, shared.context.uptime())?.clone();
        let view = shared.lookup.view.load();
        view.member(&node).is_none_or(|member| member.is_legacy_host() && view.is_staying(&node)).then_some(node)
    }
}
