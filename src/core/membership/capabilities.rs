//! What a member can do (pure). A feature that involves other members stays off until they announce it.

/// A feature that earlier releases lack, by its name in gossip. To add one, also list it in [`Capability::OWN`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct Capability<'a>(pub(crate) &'a str);

impl Capability<'static> {
    /// Understands files in blocks.
    pub(crate) const BLOCKS: Self = Self("blocks");
    /// Reads small keys that are stored as one file each.
    pub(crate) const RECORDS: Self = Self("records");
    pub(crate) const LOOP_CHECKS: Self = Self("loop-checks");
    /// Offers its keys to crowded members when it drains.
    pub(crate) const OFFERS: Self = Self("offers");
    /// Understands removed indexes, and other versions that differ only in their headers.
    pub(crate) const REVISIONS: Self = Self("revisions");
    /// Announces its actor types and caches as further capabilities, such as `cache/users/1`.
    pub(crate) const SERVICES: Self = Self("services");
    /// Understands shared content, derived objects and the pointers of branches.
    pub(crate) const CONTENT: Self = Self("content");
    /// Validates single git references, and understands partial mirrors.
    pub(crate) const SCOPES: Self = Self("scopes");
    /// Stores and enforces deny rules.
    pub(crate) const DENY: Self = Self("deny");
    /// Applies deny rules to the package names of apt and conda.
    pub(crate) const DENY_NAMES: Self = Self("deny-names");
    /// Reads messages in CBOR.
    pub(crate) const CBOR: Self = Self("cbor");
    /// Understands a cache's calls for many keys, its refreshes and its retries.
    pub(crate) const BATCHES: Self = Self("batches");
    /// Places no actor on a member with [`Capability::NO_ACTORS`], and takes calls to actors on a shared stream.
    pub(crate) const HOSTING: Self = Self("hosting");
    /// Serves a git listing before its mirror has the objects, and fetches those for the request that wants them.
    pub(crate) const EARLY_LISTINGS: Self = Self("early");
    /// Relays any request for a repository on behalf of a member that has found no disk space for it.
    pub(crate) const RELAYS: Self = Self("relays");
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
    /// Takes over the silent hosts that a stopping member has witnessed. Only a node with services announces it.
    pub(crate) const SILENCES: Self = Self("silences");
    /// Replays the keys that a member of a cache has missed, and copies values in batches. Only a node with services announces it.
    pub(crate) const KEY_LOGS: Self = Self("key-logs");
    /// Lets a caller withdraw a call that waits for an actor. Only a node with services announces it.
    pub(crate) const WITHDRAWALS: Self = Self("withdrawals");
    /// Places durable actors by the [reports](super::StoreReport) about their stores. Only a node with services announces it.
    pub(crate) const STORES: Self = Self("stores");
    /// Delivers the messages and timers of durable actors, and knows idempotency keys. Only a node with services announces it.
    pub(crate) const MESSAGES: Self = Self("messages");
    /// Parks the polls of those who watch a durable actor. Only a node with services announces it.
    pub(crate) const WATCHES: Self = Self("watches");
    /// Refuses a handler's plain call that would change a durable actor, and compares ids with the stored ones. Only a node with
    /// services announces it.
    pub(crate) const GUARDS: Self = Self("guards");
    /// Understands the two that follow, and leaves an [absent](super::Absences) member out of its groups.
    pub(crate) const ABSENCES: Self = Self("absences");
    /// See [`Member::is_aside`](super::Member::is_aside). This changes while the node runs.
    pub(crate) const ASIDE: Self = Self("aside");
    /// Announces [`Capability::NO_ACTORS`] only because it is aside.
    pub(crate) const WOULD_HOST: Self = Self("would-host");

    /// Those of release 0.3.0, which announces them as one bit.
    pub(super) const V0_3: &[Self] = &[Self::BLOCKS, Self::RECORDS, Self::LOOP_CHECKS];
    /// Those of this build.
    pub(super) const OWN: &[Self] = &[
        Self::SERVICES,
        Self::BLOCKS,
        Self::RECORDS,
        Self::LOOP_CHECKS,
        Self::OFFERS,
        Self::REVISIONS,
        Self::CONTENT,
        Self::SCOPES,
        Self::DENY,
        Self::CBOR,
        Self::BATCHES,
        Self::HOSTING,
        Self::DENY_NAMES,
        Self::EARLY_LISTINGS,
        Self::RELAYS,
        Self::REMOVALS,
    ];
    /// Those of release 0.4.0.
    pub(super) const V0_4: &[Self] = &[
        Self::SERVICES,
        Self::BLOCKS,
        Self::RECORDS,
        Self::LOOP_CHECKS,
        Self::OFFERS,
        Self::REVISIONS,
        Self::CONTENT,
        Self::SCOPES,
        Self::DENY,
    ];
}

/// A set of capabilities, separated by commas. Unknown ones are kept.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Capabilities(pub(super) String);

impl Capabilities {
    pub(super) fn of(all: &[Capability<'_>]) -> Self {
        Self(all.iter().map(|capability| capability.0).collect::<Vec<_>>().join(","))
    }

    pub(crate) fn has(&self, capability: Capability<'_>) -> bool {
        self.0.split(',').any(|name| name == capability.0)
    }

    /// Returns the number in the capability that starts with `prefix`.
    pub(super) fn number(&self, prefix: &str) -> Option<u64> {
        self.0.split(',').find_map(|name| name.strip_prefix(prefix)?.parse().ok())
    }
}
