//! Finds actors and cache loaders that wait for each other, also across nodes.
//!
//! Each node records what its tasks wait for. A task whose wait is slow follows these edges from node to node (edge
//! chasing; Chandy, Misra and Haas, 1983). The edges are read at different times, so a cycle counts only if a second
//! search finds the very same waits. Unlike a call chain in each request, this also finds two independent calls that
//! block each other.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use serde::{Deserialize, Serialize};

use super::calls::{self, Address, Call, WhenFull};
use crate::{
    key::{Key, NodeName},
    provider::Handlers,
    runtime::Shared,
};

/// The pause before each search. Most waits end sooner, and cost no message.
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);
/// The most tasks that one search visits. A larger cycle ends with the request timeout.
const TASKS_MAX: usize = 256;
const SERVICE: (&str, u16) = ("node/waits", 1);

tokio::task_local! {
    static CURRENT: Arc<Task>;
}

/// Names the actor or the loader of a key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct TaskId {
    pub(crate) service: Arc<str>,
    pub(crate) key: Key,
}

/// Application code that others may wait for.
pub(crate) struct Task {
    id: TaskId,
    shared: Arc<Shared>,
    waits: Arc<Waits>,
}

/// One wait for a task on `node`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Edge {
    serial: u64,
    node: NodeName,
    target: TaskId,
}

/// What the tasks of one node wait for.
#[derive(Debug, Default)]
pub(crate) struct Waits {
    edges: Mutex<BTreeMap<(TaskId, u64), Edge>>,
    serial: AtomicU64,
}

/// Asks what a task waits for.
#[derive(Serialize, Deserialize)]
struct WaitsOf(TaskId);

impl Call for WaitsOf {
    type Reply = Vec<Edge>;
    const METHOD: &'static str = "edges";
}

impl Waits {
    pub(crate) fn register(self: &Arc<Self>, handlers: Handlers) -> Handlers {
        let link = Arc::new(Arc::downgrade(self).into());
        calls::serve(handlers, SERVICE, &link, |waits: Arc<Self>, _, WaitsOf(task)| async move {
            let range = (task.clone(), 0)..=(task, u64::MAX);
            waits.edges().range(range).take(TASKS_MAX).map(|(_, edge)| edge.clone()).collect()
        })
    }

    /// Records that `target` on `node` does the work of `task`, until the result is dropped.
    pub(crate) fn delegate(&self, task: TaskId, node: NodeName, target: TaskId) -> impl Sized + use<'_> {
        let serial = self.serial.fetch_add(1, Ordering::Relaxed);
        self.edges().insert((task.clone(), serial), Edge { serial, node, target });
        Recorded(self, (task, serial))
    }

    fn edges(&self) -> MutexGuard<'_, BTreeMap<(TaskId, u64), Edge>> {
        self.edges.lock().expect("no panic under this lock")
    }
}

impl Task {
    pub(crate) fn new(shared: &Arc<Shared>, waits: &Arc<Waits>, id: TaskId) -> Arc<Self> {
        Arc::new(Self { id, shared: shared.clone(), waits: waits.clone() })
    }

    /// Runs `work`, and attributes its waits to this task. Tasks that it spawns are not tracked.
    pub(crate) fn run<F: Future>(self: &Arc<Self>, work: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.clone(), work)
    }

    /// Completes when `edge` is part of a cycle.
    async fn deadlocked(&self, edge: &Edge) -> Vec<Edge> {
        loop {
            tokio::time::sleep(SEARCH_INTERVAL).await;
            if let Some(cycle) = self.search(edge).await
                && self.search(edge).await.as_ref() == Some(&cycle)
            {
                return cycle;
            }
        }
    }

    /// Returns the shortest path from `first` back to this task.
    async fn search(&self, first: &Edge) -> Option<Vec<Edge>> {
        let mut paths = VecDeque::from([vec![first.clone()]]);
        let mut visited = BTreeSet::new();
        let timeout = self.shared.context.config.profile.idle_timeout;
        while let Some(path) = paths.pop_front().filter(|_| visited.len() < TASKS_MAX) {
            let Edge { node, target, .. } = path.last()?;
            if *target == self.id {
                return Some(path);
            }
            if visited.insert((node.clone(), target.clone())) {
                let to = Address { node, service: SERVICE.0, version: SERVICE.1 };
                let edges =
                    calls::send(&self.shared, to, &target.key, &WaitsOf(target.clone()), timeout, WhenFull::Wait).await;
                paths.extend(edges.into_iter().flatten().map(|edge| [&path[..], &[edge]].concat()));
            }
        }
        None
    }

    fn describe(&self, cycle: &[Edge]) -> String {
        let tasks = [&self.id].into_iter().chain(cycle.iter().map(|edge| &edge.target));
        tasks.map(|task| format!("{} ({})", task.service, task.key)).collect::<Vec<_>>().join(" -> ")
    }
}

/// Returns whether the caller is an actor or a loader.
pub(crate) fn is_in_task() -> bool {
    CURRENT.try_with(|_| ()).is_ok()
}

/// Returns whether the caller is an actor or a loader of `key`, of any type.
pub(crate) fn is_in_task_of(key: &Key) -> bool {
    CURRENT.try_with(|task| task.id.key == *key).unwrap_or(false)
}

/// Runs `wait`, which waits for the task that `target` locates.
///
/// # Errors
/// That task waits for the calling one. The text lists the cycle.
pub(crate) async fn watch<T>(
    shared: &Arc<Shared>,
    target: impl FnOnce() -> (NodeName, TaskId),
    wait: impl Future<Output = T>,
) -> Result<T, String> {
    watch_with(shared, target, wait, std::future::ready).await
}

/// Like [`watch`], but a cycle through other tasks is passed to `on_cycle`. The wait continues until that returns the error.
pub(crate) async fn watch_with<T, F: Future<Output = String>>(
    shared: &Arc<Shared>,
    target: impl FnOnce() -> (NodeName, TaskId),
    wait: impl Future<Output = T>,
    on_cycle: impl FnOnce(String) -> F,
) -> Result<T, String> {
    let Ok(task) = CURRENT.try_with(Arc::clone) else { return Ok(wait.await) };
    let (node, target) = target();
    let edge = Edge { serial: task.waits.serial.fetch_add(1, Ordering::Relaxed), node, target };
    if edge.target == task.id && Arc::ptr_eq(shared, &task.shared) {
        return Err(task.describe(&[edge]));
    }
    let recorded = Recorded(&task.waits, (task.id.clone(), edge.serial));
    task.waits.edges().insert(recorded.1.clone(), edge.clone());
    let deadlocked = async { on_cycle(task.describe(&task.deadlocked(&edge).await)).await };
    tokio::select! {
        biased;
        output = wait => Ok(output),
        error = Box::pin(deadlocked) => Err(error),
    }
}

/// Removes an edge when its wait ends.
struct Recorded<'a>(&'a Waits, (TaskId, u64));

impl Drop for Recorded<'_> {
    fn drop(&mut self) {
        self.0.edges().remove(&self.1);
    }
}
