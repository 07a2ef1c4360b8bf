//! The instances of one type of actors on one node.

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
    orders::{Left, Order, Told, place_of, places},
};
use crate::{
    client::{Client, text_of},
    core::membership::View,
    key::{Key, NodeName},
    provider::{BoxError, Handlers},
    runtime::Shared,
};

/// Time between two looks at which instances are idle, or belong on another node.
const TEND_INTERVAL: Duration = Duration::from_millis(500);
/// How long a new instance waits for what the one before it hands over.
const GIVE_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node waits for an instance to hand over, and then for its end.
const END_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a node that starts an instance may keep another one waiting that wants it. Two that start one for the same key wait for
/// each other.
const BUSY_TIMEOUT: Duration = Duration::from_millis(200);
/// A node that has given an instance up waits for so long to learn why, before it starts one again.
const GIVEN_UP_FOR: Duration = Duration::from_secs(10);
/// How long a node that stops hands its instances over.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause before it tries again where that failed.
const LEAVE_PAUSE: Duration = Duration::from_millis(100);
/// So many instances move at once.
const MOVES_AT_ONCE: usize = 32;

/// The node of a host.
pub(crate) struct Home {
    pub(crate) shared: Weak<Shared>,
    /// The instances end with it.
    pub(crate) supervisor: ActorCell,
}

/// What a node does with a host, whatever the type of its actors.
#[async_trait]
pub(crate) trait Hosting: Send + Sync {
    /// Adds the answers to what callers and other nodes send to these actors.
    fn answering(self: Arc<Self>, handlers: Handlers) -> Handlers;
    /// The node runs.
    fn settle(&self, home: Home);
    /// Ends idle instances, and moves those that belong on another node. Never returns.
    async fn tend(self: Arc<Self>);
    /// Gives all instances to other nodes, because this one stops.
    async fn leave(&self);
}

/// The instances of one type of actors on one node.
pub(crate) struct Host<A: KeyActor> {
    make: Box<dyn Fn() -> A + Send + Sync>,
    home: OnceLock<Home>,
    slots: Mutex<BTreeMap<Key, Arc<RwLock<Slot<A>>>>>,
    /// The node stops, and starts no instance any more.
    is_closed: AtomicBool,
}

/// What this node has for one key.
struct Slot<A: KeyActor> {
    running: Option<Running<A>>,
    /// What an instance left, until another node has taken it over.
    left: Option<Left>,
    /// The node that has taken the instance from here, and when. This one may not know that node yet.
    given: Option<(NodeName, Duration)>,
}

struct Running<A: KeyActor> {
    actor: ActorRef<A::Msg>,
    fence: u64,
    /// When it was last used, in milliseconds since the node began. Each request that it works on has a clone.
    used: Arc<AtomicU64>,
}

impl<A: KeyActor> Slot<A> {
    fn running(&self) -> Option<&Running<A>> {
        self.running.as_ref().filter(|running| ACTIVE_STATES.contains(&running.actor.get_status()))
    }

    /// Whether another node has the instance, although this one may not know yet that it belongs there.
    fn is_given(&self, shared: &Shared) -> bool {
        self.given.as_ref().is_some_and(|(to, at)| {
            let view = shared.lookup.view.load();
            let is_gone = view.member(to).is_some() && !view.is_staying(to);
            !is_gone && shared.context.uptime() < *at + GIVEN_UP_FOR
        })
    }

    fn is_empty(&self, shared: &Shared) -> bool {
        self.running().is_none() && self.left.is_none() && !self.is_given(shared)
    }

    /// Ends the instance, if there is one. Returns what it left.
    async fn end(&mut self) -> Option<Left> {
        let Some(running) = self.running.take() else { return self.left.take() };
        let (reply, replied) = oneshot::channel();
        let is_asked = A::hand_over(reply.into()).is_some_and(|message| running.actor.send_message(message).is_ok());
        let memory = if is_asked { tokio::time::timeout(END_TIMEOUT, replied).await.ok() } else { None };
        let memory = memory.and_then(Result::ok).and_then(|memory| serde_json::to_value(memory).ok());
        if running.actor.stop_and_wait(None, Some(END_TIMEOUT)).await.is_err() {
            running.actor.kill();
        }
        Some(Left { fence: running.fence, memory })
    }
}

impl<A: KeyActor> Host<A> {
    pub(crate) fn new(make: impl Fn() -> A + Send + Sync + 'static) -> Self {
        let slots = Mutex::default();
        Self { make: Box::new(make), home: OnceLock::new(), slots, is_closed: AtomicBool::new(false) }
    }

    async fn answer(self: Arc<Self>, key: Key, order: Order<A>) -> Result<Told<A>, BoxError> {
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
                Ok(Told::GaveUp(to_its_end(&shared, end).await?))
            }
            Order::TakeOver(_) if self.is_closed.load(Ordering::Acquire) => Ok(Told::Elsewhere),
            Order::TakeOver(left) => {
                let node = shared.clone();
                to_its_end(&shared, async move { self.start(&node, &key, Some(left)).await }).await??;
                Ok(Told::TakenOver)
            }
        }
    }

    async fn ask(self: Arc<Self>, shared: &Arc<Shared>, key: Key, request: A::Request) -> Result<Told<A>, BoxError> {
        let slot = self.slot(&key);
        loop {
            let held = slot.read().await;
            if let Some(running) = held.running() {
                let (reply, replied) = oneshot::channel();
                let used = running.used.clone();
                running.actor.send_message(A::message(request, reply.into())).map_err(|_| "the actor has ended")?;
                // Who ends the instance lets it answer what it has got.
                drop(held);
                let reply = replied.await;
                used.store(uptime_ms(shared), Ordering::Relaxed);
                return Ok(Told::Reply(reply.map_err(|_| "the actor ended before it replied")?));
            }
            let is_given = held.is_given(shared);
            drop(held);
            if is_given || !self.is_place(shared, &shared.lookup.view.load(), &key) {
                return Ok(Told::Elsewhere);
            }
            let (host, node, key) = (self.clone(), shared.clone(), key.clone());
            to_its_end(shared, async move { host.start(&node, &key, None).await }).await??;
        }
    }

    /// Starts the instance of `key`, unless it runs or no longer belongs here. `left`: what another node has sent of the one
    /// before it.
    async fn start(&self, shared: &Arc<Shared>, key: &Key, left: Option<Left>) -> Result<(), BoxError> {
        let slot = self.slot(key);
        let mut slot = slot.write().await;
        if slot.running().is_some() {
            debug!(%key, actor = A::NAME, "it runs here already");
            return Ok(());
        }
        let known = left.into_iter().chain(slot.left.take()).max_by_key(|left| left.fence);
        let before = match known {
            Some(left) => left,
            None => match self.take_from_others(shared, key).await {
                left if self.is_place(shared, &shared.lookup.view.load(), key) => left,
                // The place has changed meanwhile, and the new one may be starting an instance, too.
                left => {
                    slot.left = Some(left).filter(|left| left.memory.is_some());
                    return Ok(());
                }
            },
        };
        let memory = before.memory.clone().map(serde_json::from_value).transpose().map_err(|error| {
            format!("what the instance of another version of the program has left cannot be read: {error}")
        })?;
        let fence = fence_after(before.fence, shared.context.world.unix_ms(), shared.context.rng().random());
        let home = self.home.get().expect("there is a node");
        let activation = Activation { key: key.clone(), fence, memory };
        let started = Actor::spawn_linked(None, (self.make)(), activation, home.supervisor.clone()).await;
        let (actor, _) = started.map_err(|error| {
            // The next try begins with it.
            slot.left = Some(before);
            format!("the actor did not start: {error}")
        })?;
        slot.given = None;
        slot.running = Some(Running { actor, fence, used: Arc::new(AtomicU64::new(uptime_ms(shared))) });
        Ok(())
    }

    /// Has the nodes that may have had the instance until now end it. Returns what it left.
    async fn take_from_others(&self, shared: &Arc<Shared>, key: &Key) -> Left {
        let Ok(text) = text_of(&Order::<A>::GiveUp(shared.context.name.clone())) else { return Left::default() };
        let client = Client::new(shared.clone());
        let asked = earlier_places(shared, key).into_iter().map(|node| {
            let (client, text) = (&client, text.clone());
            async move { client.call_at::<Order<A>>(&node, key, text).await }
        });
        let asked = asked.map(|told| tokio::time::timeout(GIVE_UP_TIMEOUT, told));
        let told = futures::future::join_all(asked).await.into_iter().flatten().flatten();
        let left = told.filter_map(|told| if let Ok(Told::GaveUp(left)) = told { left } else { None });
        left.max_by_key(|left| left.fence).unwrap_or_default()
    }

    /// Ends the instance of `key`, and gives what it leaves to the node on which the next one belongs.
    async fn move_away(&self, shared: &Arc<Shared>, key: &Key) {
        let slot = self.slot(key);
        let mut held = slot.write().await;
        let view = shared.lookup.view.snapshot();
        if self.is_place(shared, &view, key) {
            return;
        }
        let Some(left) = held.end().await.filter(|left| left.memory.is_some()) else { return };
        // The other node may ask for it before it gets it.
        held.left = Some(left.clone());
        let Some(next) = places(&view, key).find(|name| **name != shared.context.name).cloned() else { return };
        // Until it has answered, this node starts none.
        let given = (next.clone(), shared.context.uptime());
        held.given = Some(given.clone());
        drop(held);
        let is_taken = self.give(shared, &next, key, left).await;
        let mut held = slot.write().await;
        held.given.take_if(|to| *to == given);
        if let Some(fence) = is_taken {
            held.left.take_if(|left| left.fence == fence);
        }
    }

    /// Sends `next` what an instance left. Returns its number if nothing of it is to be kept here.
    async fn give(&self, shared: &Arc<Shared>, next: &NodeName, key: &Key, left: Left) -> Option<u64> {
        let fence = left.fence;
        let error = match text_of(&Order::<A>::TakeOver(left)) {
            Ok(text) => match Client::new(shared.clone()).call_at::<Order<A>>(next, key, text).await {
                Ok(Ok(Told::TakenOver)) => None,
                // It can be reached again, or is about to stop, too.
                Err(_) | Ok(Ok(_)) => return None,
                Ok(Err(error)) => Some(error),
            },
            Err(error) => Some(error),
        };
        if let Some(error) = error {
            warn!(%key, actor = A::NAME, to = %next, %error, "what the actor handed over is lost");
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
            debug!(%key, actor = A::NAME, "nobody asks it any more");
            let _ = running.actor.stop_and_wait(None, Some(END_TIMEOUT)).await;
        }
    }

    /// Whether the instance of `key` belongs here.
    fn is_place(&self, shared: &Shared, view: &View, key: &Key) -> bool {
        !self.is_closed.load(Ordering::Acquire) && place_of(view, key).as_ref() == Some(&shared.context.name)
    }

    fn shared(&self) -> Option<Arc<Shared>> {
        self.home.get()?.shared.upgrade()
    }

    fn slots(&self) -> MutexGuard<'_, BTreeMap<Key, Arc<RwLock<Slot<A>>>>> {
        self.slots.lock().expect("nothing panics under this lock")
    }

    fn slot(&self, key: &Key) -> Arc<RwLock<Slot<A>>> {
        let empty = || Arc::new(RwLock::new(Slot { running: None, left: None, given: None }));
        self.slots().entry(key.clone()).or_insert_with(empty).clone()
    }

    /// The keys with something to look after.
    fn keys(&self, shared: &Shared) -> Vec<Key> {
        let mut keys = Vec::new();
        self.slots().retain(|key, slot| {
            // Who holds the lock is about to change something.
            if !slot.try_read().is_ok_and(|slot| slot.running().is_none() && slot.left.is_none()) {
                keys.push(key.clone());
            }
            Arc::strong_count(slot) > 1 || !slot.try_read().is_ok_and(|slot| slot.is_empty(shared))
        });
        keys
    }
}

#[async_trait]
impl<A: KeyActor> Hosting for Host<A> {
    fn answering(self: Arc<Self>, handlers: Handlers) -> Handlers {
        handlers.on_any_key(move |key, order| self.clone().answer(key, order))
    }

    fn settle(&self, home: Home) {
        let _ = self.home.set(home);
    }

    async fn tend(self: Arc<Self>) {
        loop {
            tokio::time::sleep(TEND_INTERVAL).await;
            let Some(shared) = self.shared() else { return };
            let (host, shared) = (&self, &shared);
            let tended = stream::iter(self.keys(shared)).for_each_concurrent(MOVES_AT_ONCE, |key| async move {
                if host.is_place(shared, &shared.lookup.view.load(), &key) {
                    host.end_if_idle(shared, &key).await;
                } else {
                    host.move_away(shared, &key).await;
                }
            });
            tended.await;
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
                    .for_each_concurrent(MOVES_AT_ONCE, |key| {
                        let shared = &shared;
                        async move { self.move_away(shared, &key).await }
                    })
                    .await;
                tokio::time::sleep(LEAVE_PAUSE).await;
            }
        };
        if tokio::time::timeout(LEAVE_TIMEOUT, moved).await.is_err() {
            warn!(actor = A::NAME, "not all actors could be handed over");
        }
    }
}

/// The nodes that may have the instance of `key` although it belongs here: the next ones on the ring had it before this one
/// came, and those that are about to go had it until a moment ago.
fn earlier_places(shared: &Shared, key: &Key) -> Vec<NodeName> {
    let view = shared.lookup.view.load();
    let me = &shared.context.name;
    let next = view.ring().walk(key).filter(|name| *name != me && view.is_alive(name)).take(2).cloned();
    let mut places: Vec<NodeName> = next.collect();
    let going = view.alive().filter(|member| member.is_eligible() && !view.is_staying(&member.name));
    places.extend(going.map(|member| member.name.clone()).filter(|name| name != me));
    places.sort_unstable();
    places.dedup();
    places
}

/// The result of `work`, which goes on to its end even if nobody waits for it any more: what an instance left would be lost
/// otherwise.
///
/// # Errors
/// The node stops.
fn to_its_end<T: Send + 'static>(
    shared: &Shared,
    work: impl Future<Output = T> + Send + 'static,
) -> BoxFuture<'static, Result<T, BoxError>> {
    let (ended, end) = oneshot::channel();
    shared.context.spawn(async move {
        let _ = ended.send(work.await);
    });
    end.map(|end| end.map_err(|_| "the node stops".into())).boxed()
}

/// A number above `before`, and above those of earlier milliseconds. `chance` tells apart what two nodes start at once.
fn fence_after(before: u64, unix_ms: u64, chance: u16) -> u64 {
    unix_ms.max((before >> 16) + 1) << 16 | u64::from(chance)
}

fn uptime_ms(shared: &Shared) -> u64 {
    u64::try_from(shared.context.uptime().as_millis()).unwrap_or(u64::MAX)
}
