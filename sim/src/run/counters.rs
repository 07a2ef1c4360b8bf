//! A program at each node that answers messages to keys, and has an actor for each key, which counts.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use datad_gossip::{
    Activation, Client, KeyActor, MemberState, MessageError,
    key::Key,
    provider::{BoxError, Handlers, Message},
    ractor::{self, Actor, ActorProcessingErr, ActorRef, RpcReplyPort},
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde::{Deserialize, Serialize};

use crate::{
    cluster::Program,
    invariants::{s27_once, s30_one_actor},
    model::{Answer, RequestKind, Violation},
    script::Script,
};

/// The longest handler and `post_stop`, as a share of the request timeout: 3 s by default.
const PAUSE_SHARE: u32 = 20;

/// What the programs of all nodes have done, which none of them could know alone.
#[derive(Clone, Default)]
pub(super) struct Counters(Arc<Mutex<Seen>>);

#[derive(Default)]
struct Seen {
    /// How often each message was handled, by its number.
    handled: BTreeMap<u64, usize>,
    /// The machines on which actors of a key run.
    running: BTreeMap<Key, Vec<usize>>,
    /// The machines that have started before.
    started: BTreeSet<usize>,
    replies: BTreeSet<(Key, Count)>,
    /// Whether nodes agree on each other, and only come and go as they should: no actor may forget anything.
    is_orderly: bool,
    /// The largest count that a caller has got since then.
    counted: BTreeMap<Key, u64>,
    /// How many actors have begun with what another one handed over.
    moved: u64,
    request_timeout: Duration,
    violation: Option<Violation>,
}

impl Seen {
    fn blame(&mut self, judged: Result<(), Violation>) {
        self.violation = self.violation.take().or(judged.err());
    }
}

impl Counters {
    /// What nodes need to take part. In an orderly mass join, some newcomers have a later version of the actor or none,
    /// until a restart rolls them back.
    pub(super) fn program(&self, script: &Script, seed: u64) -> Program {
        let counters = self.clone();
        let pause_max = script.node.request_timeout.min(Duration::from_secs(60)) / PAUSE_SHARE;
        self.seen().request_timeout = script.node.request_timeout;
        let first_nodes = script.cluster.nodes - script.cluster.later;
        let is_mixed = script.is_orderly() && script.cluster.later > first_nodes;
        let equip = move |machine: usize, builder: datad_gossip::NodeBuilder| {
            let handling = counters.clone();
            let counting = counters.clone();
            let handlers = Handlers::new().on(move |key, order| {
                handling.handle(&key, &order);
                async move { Ok::<u64, BoxError>(order.0) }
            });
            let builder = builder.handlers(handlers);
            let is_first_start = counters.seen().started.insert(machine);
            let may_differ = is_mixed && is_first_start && machine >= first_nodes;
            match StdRng::seed_from_u64(seed.rotate_left(8) ^ machine as u64).random_range(0..4) {
                0 if may_differ => builder,
                1 if may_differ => {
                    builder.actor(move || Counter::<2> { machine, counters: counting.clone(), pause_max })
                }
                _ => builder.actor(move || Counter::<1> { machine, counters: counting.clone(), pause_max }),
            }
        };
        Program { equip: Some(Arc::new(equip)), workload: None }
    }

    /// Sends a message with this number to a key, or has the actor of the key count.
    pub(super) async fn ask(&self, client: &Client, number: u64, key: &Key, kind: RequestKind) -> Answer {
        if kind == RequestKind::Message {
            return match client.call(key, Order(number)).await {
                Ok(reply) if reply == number => Answer::Replied,
                Ok(reply) => Answer::BrokenOff(format!("message {number} got the reply to {reply}")),
                Err(error) => failed(error),
            };
        }
        let began = tokio::time::Instant::now();
        let before = self.seen().counted.get(key).copied().unwrap_or(0);
        match client.actor::<Counter<1>>(key).ask(()).await {
            Ok(reply) => {
                self.counted(key, before, reply);
                Answer::Replied
            }
            Err(error) => {
                let view = client.view();
                let mut seen = self.seen();
                if seen.is_orderly && view.member(view.me()).is_some_and(|me| me.state == MemberState::Serving) {
                    let timeout = seen.request_timeout;
                    seen.blame(s30_one_actor::check_failure(key, &error, began.elapsed(), timeout));
                }
                failed(error)
            }
        }
    }

    /// Checks what has happened since the last call. `is_formed`: from now on, nodes agree on each other. `is_orderly`: they only
    /// come and go as they should, which a branch may end.
    ///
    /// # Errors
    /// A message was handled twice, or the actors of a key are not as they should be.
    pub(super) fn check(&self, is_formed: bool, is_orderly: bool) -> Result<(), Violation> {
        let mut seen = self.seen();
        seen.is_orderly = is_orderly && (seen.is_orderly || is_formed);
        if seen.is_orderly {
            seen.running.iter().try_for_each(|(key, machines)| s30_one_actor::check_alone(key, machines))?;
        }
        seen.violation.take().map_or(Ok(()), Err)
    }

    /// How many actors have begun since the last call with what another one handed over.
    pub(super) fn take_moved(&self) -> u64 {
        std::mem::take(&mut self.seen().moved)
    }

    /// How many tasks the actors on this machine have: each has its own, and one that would move it.
    pub(super) fn tasks_at(&self, machine: usize) -> usize {
        self.seen().running.values().flatten().filter(|place| **place == machine).count() * 2
    }

    fn handle(&self, key: &Key, order: &Order) {
        let mut seen = self.seen();
        let times = seen.handled.entry(order.0).or_default();
        *times += 1;
        let judged = s27_once::check("a program", key, *times);
        seen.blame(judged);
    }

    fn counted(&self, key: &Key, before: u64, reply: Count) {
        let mut seen = self.seen();
        let is_new = seen.replies.insert((key.clone(), reply));
        seen.blame(s30_one_actor::check_reply(key, reply.fence, is_new));
        if seen.is_orderly {
            seen.blame(s30_one_actor::check_memory(key, before, reply.count));
            let largest = seen.counted.entry(key.clone()).or_default();
            *largest = reply.count.max(*largest);
        }
    }

    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.0.lock().expect("nothing panics while it holds this lock")
    }
}

fn failed(error: MessageError) -> Answer {
    match error {
        MessageError::Route(error) => Answer::Error(error),
        error => Answer::BrokenOff(error.to_string()),
    }
}

/// A message with a number of its own, which must not be handled twice.
#[derive(Serialize, Deserialize)]
struct Order(u64);

impl Message for Order {
    type Reply = u64;
    const NAME: &'static str = "order";
}

/// The actor of a key.
struct Counter<const VERSION: u16> {
    pause_max: Duration,
    machine: usize,
    counters: Counters,
}

/// What it replies, and leaves to the next one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Count {
    fence: u64,
    count: u64,
}

enum ToCounter {
    Count(RpcReplyPort<Count>),
    HandOver(RpcReplyPort<Count>),
}

impl ractor::Message for ToCounter {}

struct State {
    rng: StdRng,
    key: Key,
    now: Count,
    machine: usize,
    counters: Counters,
}

impl State {
    /// Takes up to `longest` with this probability, and otherwise a hundredth of that.
    async fn work(&mut self, longest: Duration, probability: f64) {
        let longest = if self.rng.random_bool(probability) { longest } else { longest / 100 };
        tokio::time::sleep(longest.mul_f64(self.rng.random())).await;
    }
}

impl Drop for State {
    fn drop(&mut self) {
        let mut seen = self.counters.seen();
        let machines = seen.running.entry(self.key.clone()).or_default();
        if let Some(place) = machines.iter().position(|machine| *machine == self.machine) {
            machines.remove(place);
        }
    }
}

impl<const VERSION: u16> Actor for Counter<VERSION> {
    type Msg = ToCounter;
    type State = State;
    type Arguments = Activation<Count>;

    async fn pre_start(&self, _: ActorRef<ToCounter>, begin: Activation<Count>) -> Result<State, ActorProcessingErr> {
        let Activation { key, fence, memory, .. } = begin;
        let mut seen = self.counters.seen();
        seen.blame(s30_one_actor::check_begin(&key, fence, memory.map(|memory| memory.fence)));
        seen.running.entry(key.clone()).or_default().push(self.machine);
        if seen.is_orderly {
            let judged = s30_one_actor::check_alone(&key, &seen.running[&key]);
            seen.blame(judged);
        }
        seen.moved += u64::from(memory.is_some());
        drop(seen);
        let now = Count { fence, count: memory.map_or(0, |memory| memory.count) };
        Ok(State {
            rng: StdRng::seed_from_u64(fence),
            key,
            now,
            machine: self.machine,
            counters: self.counters.clone(),
        })
    }

    async fn handle(
        &self,
        _: ActorRef<ToCounter>,
        order: ToCounter,
        state: &mut State,
    ) -> Result<(), ActorProcessingErr> {
        state.work(self.pause_max, 0.1).await;
        let reply = match order {
            ToCounter::Count(reply) => {
                state.now.count += 1;
                reply
            }
            ToCounter::HandOver(reply) => reply,
        };
        let _ = reply.send(state.now);
        Ok(())
    }

    async fn post_stop(&self, _: ActorRef<ToCounter>, state: &mut State) -> Result<(), ActorProcessingErr> {
        state.work(self.pause_max, 0.5).await;
        Ok(())
    }
}

impl<const VERSION: u16> KeyActor for Counter<VERSION> {
    type Request = ();
    type Reply = Count;
    type Memory = Count;
    const NAME: &'static str = "counter";
    const VERSION: u16 = VERSION;

    fn message((): (), reply: RpcReplyPort<Count>) -> ToCounter {
        ToCounter::Count(reply)
    }

    fn hand_over(reply: RpcReplyPort<Count>) -> Option<ToCounter> {
        Some(ToCounter::HandOver(reply))
    }
}
