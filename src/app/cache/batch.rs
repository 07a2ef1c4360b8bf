//! Combines the calls and loads of many misses, as a DataLoader does.
//!
//! Each key takes the ordinary path, with its own ticket and single flight, so the guarantees are those of a single read. All of them
//! run in one task. Where one would call a peer or the loader, it queues instead. When none can proceed, the queues are sent.
//! Pushes to replicas wait a little longer, because loads without a batch loader end one by one.

use std::{
    collections::BTreeMap,
    future::poll_fn,
    pin::pin,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    task::{Context, Poll, Wake, Waker},
};

use bytes::Bytes;
use futures::{
    FutureExt, StreamExt,
    future::{BoxFuture, join_all},
    stream::FuturesUnordered,
    task::AtomicWaker,
};
use tokio::{
    sync::{oneshot, watch},
    task::coop::unconstrained,
    time::{Instant, timeout},
};

use super::{
    entry::NewValue,
    local::{Loaded, Local},
    messages::{Found, Get, GetMany, PeekMany, Pushed, into_calls},
    settings::Loader,
};
use crate::{core::app::Participant, encoding::value, util::counted::Counted};

/// The most keys of a batch, whose task does not yield between them.
pub(super) const KEYS_MAX: usize = 4_096;
/// The size of a [`Get`] beside its key.
const ENVELOPE_BYTES: usize = 32;

/// Requests, each with the channel for its reply.
type Queue<Request, Reply> = Vec<(Request, oneshot::Sender<Reply>)>;

pub(super) struct Batch {
    queues: Mutex<Queues>,
    /// The keys that this node leads, and that have no value yet.
    loading: watch::Sender<usize>,
    began: Instant,
}

#[derive(Default)]
struct Queues {
    calls: BTreeMap<Participant, Queue<Get, Option<Found>>>,
    peeks: BTreeMap<Participant, Queue<Bytes, Found>>,
    loads: Queue<Get, Loaded>,
    holds: usize,
    pushes: BTreeMap<Participant, Queue<NewValue, ()>>,
    /// Whether `pushes` will be sent without a further flush.
    is_push_scheduled: bool,
}

/// Delays the loads of a batch, because another key may join them soon.
pub(super) struct Hold<'a>(&'a Batch);

/// Tells whether some miss can proceed, although all of them together have returned `Pending`.
#[derive(Default)]
struct Wakeup {
    is_due: AtomicBool,
    task: AtomicWaker,
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.is_due.store(true, SeqCst);
        self.task.wake();
    }
}

impl Batch {
    pub(super) fn new() -> Self {
        Self { queues: Mutex::default(), loading: watch::Sender::default(), began: Instant::now() }
    }

    pub(super) fn hold(&self) -> Hold<'_> {
        self.queues().holds += 1;
        Hold(self)
    }

    /// Delays the pushes of this batch, because another value may join them soon.
    pub(super) fn count_load(&self) -> Counted<'_> {
        Counted::new(&self.loading)
    }

    /// Asks `peer` what it has of `id`. Returns `None` if there is no reply.
    pub(super) async fn peek(&self, peer: &Participant, id: Bytes) -> Option<Found> {
        let (sender, reply) = oneshot::channel();
        self.queues().peeks.entry(peer.clone()).or_default().push((id, sender));
        reply.await.ok()
    }

    /// Gives `value` to `owner`.
    pub(super) async fn push(&self, owner: &Participant, value: NewValue) {
        let (sender, reply) = oneshot::channel();
        self.queues().pushes.entry(owner.clone()).or_default().push((value, sender));
        let _ = reply.await;
    }

    fn queues(&self) -> MutexGuard<'_, Queues> {
        self.queues.lock().expect("no panic under this lock")
    }
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        self.0.queues().holds -= 1;
    }
}

impl Local {
    /// Runs `misses`, and carries out what they queue in `batch`.
    pub(super) async fn drive(&self, batch: &Batch, misses: impl Future) {
        // tokio's budget would suspend some keys, which would then miss the batch.
        let mut misses = pin!(unconstrained(misses));
        let mut sent = FuturesUnordered::new();
        let wakeup = Arc::new(Wakeup::default());
        let waker = Waker::from(wakeup.clone());
        let step = poll_fn(|cx| {
            wakeup.task.register(cx.waker());
            wakeup.is_due.store(false, SeqCst);
            if misses.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
                return Poll::Ready(());
            }
            if !wakeup.is_due.load(SeqCst) {
                sent.extend(self.flush(batch));
            }
            while sent.poll_next_unpin(cx) == Poll::Ready(Some(())) {}
            Poll::Pending
        });
        step.await;
    }

    /// Empties the queues, and returns their calls and loads.
    fn flush<'a>(&'a self, batch: &'a Batch) -> Vec<BoxFuture<'a, ()>> {
        let mut work = Vec::new();
        let mut queues = batch.queues();
        for (peer, queue) in std::mem::take(&mut queues.calls) {
            for queue in into_calls(queue, |(get, _)| get.id.len() + get.key.len() + ENVELOPE_BYTES) {
                work.push(self.call_for(peer.clone(), queue).boxed());
            }
        }
        for (peer, queue) in std::mem::take(&mut queues.peeks) {
            for queue in into_calls(queue, |(id, _)| id.len() + ENVELOPE_BYTES) {
                work.push(self.peek_for(peer.clone(), queue).boxed());
            }
        }
        if !queues.pushes.is_empty() && !queues.is_push_scheduled {
            queues.is_push_scheduled = true;
            work.push(self.push_for(batch).boxed());
        }
        if let Some(loader) = self.loaders.batch.as_ref().filter(|_| queues.holds == 0 && !queues.loads.is_empty()) {
            work.push(self.load_for(loader, std::mem::take(&mut queues.loads)).boxed());
        }
        work
    }

    /// Sends `get` to `peer`. Returns `None` if there is no reply.
    pub(super) async fn send_get(&self, peer: &Participant, get: &Get, batch: Option<&Batch>) -> Option<Found> {
        if let Some(batch) = batch {
            let (sender, reply) = oneshot::channel();
            batch.queues().calls.entry(peer.clone()).or_default().push((get.clone(), sender));
            if let Some(found) = reply.await.ok()? {
                return Some(found);
            }
        }
        self.call(peer, &get.id, get, self.shared().context.config.request_timeout).await
    }

    /// Runs a loader on this node.
    pub(super) async fn load_here(&self, get: &Get, batch: Option<&Batch>) -> Loaded {
        let Some(batch) = batch.filter(|_| self.loaders.batch.is_some()) else {
            return self.load_one(get).await;
        };
        let (sender, loaded) = oneshot::channel();
        batch.queues().loads.push((get.clone(), sender));
        loaded.await.unwrap_or_else(|_| Err(self.not_running()))
    }

    /// Gets the values of `queue` from `peer`, in as many calls as their size requires.
    async fn call_for(&self, peer: Participant, mut queue: Queue<Get, Option<Found>>) {
        let mut count = queue.len();
        while !queue.is_empty() {
            // The last ones go first, because a full cache has evicted the first ones.
            let part = queue.split_off(queue.len().saturating_sub(count));
            let gets = GetMany(part.iter().map(|(get, _)| get.clone()).collect());
            let replies = self.call(&peer, &[], &gets, self.shared().context.config.request_timeout).await;
            let Some(replies) = replies else { return };
            count = fitting_values(&replies);
            for (place, ((get, sender), reply)) in part.into_iter().zip(replies).enumerate() {
                // A first value that does not fit needs a call of its own.
                if reply.is_some() || place == 0 {
                    let _ = sender.send(reply);
                } else {
                    queue.push((get, sender));
                }
            }
        }
    }

    async fn peek_for(&self, peer: Participant, mut queue: Queue<Bytes, Found>) {
        while !queue.is_empty() {
            let ids = queue.iter().map(|(id, _)| id.clone()).collect();
            let peek = PeekMany { ids, group: self.group().digest, is_search: true };
            let reply = self.call(&peer, &[], &peek, self.neighbour_timeout()).await.flatten();
            let Some(values) = reply.filter(|values| (1..=queue.len()).contains(&values.len())) else { return };
            for ((_, sender), found) in queue.drain(..values.len()).zip(values) {
                let _ = sender.send(found);
            }
        }
    }

    async fn push_for(&self, batch: &Batch) {
        // The delay is bounded, because another reader, or even a loader of this batch, may be waiting for one of the values.
        let delay = batch.began.elapsed().min(self.shared().context.config.profile.hedge_after / 3);
        let _ = timeout(delay, batch.loading.subscribe().wait_for(|loading| *loading == 0).map(drop)).await;
        let pushes = {
            let mut queues = batch.queues();
            queues.is_push_scheduled = false;
            std::mem::take(&mut queues.pushes)
        };
        let mut calls = Vec::new();
        for (owner, queue) in &pushes {
            let values = queue.iter().map(|(value, _)| self.pushed(owner, value));
            calls.extend(into_calls(values, Pushed::size_bytes).into_iter().map(|values| self.push(owner, values)));
        }
        // The read of each key resumes when its sender in `pushes` is dropped.
        join_all(calls).await;
    }

    async fn load_for(&self, loader: &Loader, queue: Queue<Get, Loaded>) {
        let slot = self.await_slot(&Vec::from_iter(queue.iter().map(|(get, _)| get.clone()))).await;
        // A key is here twice if it was invalidated between two mentions.
        let mut by_id = BTreeMap::new();
        for (get, sender) in queue.into_iter().filter(|(_, sender)| !sender.is_closed()) {
            by_id.entry(get.id.clone()).or_insert((get, Vec::new())).1.push(sender);
        }
        let (gets, senders): (Vec<_>, Vec<_>) = by_id.into_values().unzip();
        let results = match slot {
            Ok(_) if gets.is_empty() => return,
            Ok(slot) => self.run_loader(loader, &gets, slot).await,
            Err(error) => vec![Some(Err(error)); gets.len()],
        };
        let answers = gets.iter().zip(results).zip(senders).map(|((get, loaded), senders)| async move {
            let loaded = match loaded {
                Some(loaded) => loaded,
                None => self.load_one(get).boxed().await,
            };
            for sender in senders {
                let _ = sender.send(loaded.clone());
            }
        });
        join_all(answers).await;
    }
}

/// Estimates how many values such as these fit into one reply.
fn fitting_values(replies: &[Option<Found>]) -> usize {
    let bytes: usize = replies.iter().flatten().map(Found::size_bytes).sum();
    let usual_bytes = bytes.div_ceil(replies.iter().flatten().count().max(1));
    value::BYTES_MAX.checked_div(usual_bytes).unwrap_or(0).max(1)
}
