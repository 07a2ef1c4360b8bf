//! The members and the holders of each key: the one place that answers "which node has it?". All
//! answers come from snapshots and lock-free maps, so that no request waits for a mailbox.

use std::{sync::Arc, time::Duration};

use smallvec::SmallVec;

use super::{context::Context, watches::Watches};
use crate::{
    config::REPLICAS_MAX,
    core::{
        catalog::{PolicyIndex, Removal},
        membership::View,
        placement::{FAILOVERS_MAX, Ring, RingOptions, with_stand_ins},
        registry::{Changes, HolderState, Index, IndexWriter, KeyHasher},
    },
    key::{Key, NodeName},
    provider::{HEADER, QUERY, RemovalPolicy},
    util::published::Published,
};

/// A few node names, inline.
pub(crate) type Names = SmallVec<NodeName, 4>;

/// What this node knows about members, claims and intents.
pub(crate) struct Lookup {
    context: Arc<Context>,
    pub(crate) view: Published<View>,
    pub(crate) index: Index,
    pub(crate) policy: PolicyIndex,
    /// Readers of changes to the index.
    pub(crate) watches: Arc<Watches>,
    /// Readers of changes to the policy.
    pub(crate) intents: Arc<Watches>,
}

impl Lookup {
    /// Returns whether `key` descends from `parent`, or is a variant of it.
    pub(crate) fn belongs_to(&self, key: &Key, parent: &Key) -> bool {
        let Some(rest) = key.as_str().strip_prefix(parent.as_str()) else { return false };
        let is_variant = rest.starts_with(QUERY) || rest.starts_with(HEADER);
        self.policy.ancestors(key).any(|ancestor| is_variant || ancestor == *parent)
    }

    pub(crate) fn new(context: Arc<Context>) -> Self {
        let ring = Arc::new(Ring::build([], RingOptions::default()));
        let intents = Arc::<Watches>::default();
        let view = View::new(context.name.clone(), std::collections::BTreeMap::new(), ring, Duration::ZERO);
        let provider = context.provider.clone();
        let index = IndexWriter::new(KeyHasher::seeded(context.world.seed())).index();
        let origins = provider.as_ref().map(|provider| provider.key_origins()).unwrap_or_default();
        Self {
            view: Published::new(view),
            index: index.clone(),
            policy: PolicyIndex::new(&context.config, KeyHasher::seeded(context.world.seed()))
                .telling(intents.clone())
                .with_links(index)
                .with_origins(origins.prefixes())
                .with_parents(Box::new(move |key: &Key| provider.as_ref()?.parent_of(key))),
            watches: Arc::default(),
            intents,
            context,
        }
    }

    /// The writer's end of the index, for the only actor that has it. The index begins empty.
    pub(crate) fn write_index(&self) -> IndexWriter {
        let writer = IndexWriter::take_over(&self.index).telling(self.watches.clone());
        self.watches.all_changed();
        writer
    }

    /// When the view will have been the same for long enough to act on it; in the past if it has.
    pub(crate) fn settled_at(&self) -> Duration {
        self.view.load().since() + self.context.config.profile.settle()
    }

    /// The live members that claim `key`, with their states.
    pub(crate) fn live_holders(&self, key: &Key) -> Vec<(NodeName, HolderState)> {
        let view = self.view.load();
        self.holders(key).into_iter().filter(|(name, _)| view.is_alive(name)).collect()
    }

    /// The members that claim `key`, the dead included.
    pub(crate) fn holders(&self, key: &Key) -> Vec<(NodeName, HolderState)> {
        self.index.lookup(key, |holders| holders.map(|(name, state)| (name.clone(), state)).collect())
    }

    /// The members that have some version of `key`, the dead included.
    pub(crate) fn all_with_copy(&self, key: &Key) -> Vec<NodeName> {
        self.holders(key).into_iter().filter(|(_, state)| state.is_there()).map(|(name, _)| name).collect()
    }

    /// Live members that hold `key` ready, in no particular order; without allocation for up to
    /// four.
    pub(crate) fn ready_holders(&self, key: &Key) -> Names {
        let view = self.view.load();
        let ready = |(name, state): &(&NodeName, HolderState)| *state == HolderState::Ready && view.is_alive(name);
        self.index.lookup(key, |holders| holders.filter(ready).map(|(name, _)| name.clone()).collect())
    }

    /// Live nodes that hold `key`, full ones last, and after them those with an old version. The order is
    /// the same on all nodes that know the same.
    pub(crate) fn holders_by_preference(&self, key: &Key) -> Vec<NodeName> {
        let holders = self.live_holders(key).into_iter().filter(|(_, state)| state.is_there());
        let mut holders: Vec<(bool, NodeName)> =
            holders.map(|(name, state)| (state == HolderState::Stale, name)).collect();
        let view = self.view.snapshot();
        let preference: std::collections::BTreeMap<NodeName, usize> = view
            .ring()
            .walk(key)
            .take(view.ring().depth())
            .cloned()
            .enumerate()
            .map(|(rank, name)| (name, rank))
            .collect();
        let rank = |name: &NodeName| preference.get(name).copied().unwrap_or(usize::MAX);
        holders.sort_by_key(|(is_stale, name)| (*is_stale, view.is_full(name), rank(name), name.clone()));
        holders.into_iter().map(|(_, name)| name).collect()
    }

    /// Returns whether `key` is unpinned, and either [merely cached](crate::provider::Provider::is_disposable) or deleted and refused.
    pub(crate) fn is_disposable(&self, key: &Key) -> bool {
        let Some(provider) = &self.context.provider else { return false };
        let is_useless = || {
            self.policy.removal(key) == Some(Removal::Deleted)
                && matches!(provider.removal_policy(key), RemovalPolicy::Refuse { .. })
                && !self.context.is_offline
        };
        (provider.is_disposable(key) || is_useless()) && self.policy.pinned(key).is_none()
    }

    /// The claim of this node for `key`.
    pub(crate) fn own_claim(&self, key: &Key) -> Option<HolderState> {
        self.index.state(key, &self.context.name)
    }

    /// How many nodes should keep `key`: the number of its pin or the settings, and some more while
    /// it is hot.
    pub(crate) fn replicas(&self, view: &View, key: &Key) -> usize {
        (self.policy.replicas(key) + view.extra(key)).min(REPLICAS_MAX)
    }

    /// The nodes that should keep `key`, best first, including those that died recently. Members
    /// agree about these nodes if they agree about each other, about the holders of the key and
    /// about how many replicas it should have. Without allocation for up to four.
    pub(crate) fn owners(&self, view: &View, key: &Key) -> Names {
        view.owners(key, self.replicas(view, key), |name| self.has(name, key)).cloned().collect()
    }

    /// The live nodes that should keep `key`, best first.
    pub(crate) fn live_owners(&self, view: &View, key: &Key) -> Names {
        view.live_owners(key, self.replicas(view, key), |name| self.has(name, key)).cloned().collect()
    }

    /// Returns the [owners](Self::owners), with those that cannot store `key` replaced by the next nodes on the ring. This
    /// node never replaces itself, so that it retries and gets the key back.
    pub(crate) fn effective_owners(&self, view: &View, key: &Key) -> Names {
        let owners = self.owners(view, key);
        let cannot_store = |name: &NodeName| match self.index.state(key, name) {
            Some(HolderState::Failed) => view.is_alive(name),
            Some(HolderState::Stale) => view.member(name).is_some_and(|member| member.degraded.is_some()),
            _ => false,
        };
        let is_unfit = |name: &NodeName| *name != self.context.name && cannot_store(name);
        if !owners.iter().any(is_unfit) {
            return owners;
        }
        // Ranking the candidates together with the remaining owners keeps the zones distinct.
        let ranked = view.ring().preference_among(key, |name| {
            if owners.contains(name) { !is_unfit(name) } else { self.can_keep(view, name, key) }
        });
        with_stand_ins(owners.clone(), ranked.filter(|name| !owners.contains(name)).cloned(), is_unfit)
    }

    /// Returns whether `name` is in this node's zone. Without a zone, no node is.
    pub(crate) fn is_near(&self, name: &NodeName) -> bool {
        self.context.config.zone.as_ref().is_some_and(|zone| self.view.load().zone_of(name) == Some(zone))
    }

    /// Returns the node that may keep an extra copy of `key` for this node's zone, if that zone has no owner.
    pub(crate) fn zone_keeper(&self, key: &Key) -> Option<NodeName> {
        let zone = self.context.config.zone.as_ref()?;
        let view = self.view.load();
        let is_in_zone = |name: &NodeName| view.zone_of(name) == Some(zone);
        if !view.ring().zones().contains(zone) || self.owners(&view, key).iter().any(is_in_zone) {
            return None;
        }
        view.ring().walk(key).find(|name| is_in_zone(name) && self.can_keep(&view, name, key)).cloned()
    }

    fn can_keep(&self, view: &View, name: &NodeName, key: &Key) -> bool {
        view.is_staying(name) && (view.has_space(name) || self.has(name, key))
    }

    /// Returns the nodes that may fetch `key` from its origin: the first eligible one, and those that it fails over to.
    pub(crate) fn fetchers(&self, key: &Key) -> Names {
        self.view.load().live_owners(key, 1 + FAILOVERS_MAX, |name| self.has(name, key)).cloned().collect()
    }

    /// Whether `name` claims to have `key`, or to be about to.
    pub(crate) fn has(&self, name: &NodeName, key: &Key) -> bool {
        self.index.state(key, name).is_some_and(|state| state.has_it() || state == HolderState::Fetching)
    }

    /// The node that fetches `key` from the origin: the first live owner that has not just failed
    /// to, otherwise the first.
    pub(crate) fn leader(&self, key: &Key) -> Option<NodeName> {
        let owners = self.live_owners(&self.view.load(), key);
        let failed = |name: &NodeName| self.index.state(key, name) == Some(HolderState::Failed);
        owners.iter().find(|name| !failed(name)).or_else(|| owners.first()).cloned()
    }
}
