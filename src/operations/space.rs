//! Sums the sizes of all copies by package or repository. Each member measures its own, a page of keys at a time.

use std::{collections::BTreeMap, time::Duration};

use futures::{StreamExt, future::join_all, stream};
use tokio::time::Instant;

use crate::{
    key::{Key, NodeName},
    net::{
        CallError,
        wire::calls::{Space, SpacePage},
    },
    provider::content,
    runtime::{Shared, mailbox::Gone, ports::registry::Which},
};

/// A member ends a page early after this time, because the size of a repository takes a git process.
const PAGE_TIME: Duration = Duration::from_secs(2);
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
const CONCURRENCY: usize = 4;

/// The space that the cluster uses.
#[derive(Default)]
pub(crate) struct Collected {
    /// All bytes and the pinned ones, for each package or repository.
    pub(crate) sizes: BTreeMap<Key, (u64, u64)>,
    /// The members that the sums lack, with the reasons.
    pub(crate) missing: BTreeMap<NodeName, String>,
}

/// Asks all live members for the sizes of their keys with `prefix`.
pub(crate) async fn collect(shared: &Shared, prefix: &str) -> Collected {
    let view = shared.lookup.view.snapshot();
    let mut collected = Collected::default();
    let mut cursors =
        Vec::from_iter(view.alive().filter(|member| !member.observer).map(|member| (member.name.clone(), None)));
    while !cursors.is_empty() {
        let calls = std::mem::take(&mut cursors).into_iter().map(|(node, after)| async move {
            (ask(shared, &node, Space { prefix: prefix.to_owned(), after }).await, node)
        });
        for (page, node) in join_all(calls).await {
            if let Err(error) = &page {
                collected.missing.insert(node.clone(), error.to_string());
            }
            let page = page.unwrap_or_default();
            for (name, bytes, is_pinned) in page.sizes {
                let (all, pinned) = collected.sizes.entry(name).or_default();
                *all += bytes;
                *pinned += if is_pinned { bytes } else { 0 };
            }
            cursors.extend(page.next.map(|next| (node, Some(next))));
        }
    }
    collected
}

async fn ask(shared: &Shared, node: &NodeName, call: Space) -> Result<SpacePage, CallError> {
    if *node == shared.context.name {
        return local(shared, call).await.map_err(|gone| CallError::Broken(gone.to_string()));
    }
    shared.peers.peer(node).await?.call(call, CALL_TIMEOUT).await
}

/// Measures the next of this node's copies.
pub(crate) async fn local(shared: &Shared, Space { prefix, after }: Space) -> Result<SpacePage, Gone> {
    // Shared content has only its mirror's name in common with its users.
    let source = prefix.split_inclusive('/').next().unwrap_or_default();
    let limit = shared.context.limits.page_keys;
    let keys = shared.ports.registry.keys(Which::All, after, source, limit).await?;
    let mut page = SpacePage { sizes: Vec::new(), next: keys.last().filter(|_| keys.len() == limit).cloned() };
    let began = Instant::now();
    let prefix = &prefix;
    let mut sizes =
        stream::iter(keys).map(|key| async move { (measure(shared, &key, prefix).await, key) }).buffered(CONCURRENCY);
    while let Some((size, key)) = sizes.next().await {
        page.sizes.extend(size);
        if began.elapsed() > PAGE_TIME {
            return Ok(SpacePage { next: Some(key), ..page });
        }
    }
    Ok(page)
}

async fn measure(shared: &Shared, key: &Key, prefix: &str) -> Option<(Key, u64, bool)> {
    let Shared { context, lookup, .. } = shared;
    lookup.own_claim(key).filter(|claim| claim.is_there())?;
    // Shared content counts once, for the first of its names.
    let links = content::id(key).map(|_| lookup.index.links_to(key)).filter(|links| !links.is_empty());
    let name = links
        .unwrap_or_else(|| vec![key.clone()])
        .into_iter()
        .filter(|name| name.as_str().starts_with(prefix))
        .min()?;
    let owner = lookup.policy.parent_of(&name).unwrap_or(name);
    let package = context.mount_of(&owner).and_then(|mount| Key::new(mount.0.describe(&owner).owner).ok());
    let bytes = context.provider.as_ref()?.describe(key).await.ok()?.bytes?;
    Some((package.unwrap_or(owner), bytes, lookup.policy.pinned(key).is_some()))
}
