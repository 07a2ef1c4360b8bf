//! Remembers which holders have missed an update of a key whose provider keeps no versions: hinted handoff, as in Dynamo.
//!
//! The record on disk is a log of lines `NODE KEY`. It is rewritten after hints have been delivered, or a write has failed.

use std::{collections::BTreeMap, sync::Arc};

use tokio::sync::{Mutex, Notify};
use tracing::warn;

use super::context::Context;
use crate::key::{Key, NodeName};

const RECORD: &str = "missed-updates";
const HINTS_MAX: usize = 1_000_000;

/// An update that a holder has missed. The serial tells it from a later one.
#[derive(Debug, Clone)]
pub(crate) struct Hint {
    pub(crate) node: NodeName,
    pub(crate) key: Key,
    pub(crate) serial: u64,
}

pub(crate) struct MissedUpdates {
    context: Arc<Context>,
    state: Mutex<State>,
    added: Notify,
}

#[derive(Default)]
struct State {
    hints: BTreeMap<NodeName, BTreeMap<Key, u64>>,
    serial: u64,
    is_read: bool,
    /// Whether the record has exactly the hints, so that lines may be appended.
    is_saved: bool,
}

impl MissedUpdates {
    pub(super) fn new(context: Arc<Context>) -> Self {
        Self { context, state: Mutex::default(), added: Notify::new() }
    }

    /// Records that `nodes` have missed an update of `key`.
    pub(crate) async fn note(&self, key: Key, nodes: Vec<NodeName>) {
        let mut state = self.lock().await;
        if state.hints.values().map(BTreeMap::len).sum::<usize>() >= HINTS_MAX {
            return warn!(%key, ?nodes, "too many updates were missed; update this key again when these nodes are back");
        }
        let mut lines = String::new();
        for node in nodes {
            if state.insert(node.clone(), key.clone()) {
                lines += &format!("{node} {key}\n");
            }
        }
        self.added.notify_one();
        self.save(&mut state, lines).await;
    }

    /// Waits until there are hints, and returns those for the nodes that are `wanted`.
    pub(crate) async fn pending(&self, wanted: impl Fn(&NodeName) -> bool) -> Vec<Hint> {
        while self.lock().await.hints.is_empty() {
            self.added.notified().await;
        }
        self.lock().await.list(wanted).collect()
    }

    /// Drops these hints, unless their nodes have missed another update since.
    pub(crate) async fn remove(&self, delivered: &[Hint]) {
        let mut state = self.lock().await;
        for Hint { node, key, serial } in delivered {
            if let Some(keys) = state.hints.get_mut(node).filter(|keys| keys.get(key) == Some(serial)) {
                keys.remove(key);
            }
        }
        state.hints.retain(|_, keys| !keys.is_empty());
        state.is_saved = false;
        self.save(&mut state, String::new()).await;
    }

    async fn save(&self, state: &mut State, new_lines: String) {
        let Some(disk) = self.context.world.disk() else { return };
        let written = match std::mem::take(&mut state.is_saved) {
            true if new_lines.is_empty() => Ok(()),
            true => disk.append(RECORD, new_lines.into()).await,
            false => {
                let lines: String = state.list(|_| true).map(|hint| format!("{} {}\n", hint.node, hint.key)).collect();
                disk.replace(RECORD, lines.into()).await
            }
        };
        match written {
            Ok(()) => state.is_saved = true,
            Err(error) => warn!(%error, "cannot save which nodes have missed updates"),
        }
    }

    /// Locks the hints, and reads the record the first time.
    async fn lock(&self) -> tokio::sync::MutexGuard<'_, State> {
        let mut state = self.state.lock().await;
        if let Some(disk) = self.context.world.disk().filter(|_| !state.is_read) {
            let read = disk
                .read(RECORD)
                .await
                .inspect_err(|error| warn!(%error, "cannot read which nodes have missed updates"));
            for (node, key) in String::from_utf8_lossy(&read.ok().flatten().unwrap_or_default())
                .split_inclusive('\n')
                .filter_map(parse)
            {
                state.insert(node, key);
            }
            state.is_read = true;
        }
        state
    }
}

impl State {
    /// Returns whether the hint is new.
    fn insert(&mut self, node: NodeName, key: Key) -> bool {
        self.serial += 1;
        self.hints.entry(node).or_default().insert(key, self.serial).is_none()
    }

    fn list(&self, wanted: impl Fn(&NodeName) -> bool) -> impl Iterator<Item = Hint> {
        let nodes = self.hints.iter().filter(move |(node, _)| wanted(node));
        nodes.flat_map(|(node, keys)| {
            keys.iter().map(|(key, serial)| Hint { node: node.clone(), key: key.clone(), serial: *serial })
        })
    }
}

fn parse(line: &str) -> Option<(NodeName, Key)> {
    let (node, key) = line.strip_suffix('\n')?.split_once(' ')?;
    Some((NodeName::new(node).ok()?, Key::new(key).ok()?))
}

impl std::fmt::Debug for MissedUpdates {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MissedUpdates").finish_non_exhaustive()
    }
}
