//! Keys that are in a certain state somewhere, and why.

use std::time::Duration;

use futures::StreamExt;

use super::{Client, reports::Holding};
use crate::{core::registry::HoldingState, key::Key, operations::explain::size, runtime::ports::registry::Which};

/// Keys about which this node asks the nodes concerned, and how many at once.
const EXPLAINED: usize = 16;
const ASKED_AT_ONCE: usize = 8;
/// How long this node collects sizes. Each may cost a run of git on the node that has the key.
const SIZES_TIMEOUT: Duration = Duration::from_secs(5);

/// What is said of a key to list it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Condition {
    /// A live node is in this state with it.
    On(HoldingState),
    /// More nodes than usual keep it, because it is requested often.
    Hot,
}

/// A key that was listed for its state.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Listed {
    /// The key.
    pub key: Key,
    /// The live nodes that have a claim on it, by name.
    pub holders: Vec<Holding>,
    /// What the nodes concerned say: since when it fails and why, and what they wait for. Absent for later ones of a
    /// long list.
    pub reason: Option<String>,
    /// How many bytes it takes, if that was asked for and a node reported it in time.
    pub bytes: Option<u64>,
}

impl Client {
    /// The first `limit` keys that begin with `prefix` and meet the condition, in order. Walks over all known keys, and
    /// asks the nodes concerned about the first ones. Cancel safe.
    pub async fn keys_that_are(&self, condition: Condition, prefix: &str, limit: usize, sizes: bool) -> Vec<Listed> {
        let keys = match condition {
            Condition::Hot => {
                let view = self.shared.lookup.view.load();
                let hot = view.extra_replicas().keys().filter(|key| key.as_str().starts_with(prefix));
                hot.take(limit).cloned().collect()
            }
            Condition::On(state) => self.keys_on(state, prefix, limit).await,
        };
        let mut listed: Vec<Listed> = keys.into_iter().map(|key| self.listed(key)).collect();
        let asked = listed.iter_mut().take(EXPLAINED).map(|one| async { one.reason = self.reason(&one.key).await });
        futures::stream::iter(asked).for_each_concurrent(ASKED_AT_ONCE, |asked| asked).await;
        if sizes {
            let asked = listed.iter_mut().map(|one| async { one.bytes = size(&self.shared, &one.key).await });
            let all = futures::stream::iter(asked).for_each_concurrent(ASKED_AT_ONCE, |asked| asked);
            let _ = tokio::time::timeout(SIZES_TIMEOUT, all).await;
        }
        listed
    }

    /// Walks over all keys only where any of them may be meant.
    async fn keys_on(&self, state: HoldingState, prefix: &str, limit: usize) -> Vec<Key> {
        let which = if state == HoldingState::Ready { Which::All } else { Which::Unready };
        let is_in_it = |key: &Key| {
            let holders = self.shared.lookup.live_holders(key);
            holders.into_iter().any(|(_, held)| HoldingState::from(held) == state)
        };
        let (mut found, mut after) = (Vec::new(), None);
        let page_keys = self.shared.context.limits.page_keys;
        while found.len() < limit
            && let Ok(page) = self.shared.ports.registry.keys(which, after.take(), prefix, page_keys).await
        {
            after = page.last().filter(|_| page.len() == page_keys).cloned();
            found.extend(page.into_iter().filter(is_in_it));
            if after.is_none() {
                break;
            }
        }
        found.truncate(limit);
        found
    }

    fn listed(&self, key: Key) -> Listed {
        let holders = self.locate(&key).holders;
        Listed { key, holders, reason: None, bytes: None }
    }

    async fn reason(&self, key: &Key) -> Option<String> {
        let explained = self.explain(key).await.nodes.into_iter();
        let said = explained.filter_map(|node| Some(format!("{}: {}", node.node, node.intention.waits_for?)));
        Some(said.collect::<Vec<_>>().join("; ")).filter(|said| !said.is_empty())
    }
}
