//! What a member can do (pure). A feature that involves other members stays off until they announce it.

use std::{
    collections::BTreeSet,
    ops::Bound,
    sync::{Arc, OnceLock},
};

/// A feature that the last release lacks, or a state of a member, by its name in gossip.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Capability<'a>(pub(crate) &'a str);

/// No node of this release reads these. Release 0.7.0 would take a member without them for a much earlier one.
pub(super) const EXPECTED_BY_0_7: &str = "services,blocks,records,loop-checks,offers,revisions,content,scopes,deny,cbor,batches,hosting,deny-names,early,relays,absences";
/// Likewise, for a member with actors or caches.
pub(super) const EXPECTED_BY_0_7_OF_SERVICES: &str = "silences,key-logs,withdrawals,stores,messages,watches";

impl Capability<'static> {
    /// Stores the removals of origins in its catalog, and refuses the removed keys.
    pub(crate) const REMOVALS: Self = Self("removals");
    /// Its application has taken it out of hosting, or it is aside. This changes while the node runs.
    pub(crate) const NO_ACTORS: Self = Self("no-actors");
    /// Is on the ring only for its actors or caches, and owns no provider's keys. Depends on the node, not the release.
    pub(crate) const NO_DATA: Self = Self("no-data");

    /// Keeps nothing across a restart; see [`Member::is_disposable`](super::Member::is_disposable). Depends on the node.
    pub(crate) const DISPOSABLE: Self = Self("disposable");
    /// Is disposable, and has not joined its cluster yet. This changes while the node runs.
    pub(crate) const NEWCOMER: Self = Self("newcomer");
    /// Refuses a handler's plain call that would change a durable actor, and compares ids with the stored ones. Only a node with
    /// services announces it.
    pub(crate) const GUARDS: Self = Self("guards");
    /// Its caches take pushed replicas and searches for many keys, and report their handoffs. Only a node with services announces it.
    pub(crate) const PUSHES: Self = Self("pushes");
    /// See [`Member::is_aside`](super::Member::is_aside). This changes while the node runs.
    pub(crate) const ASIDE: Self = Self("aside");
    /// Announces [`Capability::NO_ACTORS`] only because it is aside.
    pub(crate) const WOULD_HOST: Self = Self("would-host");
}

/// A set of capabilities, separated by commas. Unknown ones are kept.
#[derive(Debug, Clone, Default)]
pub(crate) struct Capabilities {
    text: Arc<str>,
    /// The capabilities as a sorted set, built at the first lookup. There is one for each actor type and cache, and
    /// each of them looks up others.
    sorted: Arc<OnceLock<BTreeSet<Box<str>>>>,
}

impl Capabilities {
    pub(super) fn new(text: &str) -> Self {
        Self { text: text.into(), sorted: Arc::default() }
    }

    pub(super) fn text(&self) -> &str {
        &self.text
    }

    pub(crate) fn has(&self, capability: Capability<'_>) -> bool {
        self.sorted().contains(capability.0)
    }

    /// Returns the number in the capability that starts with `prefix`.
    pub(super) fn number(&self, prefix: &str) -> Option<u64> {
        self.starting_with(prefix).find_map(|name| name[prefix.len()..].parse().ok())
    }

    pub(super) fn starting_with(&self, prefix: &str) -> impl Iterator<Item = &str> {
        let later = self.sorted().range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        later.map(|name| &**name).take_while(move |name| name.starts_with(prefix))
    }

    fn sorted(&self) -> &BTreeSet<Box<str>> {
        self.sorted.get_or_init(|| self.text.split(',').map(Box::from).collect())
    }
}

impl PartialEq for Capabilities {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Capabilities {}
