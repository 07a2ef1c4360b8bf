//! A stream of the keys that this node owns.
//!
//! Invariant: a reader that has caught up knows exactly the owned keys, however slow it was.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};

use futures::stream::{self, BoxStream, StreamExt};
use tokio::sync::watch;

use super::Client;
use crate::{
    core::{membership::View, registry::HolderState},
    key::Key,
    provider::Ownership,
    runtime::watches::{About, News, Watch},
};

/// # Ownership of keys
impl Client {
    /// Streams the known keys with `prefix` that this node owns, whether or not it holds them yet: first the current
    /// set, then gains and losses. Ownership changes with membership, and when keys appear, disappear, are pinned or
    /// become hot. A slow reader misses changes that cancel out. The stream keeps its keys in memory, and ends when the
    /// node stops. Returns `None` if there are already a thousand watchers.
    #[must_use]
    pub fn ownership(&self, prefix: impl Into<String>) -> Option<BoxStream<'static, Ownership>> {
        let reader = Reader::new(self, prefix.into())?;
        Some(stream::unfold(reader, |mut reader| async move { Some((reader.next().await?, reader)) }).boxed())
    }
}

struct Reader {
    client: Client,
    prefix: String,
    holders: Watch,
    intents: Watch,
    members: watch::Receiver<()>,
    /// The members as this reader last saw them.
    view: Arc<View>,
    /// Whether owners may have changed since the last walk began.
    needs_walk: bool,
    /// The keys that were reported as owned.
    owned: BTreeSet<Key>,
    /// Keys whose owners may have changed.
    doubted: VecDeque<Key>,
    /// The cursor of the running scan, if any.
    walk: Option<Option<Key>>,
}

impl Reader {
    fn new(client: &Client, prefix: String) -> Option<Self> {
        let lookup = &client.shared.lookup;
        Some(Self {
            client: client.clone(),
            holders: lookup.watches.join(About::Prefix(prefix.clone()))?,
            intents: lookup.intents.join(About::Prefix(prefix.clone()))?,
            members: lookup.view.subscribe(),
            view: client.view(),
            needs_walk: false,
            prefix,
            owned: BTreeSet::new(),
            doubted: VecDeque::new(),
            walk: Some(None),
        })
    }

    async fn next(&mut self) -> Option<Ownership> {
        let context = self.client.shared.context.clone();
        loop {
            if let Some(key) = self.doubted.pop_front() {
                if let Some(change) = self.check_key(key) {
                    return Some(change);
                }
            } else if let Some(after) = self.walk.take() {
                self.doubted = self.client.keys(&self.prefix, after, context.limits.page_keys).await.into();
                self.walk = self.doubted.back().cloned().map(Some);
            } else if self.needs_walk {
                self.begin_walk();
            } else {
                tokio::select! {
                    news = self.holders.next() => self.hear(news),
                    news = self.intents.next() => self.hear(news),
                    Ok(()) = self.members.changed() => self.load_view(),
                    () = context.stop.cancelled() => return None,
                }
            }
        }
    }

    fn hear(&mut self, news: News) {
        match news {
            News::Key(key) => self.doubted.push_back(key),
            News::Lost => self.begin_walk(),
        }
    }

    /// Compares each view that is used with the previous one. Comparing only at the end of a walk would miss a change that was
    /// reverted by then, although keys were reported according to it.
    fn load_view(&mut self) {
        let view = self.client.view();
        self.needs_walk |= !Arc::ptr_eq(&view, &self.view) && view.may_own_otherwise(&self.view);
        self.view = view;
    }

    fn begin_walk(&mut self) {
        self.view = self.client.view();
        self.needs_walk = false;
        // The scan does not visit keys that have disappeared.
        self.doubted = self.owned.iter().cloned().collect();
        self.walk = Some(None);
    }

    /// Returns the change in the ownership of `key` since it was last reported.
    fn check_key(&mut self, key: Key) -> Option<Ownership> {
        self.load_view();
        let lookup = &self.client.shared.lookup;
        let me = &self.client.shared.context.name;
        let is_known = lookup.holders(&key).iter().any(|(_, state)| *state != HolderState::Failed);
        let is_owner = is_known && lookup.owners(&self.view, &key).contains(me);
        if is_owner {
            self.owned.insert(key.clone()).then_some(Ownership::Gained(key))
        } else {
            self.owned.remove(&key).then_some(Ownership::Lost(key))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, time::Duration};

    use futures::FutureExt;

    use super::*;
    use crate::{
        core::{
            placement::{Ring, RingOptions},
            updater::OriginAccess,
        },
        node::fixtures::{any_value, config, nodes},
        provider::UpdateReason,
    };

    #[tokio::test]
    async fn a_change_of_members_that_is_reverted_during_a_walk_is_reported() {
        let [node] = nodes(config(1), [any_value()]).await;
        let key = Key::new("k").unwrap();
        let shared = node.shared();
        let ring = Arc::new(Ring::build([], RingOptions::default()));
        let _ = shared.ports.updater.ensure(key.clone(), OriginAccess::Cached, UpdateReason::Request).await;
        // Nothing below yields, so the membership actor cannot publish its own view.
        let on_ring = shared.lookup.view.snapshot();
        let off_ring = Arc::new(View::new(shared.context.name.clone(), BTreeMap::new(), ring, Duration::ZERO));
        shared.lookup.view.publish(off_ring.clone());
        let mut reader = Reader::new(&node.client(), String::new()).unwrap();
        reader.doubted = [key.clone()].into();
        reader.walk = None;
        shared.lookup.view.publish(on_ring);
        assert_eq!(reader.next().now_or_never().flatten(), Some(Ownership::Gained(key.clone())));
        shared.lookup.view.publish(off_ring);
        assert_eq!(reader.next().now_or_never().flatten(), Some(Ownership::Lost(key)));
    }
}
