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

impl Client {
    /// Streams the known keys with `prefix` that this node owns, whether or not it holds them yet: first the current
    /// set, then gains and losses. Ownership changes with membership, and when keys appear, disappear, are pinned or
    /// become hot. A slow reader misses changes that cancel out. The stream keeps its keys in memory, and ends when the
    /// node stops. Returns `None` if there are already a thousand watchers.
    #[must_use]
    pub fn ownership(&self, prefix: impl Into<String>) -> Option<BoxStream<'static, Ownership>> {
        let (prefix, lookup) = (prefix.into(), &self.shared.lookup);
        let reader = Reader {
            client: self.clone(),
            holders: lookup.watches.join(About::Prefix(prefix.clone()))?,
            intents: lookup.intents.join(About::Prefix(prefix.clone()))?,
            members: lookup.view.subscribe(),
            view: self.view(),
            prefix,
            owned: BTreeSet::new(),
            doubted: VecDeque::new(),
            walk: Some(None),
        };
        Some(stream::unfold(reader, |mut reader| async move { Some((reader.next().await?, reader)) }).boxed())
    }
}

struct Reader {
    client: Client,
    prefix: String,
    holders: Watch,
    intents: Watch,
    members: watch::Receiver<()>,
    /// The members when the last walk began.
    view: Arc<View>,
    /// The keys that were reported as owned.
    owned: BTreeSet<Key>,
    /// Keys whose owners may have changed.
    doubted: VecDeque<Key>,
    /// The cursor of the running scan, if any.
    walk: Option<Option<Key>>,
}

impl Reader {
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
            } else {
                tokio::select! {
                    news = self.holders.next() => self.hear(news),
                    news = self.intents.next() => self.hear(news),
                    Ok(()) = self.members.changed() => {
                        if self.client.view().may_own_otherwise(&self.view) {
                            self.begin_anew();
                        }
                    }
                    () = context.stop.cancelled() => return None,
                }
            }
        }
    }

    fn hear(&mut self, news: News) {
        match news {
            News::Key(key) => self.doubted.push_back(key),
            News::Lost => self.begin_anew(),
        }
    }

    fn begin_anew(&mut self) {
        self.view = self.client.view();
        // The scan does not visit keys that have disappeared.
        self.doubted = self.owned.iter().cloned().collect();
        self.walk = Some(None);
    }

    /// Returns the change in the ownership of `key` since it was last reported.
    fn check_key(&mut self, key: Key) -> Option<Ownership> {
        let (lookup, me) = (&self.client.shared.lookup, &self.client.shared.context.name);
        let is_known = lookup.holders(&key).iter().any(|(_, state)| *state != HolderState::Failed);
        let is_owner = is_known && lookup.owners(&lookup.view.load(), &key).contains(me);
        if is_owner {
            self.owned.insert(key.clone()).then_some(Ownership::Gained(key))
        } else {
            self.owned.remove(&key).then_some(Ownership::Lost(key))
        }
    }
}
