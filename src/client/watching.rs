//! Streams of changes to holders and members.
//!
//! Invariant: a reader's last item is the current state, however slow the reader is. It may miss intermediate states.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};

use futures::stream::{self, BoxStream, StreamExt};
use tokio::sync::watch;

use super::{Client, Holding};
use crate::{
    core::{
        membership::{Member, View},
        registry::HolderState,
    },
    key::{Key, NodeName},
    runtime::watches::{About, News, Watch},
};

/// An item of [`Client::watch_prefix`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum WatchEvent {
    /// The live nodes that have a claim on a key, by name; none if the key is gone.
    Holders {
        /// The key.
        key: Key,
        /// The nodes, and their states.
        holders: Vec<Holding>,
    },
    /// A reset: the reader fell tens of thousands of changes behind, or this node rebuilt its index. Discard all state;
    /// every existing key follows.
    #[doc(alias = "Reset")]
    Anew,
}

/// # Watching keys and members
impl Client {
    /// Streams the live nodes with a claim on `key`, ordered by name: first the current state, then each change. A slow
    /// reader skips to the latest state. The stream ends when the node stops. Returns `None` if there are already a
    /// thousand watchers.
    #[must_use]
    pub fn watch(&self, key: &Key) -> Option<BoxStream<'static, Vec<Holding>>> {
        let changes = self.shared.lookup.watches.join(About::Key(key.clone()))?;
        let client = self.clone();
        let key = key.clone();
        let members = self.shared.lookup.view.subscribe();
        let told = (client, key, changes, members, None);
        let states = stream::unfold(told, |(client, key, changes, mut members, last)| async move {
            loop {
                members.mark_unchanged();
                let holders = client.holders(&key);
                if last.as_ref() != Some(&holders) {
                    return Some((holders.clone(), (client, key, changes, members, Some(holders))));
                }
                tokio::select! {
                    _ = changes.next() => {}
                    Ok(()) = members.changed() => {}
                    () = client.shared.context.stop.cancelled() => return None,
                }
            }
        });
        Some(states.boxed())
    }

    /// Like [`Client::watch`], for all known keys with `prefix`.
    #[must_use]
    pub fn watch_prefix(&self, prefix: impl Into<String>) -> Option<BoxStream<'static, WatchEvent>> {
        let prefix = prefix.into();
        let changes = self.shared.lookup.watches.join(About::Prefix(prefix.clone()))?;
        let members = self.shared.lookup.view.subscribe();
        let walk = Some(Walk { after: None, of: None });
        let reader = Reader {
            view: self.view(),
            client: self.clone(),
            prefix,
            changes,
            members,
            turned: BTreeSet::new(),
            walk,
            page: VecDeque::new(),
        };
        Some(stream::unfold(reader, |mut reader| async move { Some((reader.next().await?, reader)) }).boxed())
    }

    /// Streams [`Client::members`]: first the current list, then each change.
    pub fn watch_members(&self) -> BoxStream<'static, Vec<Member>> {
        let told = (self.clone(), self.shared.lookup.view.subscribe(), None);
        let states = stream::unfold(told, |(client, mut changes, last)| async move {
            loop {
                changes.mark_unchanged();
                let members = client.members();
                if last.as_ref() != Some(&members) {
                    return Some((members.clone(), (client, changes, Some(members))));
                }
                tokio::select! {
                    Ok(()) = changes.changed() => {}
                    () = client.shared.context.stop.cancelled() => return None,
                }
            }
        });
        states.boxed()
    }

    pub(crate) fn holders(&self, key: &Key) -> Vec<Holding> {
        listed(self.shared.lookup.live_holders(key))
    }
}

/// Sorts `holders` by name.
fn listed(holders: Vec<(NodeName, HolderState)>) -> Vec<Holding> {
    let mut holders: Vec<Holding> =
        holders.into_iter().map(|(node, state)| Holding { node, state: state.into() }).collect();
    holders.sort_unstable_by(|a, b| a.node.cmp(&b.node));
    holders
}

/// The reader of a prefix.
struct Reader {
    client: Client,
    prefix: String,
    changes: Watch,
    members: watch::Receiver<()>,
    /// The view when a key was last reported.
    view: Arc<View>,
    /// Members that have died or returned since then. Their keys must be reported again.
    turned: BTreeSet<NodeName>,
    walk: Option<Walk>,
    /// Scanned keys that are not reported yet.
    page: VecDeque<Key>,
}

/// A walk over all keys.
struct Walk {
    after: Option<Key>,
    /// Limits the scan to the keys of these members. `None` means all keys.
    of: Option<BTreeSet<NodeName>>,
}

impl Reader {
    async fn next(&mut self) -> Option<WatchEvent> {
        let context = self.client.shared.context.clone();
        let lookup = self.client.shared.lookup.clone();
        loop {
            if let Some(key) = self.page.pop_front() {
                let is_of =
                    |names: &BTreeSet<NodeName>| lookup.holders(&key).iter().any(|(name, _)| names.contains(name));
                if self.walk.as_ref().and_then(|walk| walk.of.as_ref()).is_none_or(is_of) {
                    return Some(self.state(key));
                }
            } else if let Some(walk) = &mut self.walk {
                let page = self.client.keys(&self.prefix, walk.after.clone(), context.limits.page_keys).await;
                match page.last() {
                    Some(last) => walk.after = Some(last.clone()),
                    None => self.walk = None,
                }
                self.page = page.into();
            } else if !self.turned.is_empty() {
                self.walk = Some(Walk { after: None, of: Some(std::mem::take(&mut self.turned)) });
            } else {
                tokio::select! {
                    news = self.changes.next() => match news {
                        News::Key(key) => return Some(self.state(key)),
                        News::Lost => {
                            self.walk = Some(Walk { after: None, of: None });
                            return Some(WatchEvent::Anew);
                        }
                    },
                    Ok(()) = self.members.changed() => self.check_members(),
                    () = context.stop.cancelled() => return None,
                }
            }
        }
    }

    /// Returns the live holders of `key`, and saves the current view for the next comparison.
    fn state(&mut self, key: Key) -> WatchEvent {
        self.check_members();
        let mut holders = self.client.shared.lookup.holders(&key);
        holders.retain(|(name, _)| self.view.is_alive(name));
        WatchEvent::Holders { holders: listed(holders), key }
    }

    /// Detects members that have died or returned. One that does both between two checks changes nothing for the
    /// reader.
    fn check_members(&mut self) {
        let view = self.client.view();
        if Arc::ptr_eq(&view, &self.view) {
            return;
        }
        let alive = |view: &View| view.alive().map(|member| member.name.clone()).collect::<BTreeSet<_>>();
        self.turned.extend(alive(&self.view).symmetric_difference(&alive(&view)).cloned());
        self.view = view;
    }
}
