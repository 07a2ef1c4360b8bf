//! Asks members what their claims do not show: when a key was last used, and which keys fail at their origins.

use std::time::Duration;

use crate::{
    core::{catalog::Removal, registry::HolderState, updater::Ensured},
    key::{Key, NodeName},
    net::wire::calls::{Activity, DeletedKeys, FailingKeys, KeyActivity},
    runtime::{removals::is_removed, shared::parts},
};

const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Failing keys in one reply. Even the longest keys and reasons fit into a frame.
const PAGE_KEYS: usize = 256;

parts! {
    /// The parts of the node that these queries use.
    pub(crate) struct Parts {
        takes: context, lookup, peers, traffic, routing;
    }
}

/// Returns the activity of `key` at `node`, or `None` if the node does not reply or predates the call.
pub(crate) async fn at(parts: &Parts, node: &NodeName, key: &Key) -> Option<Activity> {
    if *node == parts.context.name {
        return Some(local(parts, key));
    }
    let call = async { parts.peers.peer(node).await?.call(KeyActivity { key: key.clone() }, CALL_TIMEOUT).await };
    tokio::time::timeout(CALL_TIMEOUT, call).await.ok()?.ok()
}

/// Returns the activity of `key` at this node.
pub(crate) fn local(parts: &Parts, key: &Key) -> Activity {
    let now = parts.context.uptime();
    let failure = parts.routing.origins.backoff().last_failure(now, key).map(|last| last.reply.clone());
    Activity {
        idle_seconds: parts.traffic.last_access.last(key).map(|second| now.as_secs().saturating_sub(second.into())),
        failed: failure.is_some(),
        not_found: failure == Some(Ensured::NotFound),
    }
}

/// A list of keys that each member reports about itself.
#[derive(Debug, Clone, Copy)]
pub(crate) enum KeyList {
    /// Keys with an origin problem.
    Failing,
    /// Held keys that their origin lacks, or keeps denying.
    Deleted,
}

impl KeyList {
    /// Returns the first `limit` or more keys with `prefix` at `node`, with the reasons. The list is incomplete if the node
    /// stops replying.
    pub(crate) async fn at(self, parts: &Parts, node: &NodeName, prefix: &str, limit: usize) -> Vec<(Key, String)> {
        let mut found: Vec<(Key, String)> = Vec::new();
        loop {
            let request = FailingKeys { prefix: prefix.to_owned(), after: found.last().map(|(key, _)| key.clone()) };
            let call = async {
                match self {
                    _ if *node == parts.context.name => Ok(self.page(parts, &request)),
                    Self::Failing => parts.peers.peer(node).await?.call(request, CALL_TIMEOUT).await,
                    Self::Deleted => parts.peers.peer(node).await?.call(DeletedKeys(request), CALL_TIMEOUT).await,
                }
            };
            let page = tokio::time::timeout(CALL_TIMEOUT, call).await.ok().and_then(Result::ok).unwrap_or_default();
            let is_last = page.is_empty();
            found.extend(page);
            if is_last || found.len() >= limit {
                return found;
            }
        }
    }

    /// Returns one page of this node's list.
    pub(crate) fn page(self, parts: &Parts, FailingKeys { prefix, after }: &FailingKeys) -> Vec<(Key, String)> {
        let origins = &parts.routing.origins;
        match self {
            Self::Failing => origins.failing().page(prefix, after.as_ref(), PAGE_KEYS),
            Self::Deleted => {
                let Parts { context, lookup, .. } = parts;
                let is_wanted = |(key, removal): &(Key, Removal)| {
                    Some(key) > after.as_ref()
                        && key.as_str().starts_with(prefix)
                        && lookup.own_claim(key).is_some_and(HolderState::has_it)
                        && (removal.is_absence() || is_removed(context, lookup, key))
                };
                let page = lookup.policy.removals().into_iter().filter(is_wanted).take(PAGE_KEYS);
                page.map(|(key, removal)| (key, removal.to_string())).collect()
            }
        }
    }
}
