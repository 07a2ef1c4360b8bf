//! Lists keys by state, with reasons and sizes.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::StreamExt;

use super::{Client, reports::Holding};
use crate::{
    core::registry::HoldingState,
    key::Key,
    operations::{activity::KeyList, explain::size, key_sets},
    runtime::ports::registry::Which,
};

/// How many keys get a reason from their nodes, and how many of those queries run concurrently.
const EXPLAINED: usize = 16;
const QUERY_CONCURRENCY: usize = 8;
/// The time limit for collecting sizes. Each one may run git on a holder.
const SIZES_TIMEOUT: Duration = Duration::from_secs(5);

/// A filter for [`Client::keys_that_are`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Condition {
    /// The key has this state on a live node. `Failed` includes keys with an [origin problem](crate::admin::OriginProblem).
    On(HoldingState),
    /// The key has extra replicas because of its request rate.
    Hot,
    /// Any known key, except the [children](Client::children) of a known key, which count towards its size.
    TopLevel,
    /// The key is held, but its origin lacked it at the last check, or keeps denying it.
    Deleted,
}

/// An entry in a list of keys.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyEntry {
    /// The key.
    pub key: Key,
    /// The live nodes that have a claim on it, by name.
    pub holders: Vec<Holding>,
    /// The errors and blockers that its nodes report. In a long list, only the first keys may have one.
    pub reason: Option<String>,
    /// The size of one copy, including its children, if sizes were requested and arrived in time.
    pub bytes: Option<u64>,
}

/// # Keys by their condition
impl Client {
    /// Returns the first `limit` keys with `prefix` that meet `condition`, in order. It may scan all known keys, and
    /// queries other nodes for reasons and sizes. Cancel safe.
    pub async fn keys_that_are(&self, condition: Condition, prefix: &str, limit: usize, sizes: bool) -> Vec<KeyEntry> {
        let keys: Vec<Key> = match condition {
            Condition::TopLevel => self.top_level_keys(prefix, limit).await,
            Condition::Deleted => Vec::new(),
            Condition::Hot => {
                let view = self.shared.lookup.view.load();
                let hot = view.extra_replicas().keys().filter(|key| key.as_str().starts_with(prefix));
                hot.take(limit).cloned().collect()
            }
            Condition::On(state) => self.keys_on(state, prefix, limit).await,
        };
        let mut reasons = match condition {
            Condition::On(HoldingState::Failed) => self.reported_keys(KeyList::Failing, prefix, limit).await,
            Condition::Deleted => self.reported_keys(KeyList::Deleted, prefix, limit).await,
            _ => BTreeMap::new(),
        };
        let keys: BTreeSet<Key> = keys.into_iter().chain(reasons.keys().cloned()).collect();
        let entry = |key: Key| KeyEntry {
            holders: self.holders(&key),
            reason: reasons.remove(&key).map(|all| all.join("; ")),
            bytes: None,
            key,
        };
        let mut listed: Vec<KeyEntry> = keys.into_iter().take(limit).map(entry).collect();
        let unexplained = listed.iter_mut().filter(|one| one.reason.is_none());
        let asked = unexplained.take(EXPLAINED).map(|one| async { one.reason = self.reason(&one.key).await });
        futures::stream::iter(asked).for_each_concurrent(QUERY_CONCURRENCY, |asked| asked).await;
        if sizes {
            let asked = listed.iter_mut().map(|one| async { one.bytes = self.total_size(&one.key, prefix).await });
            let all = futures::stream::iter(asked).for_each_concurrent(QUERY_CONCURRENCY, |asked| asked);
            let _ = tokio::time::timeout(SIZES_TIMEOUT, all).await;
        }
        listed
    }

    /// Returns the keys that have `state` on a live node.
    async fn keys_on(&self, state: HoldingState, prefix: &str, limit: usize) -> Vec<Key> {
        let which = if state == HoldingState::Ready { Which::All } else { Which::Unready };
        let is_in_it = |key: &Key| {
            let holders = self.shared.lookup.live_holders(key);
            holders.into_iter().any(|(_, held)| HoldingState::from(held) == state)
        };
        key_sets::find(&self.shared.as_ref().into(), which, prefix, limit, is_in_it).await.unwrap_or_default()
    }

    async fn top_level_keys(&self, prefix: &str, limit: usize) -> Vec<Key> {
        let lookup = &self.shared.lookup;
        let is_listed = |parent: Key| parent.as_str().starts_with(prefix) && lookup.index.contains(&parent);
        let is_top_level = |key: &Key| !lookup.policy.ancestors(key).chain(lookup.index.links_to(key)).any(is_listed);
        key_sets::find(&self.shared.as_ref().into(), Which::All, prefix, limit, is_top_level).await.unwrap_or_default()
    }

    /// Collects the keys of `list`, and each member's reason. It asks every member, because gossip lags
    /// behind a failure that the operator has just seen.
    pub(super) async fn reported_keys(&self, list: KeyList, prefix: &str, limit: usize) -> BTreeMap<Key, Vec<String>> {
        let parts = self.shared.as_ref().into();
        let view = self.view();
        let nodes: Vec<_> = view.alive().filter(|member| !member.observer).map(|member| &member.name).collect();
        let calls = nodes.iter().map(|node| list.at(&parts, node, prefix, limit));
        let replies = futures::future::join_all(calls).await;
        let mut reasons: BTreeMap<Key, Vec<String>> = BTreeMap::new();
        for (node, failing) in nodes.iter().zip(replies) {
            for (key, reason) in failing {
                reasons.entry(key).or_default().push(format!("{node}: {reason}"));
            }
        }
        reasons
    }

    /// Returns the size of one copy of `key` and of its held children, or `None` if any of them is unknown. Shared content counts for
    /// the first of its links with `prefix`.
    async fn total_size(&self, key: &Key, prefix: &str) -> Option<u64> {
        let mut total = size(&self.shared, key).await?;
        let lookup = &self.shared.lookup;
        let linked = key_sets::with_content(&self.shared.as_ref().into(), vec![key.clone()]).await.ok()?;
        for child in self.children(key).await.into_iter().chain(linked.into_iter().skip(1)) {
            let first =
                lookup.index.links_to(&child).into_iter().filter(|link| link.as_str().starts_with(prefix)).min();
            if first.is_none_or(|link| link == *key || lookup.belongs_to(&link, key))
                && !self.nodes_for_key(&child).is_empty()
            {
                total += size(&self.shared, &child).await?;
            }
        }
        Some(total)
    }

    async fn reason(&self, key: &Key) -> Option<String> {
        let explained = self.explain(key).await.nodes.into_iter();
        let said = explained.filter_map(|node| Some(format!("{}: {}", node.node, node.intention.waits_for?)));
        Some(said.collect::<Vec<_>>().join("; ")).filter(|said| !said.is_empty())
    }
}
