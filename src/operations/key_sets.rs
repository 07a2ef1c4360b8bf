//! Finds sets of known keys: those that match a pattern, and the [children](crate::provider::Provider::parent_of) of a
//! key.
//!
//! The registry also knows the keys of dead members, so the sets include those.

use std::collections::BTreeSet;

use crate::{
    core::catalog::KeyPattern,
    key::Key,
    provider::content,
    runtime::{mailbox::Gone, ports::registry::Which, shared::parts},
};

parts! {
    /// The parts of the node that these searches use.
    pub(crate) struct Parts {
        takes: context, lookup;
        asks: registry;
    }
}

/// Returns the keys that belong to `parent`, in order, and then the shared content that they use.
pub(crate) async fn children(parts: &Parts, parent: &Key) -> Result<Vec<Key>, Gone> {
    let is_child = |key: &Key| parts.lookup.belongs_to(key, parent);
    with_content(parts, find(parts, Which::All, &format!("{parent}/"), usize::MAX, is_child).await?).await
}

/// Appends the shared content that `keys` link to, with its blocks.
pub(crate) async fn with_content(parts: &Parts, mut keys: Vec<Key>) -> Result<Vec<Key>, Gone> {
    for target in BTreeSet::from_iter(keys.iter().filter_map(content::target)) {
        keys.extend(find(parts, Which::All, target.as_str(), usize::MAX, |_| true).await?);
    }
    Ok(keys)
}

/// Returns the held indexes, tags and variants that belong to a key of a mirror.
pub(crate) async fn mutable_children(parts: &Parts, parent: &Key) -> Vec<Key> {
    let Some(mount) = parts.context.mount_of(parent) else { return Vec::new() };
    let mut keys = children(parts, parent).await.unwrap_or_default();
    keys.retain(|key| mount.0.is_mutable(key) && !parts.lookup.ready_holders(key).is_empty());
    keys
}

/// Returns the keys that match `pattern` or belong to one that does, in order.
pub(crate) async fn matching(parts: &Parts, pattern: &KeyPattern) -> Result<Vec<Key>, Gone> {
    let matches = |key: &Key| {
        pattern.matches(key) || parts.lookup.policy.ancestors(key).any(|ancestor| pattern.matches(&ancestor))
    };
    find(parts, Which::All, pattern.prefix(), usize::MAX, matches).await
}

/// Returns the keys to update for `pattern`: those without a parent, and for a mirror's indexes and tags the outermost key that
/// matches, even if it is not held itself.
pub(crate) async fn to_update(parts: &Parts, pattern: &KeyPattern) -> Vec<Key> {
    let outermost = |key: Key| {
        let ancestors = Vec::from_iter(parts.lookup.policy.ancestors(&key));
        let is_wanted = ancestors.is_empty() || parts.context.mount_of(&key)?.0.is_mutable(&key);
        is_wanted.then(|| ancestors.into_iter().rfind(|ancestor| pattern.matches(ancestor)).unwrap_or(key))
    };
    Vec::from_iter(BTreeSet::from_iter(matching(parts, pattern).await.into_iter().flatten().filter_map(outermost)))
}

/// Returns the first `limit` keys with `prefix` that pass `filter`, in order.
pub(crate) async fn find(
    parts: &Parts,
    which: Which,
    prefix: &str,
    limit: usize,
    filter: impl Fn(&Key) -> bool,
) -> Result<Vec<Key>, Gone> {
    let mut found = Vec::new();
    let mut after = None;
    let size = parts.context.limits.page_keys;
    loop {
        let page = parts.registry.keys(which, after, prefix, size).await?;
        after = page.last().filter(|_| page.len() == size).cloned();
        found.extend(page.into_iter().filter(&filter));
        if after.is_none() || found.len() >= limit {
            found.truncate(limit);
            return Ok(found);
        }
    }
}
