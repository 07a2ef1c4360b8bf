//! A key actor with adjustable delays, and a load that checks its counts.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use datad_gossip::{
    Activation, Client, KeyActor,
    config::NodeConfig,
    key::Key,
    ractor::{Actor, ActorProcessingErr, ActorRef, Message, RpcReplyPort},
};
use futures::FutureExt;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{RwLock, oneshot},
    task::JoinSet,
    time::sleep,
};
use tokio_util::sync::CancellationToken;

use crate::common::{key, quick};

/// Settings under which a busy machine does not make nodes look dead.
pub(crate) fn patient() -> NodeConfig {
    let mut config = NodeConfig { request_timeout: Duration::from_secs(60), ..quick() };
    (config.profile.phi_threshold, config.profile.idle_timeout) = (40.0, Duration::from_secs(10));
    config.profile.hedge_after = Duration::from_secs(2);
    config
}

/// What the instances in one process share.
#[derive(Default)]
pub(crate) struct Probe {
    pub(crate) handle_time: Duration,
    pub(crate) stop_time: Duration,
    /// `Request::Wait` waits while this is locked.
    pub(crate) gate: RwLock<()>,
    pub(crate) running: Mutex<BTreeSet<Key>>,
    pub(crate) stopping: Mutex<BTreeSet<Key>>,
    pub(crate) saved: Mutex<BTreeMap<Key, u64>>,
}

/// With `SAVES`, it is idle at once, and keeps its count in `Probe::saved` instead of handing it over.
pub(crate) struct Counter<const VERSION: u16 = 1, const SAVES: bool = false>(pub(crate) Arc<Probe>);

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    Add(u64),
    Wait,
    Panic,
    /// Passes the rest of the list to the actor of its last key.
    Forward(Vec<Key>),
    /// Sends `CallBack` to the actor of this key.
    Call(Key),
    /// Replies from another task after `Probe::handle_time`, and concurrently calls the actor of this key.
    CallBack(Key),
}

/// JSON cannot carry this.
type Memory = BTreeMap<(u8, u8), u64>;

pub(crate) enum Msg {
    Request(Request, RpcReplyPort<u64>),
    HandOver(RpcReplyPort<Memory>),
}

impl Message for Msg {}

pub(crate) struct State {
    key: Key,
    count: u64,
    client: Client,
    probe: Arc<Probe>,
}

impl Drop for State {
    fn drop(&mut self) {
        self.probe.running.lock().unwrap().remove(&self.key);
    }
}

impl<const VERSION: u16, const SAVES: bool> Actor for Counter<VERSION, SAVES> {
    type Msg = Msg;
    type State = State;
    type Arguments = Activation<Memory>;

    async fn pre_start(&self, _: ActorRef<Msg>, start: Activation<Memory>) -> Result<State, ActorProcessingErr> {
        let mut running = self.0.running.lock().unwrap();
        // A failure here poisons the lock, and so fails all later starts.
        assert!(running.insert(start.key.clone()), "two instances of {}", start.key);
        let saved = self.0.saved.lock().unwrap().get(&start.key).copied().filter(|_| SAVES);
        let count = start.memory.as_ref().map(|memory| memory[&(0, 0)]).or(saved).unwrap_or(0);
        Ok(State { client: start.client(), key: start.key, count, probe: self.0.clone() })
    }

    async fn handle(&self, me: ActorRef<Msg>, message: Msg, state: &mut State) -> Result<(), ActorProcessingErr> {
        let (request, reply) = match message {
            Msg::Request(request, reply) => (request, reply),
            Msg::HandOver(reply) => return Ok(reply.send([((0, 0), state.count)].into())?),
        };
        match request {
            Request::Add(0) => {}
            Request::Add(amount) => {
                sleep(self.0.handle_time).await;
                state.count += amount;
            }
            Request::Wait => {
                tracing::warn!("it waits");
                drop(self.0.gate.read().await);
            }
            Request::Call(other) => {
                _ = state.client.actor::<Self>(&other).ask(Request::CallBack(state.key.clone())).await?
            }
            Request::CallBack(caller) => {
                tokio::spawn(sleep(self.0.handle_time).map(|()| reply.send(0)));
                return Ok(me.send_message(Msg::Request(Request::Forward(vec![caller]), oneshot::channel().0.into()))?);
            }
            Request::Panic => panic!("as requested"),
            Request::Forward(mut keys) => {
                if let Some(next) = keys.pop() {
                    state.client.actor::<Self>(&next).ask(Request::Forward(keys)).await?;
                }
            }
        }
        let _ = reply.send(state.count);
        Ok(())
    }

    async fn post_stop(&self, _: ActorRef<Msg>, state: &mut State) -> Result<(), ActorProcessingErr> {
        self.0.stopping.lock().unwrap().insert(state.key.clone());
        sleep(self.0.stop_time).await;
        self.0.saved.lock().unwrap().insert(state.key.clone(), state.count);
        Ok(())
    }
}

impl<const VERSION: u16, const SAVES: bool> KeyActor for Counter<VERSION, SAVES> {
    type Request = Request;
    type Reply = u64;
    type Memory = Memory;
    const NAME: &'static str = "counter";
    const VERSION: u16 = VERSION;
    const IDLE: Duration = if SAVES { Duration::ZERO } else { Duration::MAX };

    fn message(request: Request, reply: RpcReplyPort<u64>) -> Msg {
        Msg::Request(request, reply)
    }

    fn hand_over(reply: RpcReplyPort<Memory>) -> Option<Msg> {
        (!SAVES).then_some(Msg::HandOver(reply))
    }
}

pub(crate) fn keys(count: usize) -> impl Iterator<Item = Key> {
    (0..count).map(|number| key(&format!("counter/{number}")))
}

/// Adds `amount` to the first `count` counters, and returns their sum.
pub(crate) async fn add<A: KeyActor<Request = Request, Reply = u64>>(
    client: &Client,
    count: usize,
    amount: u64,
) -> u64 {
    let ask = |key| async move { client.actor::<A>(&key).ask(Request::Add(amount)).await.unwrap() };
    futures::future::join_all(keys(count).map(ask)).await.into_iter().sum()
}

/// Callers that keep adding. None of their calls may fail.
pub(crate) struct Load(JoinSet<u64>, CancellationToken);

impl Load {
    pub(crate) fn start(client: &Client, counters: usize, callers_each: usize) -> Self {
        let (mut callers, done) = (JoinSet::new(), CancellationToken::new());
        for key in (0..callers_each).flat_map(|_| keys(counters)) {
            let (counter, done) = (client.actor::<Counter>(&key), done.clone());
            callers.spawn(async move {
                let mut acknowledged = 0;
                while acknowledged == 0 || !done.is_cancelled() {
                    counter.ask(Request::Add(1)).await.unwrap();
                    acknowledged += 1;
                }
                acknowledged
            });
        }
        Self(callers, done)
    }

    /// Returns the number of acknowledged additions.
    pub(crate) async fn finish(self) -> u64 {
        self.1.cancel();
        self.0.join_all().await.into_iter().sum()
    }
}
