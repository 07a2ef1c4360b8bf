//! Hosts the local instances of one actor type.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use futures::{FutureExt, StreamExt, future::BoxFuture, stream};
use ractor::{ACTIVE_STATES, Actor, ActorCell, ActorRef};
use rand::RngExt;
use tokio::sync::{RwLock, oneshot};
use tracing::{debug, warn};

use super::{
    Activation, KeyActor,
    orders::{Handoff, Order, Outcome, candidates, host_of},
};
use crate::{
    client::{Client, text_of},
    core::membership::View,
    key::{Key, NodeName},
    provider::{BoxError, Handlers},
    runtime::Shared,
};

/// How often to look for idle or misplaced instances.
const SWEEP_INTERVAL: Duration = Duration::from_millis(500);
/// How long a new instance waits for its predecessor's state.
const GIVE_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for an instance's state, and again for it to stop.
const END_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a handoff request waits for a starting instance. Breaks the deadlock when two nodes start the same key.
const BUSY_TIMEOUT: Duration = Duration::from_millis(200);
/// After surrendering an instance, a node waits this long for its view to catch up before starting it again.
const REACTIVATION_DELAY: Duration = Duration::from_secs(10);
/// How long a stopping node spends handing off instances.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before retrying failed handoffs.
const LEAVE_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum concurrent handoffs.
const CONCURRENT_MOVES: usize = 32;

/// The node of a host.
pub(crate) struct Home {
    pub(crate) shared: Weak<Shared>,
    /// The instances stop with this supervisor.
    pub(crate) supervisor: ActorCell,
}

/// A type-erased [`Host`].
#[async_trait]
pub(crate) trait Hosting: Send + Sync {
    /// Registers the message handler for this actor type.
    fn register(self: Arc<Self>, handlers: Handlers) -> Handlers;
    /// Attaches the host to its running node.
    fn attach(&self, home: Home);
    /// Stops idle instances and moves misplaced ones, for as long as the node runs.
    async fn sweep(self: Arc<Self>);
    /// Hands off all instances before shutdown.
    async fn leave(&self);
}

/// The local instances of one actor type.
pub(crate) struct Host<A: KeyActor> {
    make: Box<dyn Fn() -> A + Send + Sync>,
    home: OnceLock<Home>,
    slots: Mutex<BTreeMap<Key, Arc<RwLock<Slot<A>>>>>,
    /// Set during shutdown, when no more instances may start.
    is_closed: AtomicBool,
}

/// The local state for one key.
struct Slot<A: KeyActor> {
    running: Option<Running<A>>,
    /// The state of a stopped instance, kept until another node accepts it.
    handoff: Option<Handoff>,
    /// The node that took over the instance, and when. It may not be in the local view yet.
    given: Option<(NodeName, Duration)>,
}

struct Running<A: KeyActor> {
    actor: ActorRef<A::Msg>,
    fence: u64,
    /// The time of last use, in milliseconds of node uptime. Each running request holds a clone.
    used: Arc<AtomicU64>,
}

impl<A: KeyActor> Slot<A> {
    fn running(&self) -> Option<&Running<A>> {
        self.running.as_ref().filter(|running| ACTIVE_STATES.contains(&running.actor.get_status()))
    }

    /// Returns whether another node has taken over, even if the local view does not show that yet.
    fn is_given(&self, shared: &Shared) -> bool {
        self.given.as_ref().is_some_and(|(to, at)| {
            let view = shared.lookup.view.load();
            let is_gone = view.member(to).is_some() && !view.is_staying(to);
            !is_gone && shared.context.uptime() < *at + REACTIVATION_DELAY
        })
    }

    fn is_empty(&self, shared: &Shared) -> bool {
        self.running().is_none() && self.handoff.is_none() && !self.is_given(shared)
    }

    /// Stops the instance, if any, and returns its state.
    async fn end(&mut self) -> Option<Handoff> {
        let Some(running) = self.running.take() else { return self.handoff.take() };
        let (reply, replied) = oneshot::channel();
        let is_asked = A::hand_over(reply.into()).is_some_and(|message| running.actor.send_message(message).is_ok());
        let memory = if is_asked { tokio::time::timeout(END_TIMEOUT, replied).await.ok() } else { None };
        let memory = memory.and_then(Result::ok).and_then(|memory| serde_json::to_value(memory).ok());
        if running.actor.stop_and_wait(None, Some(END_TIMEOUT)).await.is_err() {
            running.actor.kill();
        }
        Some(Handoff { fence: running.fence, memory })
    }
}

impl<A: KeyActor> Host<A> {
    pub(crate) fn new(make: impl Fn() -> A + Send + Sync + 'static) -> Self {
        let slots = Mutex::default();
        Self { make: Box::new(make), home: OnceLock::new(), slots, is_closed: AtomicBool::new(false) }
    }

    async fn handle(self: Arc<Self>, key: Key, order: Order<A>) -> Result<Outcome<A>, BoxError> {
        let shared = self.shared().ok_or("the node is starting or stopping")?;
        match order {
            Order::Ask(request) => self.ask(&shared, key, request).await,
            Order::GiveUp(to) => {
                let (slot, now) = (self.slot(&key), shared.context.uptime());
                let end = async move {
                    let mut slot = tokio::time::timeout(BUSY_TIMEOUT, slot.write()).await.ok()?;
                    slot.given = Some((to, now));
                    slot.end().await
                };
                Ok(Outcome::GaveUp(run_detached(&shared, end).await?))
            }
            Order::TakeOver(_) if self.is_closed.load(Ordering::Acquire) => Ok(Outcome::Elsewhere),
            Order::TakeOver(handoff) => {
                let node = shared.clone();
                run_detached(&shared, async move { self.start(&node, &key, Some(handoff)).await }).await??;
                Ok(Outcome::TakenOver)
            }
        }
    }

    async fn ask(self: Arc<Self>, shared: &Arc<Shared>, key: Key, request: A::Request) -> Result<Outcome<A>, BoxError> {
        let slot = self.slot(&key);
        loop {
            let held = slot.read().await;
            if let Some(running) = held.running() {
                let (reply, replied) = oneshot::channel();
                let used = running.used.clone();
                running.actor.send_message(A::message(request, reply.into())).map_err(|_| "the actor has ended")?;
                // Safe to unlock: a handoff is queued behind this request.
                drop(held);
                let reply = replied.await;
                used.store(uptime_ms(shared), Ordering::Relaxed);
                return Ok(Outcome::Reply(reply.map_err(|_| "the actor ended before it replied")?));
            }
            let is_given = held.is_given(shared);
            drop(held);
            if is_given || !self.is_host(shared, &shared.lookup.view.load(), &key) {
                return Ok(Outcome::Elsewhere);
            }
            let (host, node, key) = (self.clone(), shared.clone(), key.clone());
            run_detached(shared, async move { host.start(&node, &key, None).await }).await??;
        }
    }

    /// Starts the instance of `key`, unless it is running or belongs elsewhere. `handoff` is its predecessor's state.
    async fn start(&self, shared: &Arc<Shared>, key: &Key, handoff: Option<Handoff>) -> Result<(), BoxError> {
        let slot = self.slot(key);
        let mut slot = slot.write().await;
        if slot.running().is_some() {
            debug!(%key, actor = A::NAME, "the actor is already running");
            return Ok(());
        }
        let known = handoff.into_iter().chain(slot.handoff.take()).max_by_key(|handoff| handoff.fence);
        let before = match known {
            Some(handoff) => handoff,
            None => match self.take_from_others(shared, key).await {
                handoff if self.is_host(shared, &shared.lookup.view.load(), key) => handoff,
                // The host has changed, and the new one may be starting an instance too.
                handoff => {
                    slot.handoff = Some(handoff).filter(|handoff| handoff.memory.is_some());
                    return Ok(());
                }
            },
        };
        let memory =
            before.memory.clone().map(serde_json::from_value).transpose().map_err(|error| {
                format!("cannot parse the actor state, which may come from another version: {error}")
            })?;
        let fence = fence_after(before.fence, shared.context.world.unix_ms(), shared.context.rng().random());
        let home = self.home.get().expect("there is a node");
        let activation = Activation { key: key.clone(), fence, memory };
        let started = Actor::spawn_linked(None, (self.make)(), activation, home.supervisor.clone()).await;
        let (actor, _) = started.map_err(|error| {
            // Keep the state for the next attempt.
            slot.handoff = Some(before);
            format!("the actor did not start: {error}")
        })?;
        slot.given = None;
        slot.running = Some(Running { actor, fence, used: Arc::new(AtomicU64::new(uptime_ms(shared))) });
        Ok(())
    }

    /// Asks the possible previous hosts to stop the instance, and returns the newest state.
    async fn take_from_others(&self, shared: &Arc<Shared>, key: &Key) -> Handoff {
        let Ok(text) = text_of(&Order::<A>::GiveUp(shared.context.name.clone())) else { return Handoff::default() };
        let client = Client::new(shared.clone());
        let asked = previous_hosts(shared, key).into_iter().map(|node| {
            let (client, text) = (&client, text.clone());
            async move { client.call_at::<Order<A>>(&node, key, text).await }
        });
        let asked = asked.map(|outcome| tokio::time::timeout(GIVE_UP_TIMEOUT, outcome));
        let outcome = futures::future::join_all(asked).await.into_iter().flatten().flatten();
        let handoff =
            outcome.filter_map(|outcome| if let Ok(Outcome::GaveUp(handoff)) = outcome { handoff } else { None });
        handoff.max_by_key(|handoff| handoff.fence).unwrap_or_default()
    }

    /// Stops the instance of `key`, and sends its state to the next host.
    async fn move_away(&self, shared: &Arc<Shared>, key: &Key) {
        let slot = self.slot(key);
        let mut held = slot.write().await;
        let view = shared.lookup.view.snapshot();
        if self.is_host(shared, &view, key) {
            return;
        }
        let Some(handoff) = held.end().await.filter(|handoff| handoff.memory.is_some()) else { return };
        // The next host may ask for the state before it arrives.
        held.handoff = Some(handoff.clone());
        let Some(next) = candidates(&view, key).find(|name| **name != shared.context.name).cloned() else { return };
        // Start no instance here until the next host replies.
        let given = (next.clone(), shared.context.uptime());
        held.given = Some(given.clone());
        drop(held);
        let is_taken = self.give(shared, &next, key, handoff).await;
        let mut held = slot.write().await;
        held.given.take_if(|to| *to == given);
        if let Some(fence) = is_taken {
            held.handoff.take_if(|handoff| handoff.fence == fence);
        }
    }

    /// Sends the state to `next`. Returns its fencing token if the local copy can be discarded.
    async fn give(&self, shared: &Arc<Shared>, next: &NodeName, key: &Key, handoff: Handoff) -> Option<u64> {
        let fence = handoff.fence;
        let error = match text_of(&Order::<A>::TakeOver(handoff)) {
            Ok(text) => match Client::new(shared.clone()).call_at::<Order<A>>(next, key, text).await {
                Ok(Ok(Outcome::TakenOver)) => None,
                // Retry later: the node is unreachable or stopping.
                Err(_) | Ok(Ok(_)) => return None,
                Ok(Err(error)) => Some(error),
            },
            Err(error) => Some(error),
        };
        if let Some(error) = error {
            warn!(%key, actor = A::NAME, to = %next, %error, "handoff failed; the actor's state is lost");
        }
        Some(fence)
    }

    async fn end_if_idle(&self, shared: &Arc<Shared>, key: &Key) {
        let slot = self.slot(key);
        let Ok(mut slot) = slot.try_write() else { return };
        let is_idle = slot.running().is_some_and(|running| {
            let unused = uptime_ms(shared).saturating_sub(running.used.load(Ordering::Relaxed));
            Arc::strong_count(&running.used) == 1 && Duration::from_millis(unused) >= A::IDLE
        });
        if is_idle && let Some(running) = slot.running.take() {
            debug!(%key, actor = A::NAME, "stopping an idle actor");
            let _ = running.actor.stop_and_wait(None, Some(END_TIMEOUT)).await;
        }
    }

    /// Returns whether the instance of `key` belongs on this node.
    fn is_host(&self, shared: &Shared, view: &View, key: &Key) -> bool {
        !self.is_closed.load(Ordering::Acquire) && host_of(view, key).as_ref() == Some(&shared.context.name)
    }

    fn shared(&self) -> Option<Arc<Shared>> {
        self.home.get()?.shared.upgrade()
    }

    fn slots(&self) -> MutexGuard<'_, BTreeMap<Key, Arc<RwLock<Slot<A>>>>> {
        self.slots.lock().expect("nothing panics under this lock")
    }

    fn slot(&self, key: &Key) -> Arc<RwLock<Slot<A>>> {
        let empty = || Arc::new(RwLock::new(Slot { running: None, handoff: None, given: None }));
        self.slots().entry(key.clone()).or_insert_with(empty).clone()
    }

    /// Lists the keys with an instance or pending state, and prunes empty slots.
    fn keys(&self, shared: &Shared) -> Vec<Key> {
        let mut keys = Vec::new();
        self.slots().retain(|key, slot| {
            // A locked slot is about to change.
            if !slot.try_read().is_ok_and(|slot| slot.running().is_none() && slot.handoff.is_none()) {
                keys.push(key.clone());
            }
            Arc::strong_count(slot) > 1 || !slot.try_read().is_ok_and(|slot| slot.is_empty(shared))
        });
        keys
    }
}

#[async_trait]
impl<A: KeyActor> Hosting for Host<A> {
    fn register(self: Arc<Self>, handlers: Handlers) -> Handlers {
        handlers.on_any_key(move |key, order| self.clone().handle(key, order))
    }

    fn attach(&self, home: Home) {
        let _ = self.home.set(home);
    }

    async fn sweep(self: Arc<Self>) {
        loop {
            tokio::time::sleep(SWEEP_INTERVAL).await;
            let Some(shared) = self.shared() else { return };
            let (host, shared) = (&self, &shared);
            let swept = stream::iter(self.keys(shared)).for_each_concurrent(CONCURRENT_MOVES, |key| async move {
                if host.is_host(shared, &shared.lookup.view.load(), &key) {
                    host.end_if_idle(shared, &key).await;
                } else {
                    host.move_away(shared, &key).await;
                }
            });
            swept.await;
        }
    }

    async fn leave(&self) {
        self.is_closed.store(true, Ordering::Release);
        let Some(shared) = self.shared() else { return };
        let moved = async {
            loop {
                let keys = self.keys(&shared);
                if keys.is_empty() {
                    return;
                }
                stream::iter(keys)
                    .for_each_concurrent(CONCURRENT_MOVES, |key| {
                        let shared = &shared;
                        async move { self.move_away(shared, &key).await }
                    })
                    .await;
                tokio::time::sleep(LEAVE_RETRY_INTERVAL).await;
            }
        };
        if tokio::time::timeout(LEAVE_TIMEOUT, moved).await.is_err() {
            warn!(actor = A::NAME, "timed out handing off actors");
        }
    }
}

/// Lists the nodes that may still run the instance of `key`: its successors on the ring, and nodes that are leaving.
fn previous_hosts(shared: &Shared, key: &Key) -> Vec<NodeName> {
    let view = shared.lookup.view.load();
    let me = &shared.context.name;
    let next = view.ring().walk(key).filter(|name| *name != me && view.is_alive(name)).take(2).cloned();
    let mut candidates: Vec<NodeName> = next.collect();
    let going = view.alive().filter(|member| member.is_eligible() && !view.is_staying(&member.name));
    candidates.extend(going.map(|member| member.name.clone()).filter(|name| name != me));
    candidates.sort_unstable();
    candidates.dedup();
    candidates
}

/// Runs `work` to completion even if the caller is cancelled, so that no actor state is lost.
///
/// # Errors
/// The node is stopping.
fn run_detached<T: Send + 'static>(
    shared: &Shared,
    work: impl Future<Output = T> + Send + 'static,
) -> BoxFuture<'static, Result<T, BoxError>> {
    let (ended, end) = oneshot::channel();
    shared.context.spawn(async move {
        let _ = ended.send(work.await);
    });
    end.map(|end| end.map_err(|_| "the node is stopping".into())).boxed()
}

/// Returns a fencing token above `before` and above those of earlier milliseconds. `random` separates concurrent
/// starts.
fn fence_after(before: u64, unix_ms: u64, random: u16) -> u64 {
    unix_ms.max((before >> 16) + 1) << 16 | u64::from(random)
}

fn uptime_ms(shared: &Shared) -> u64 {
    u64::try_from(shared.context.uptime().as_millis()).unwrap_or(u64::MAX)
}
