//! Shopping carts in memory. Half of them are `#[actor]`s. The others acknowledge an item, and then book it with a message to themselves.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use datad_gossip::{
    Activation, Client, KeyActor, actor,
    key::Key,
    ractor::{self, Actor, ActorProcessingErr, ActorRef, RpcReplyPort},
};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::availability;
use crate::{
    env::{
        Application,
        Disturbance::{self, Crash, Etcd, Machine, Network, Pause, Split},
        Env, Release, job,
    },
    model::Violation,
    script::{Fault, FaultKind, Script},
};

const BUSY_CARTS: u32 = 12;
/// More than move at once from each of three nodes, and more waiting calls than a connection has streams.
const CROWD: u32 = 1_500;
/// How long a call may take during deployments.
const CALL_MAX: Duration = Duration::from_secs(8);
/// A pause of this length ends within the grace period.
const SHORT_PAUSE: Duration = Duration::from_secs(10);
/// A machine that runs for this long between two stalls gets a heartbeat to its peers.
const RETURN: Duration = Duration::from_secs(1);
/// A slow machine polls about 60 tasks each time it runs. If its runs are further apart than this, it cannot keep up with its peers.
const HARDLY_RUNS: Duration = Duration::from_secs(1);

type Items = BTreeSet<u64>;

/// What a script must not cost.
#[derive(Clone, Copy)]
struct Expected {
    /// No cart ever lacks an item.
    always_whole: bool,
    /// No cart lacks an item once its instances have met.
    finally_whole: bool,
    /// Some machine runs so rarely that it may send no packet for a whole grace period. A reported loss of state is acceptable then.
    may_fall_silent: bool,
}

#[derive(Default)]
struct Acknowledged(BTreeMap<u32, Items>);

/// The clients of all processes so far.
#[derive(Default)]
struct Clients(Vec<Client>);

#[derive(Serialize, Deserialize)]
enum Request {
    /// An item, with a price and a picture that follow from it.
    Add(u64, f64, Bytes),
    List,
    /// Gets no reply.
    Listen,
}

enum Message {
    Ask(Request, RpcReplyPort<Items>),
    Book(u64),
    HandOver(RpcReplyPort<Items>),
}

impl ractor::Message for Message {}

/// A cart, which becomes idle soon if it is `BRIEF`.
struct Cart<const BRIEF: bool = false>;

#[derive(Default)]
struct State {
    items: Items,
    listeners: Vec<RpcReplyPort<Items>>,
    has_handed_over: bool,
}

impl<const BRIEF: bool> Actor for Cart<BRIEF> {
    type Msg = Message;
    type State = State;
    type Arguments = Activation<Items>;

    async fn pre_start(&self, _: ActorRef<Message>, start: Activation<Items>) -> Result<State, ActorProcessingErr> {
        Ok(State { items: start.memory.unwrap_or_default(), ..State::default() })
    }

    async fn handle(
        &self,
        me: ActorRef<Message>,
        message: Message,
        state: &mut State,
    ) -> Result<(), ActorProcessingErr> {
        let env = Env::current();
        env.judge(Violation::unless(!state.has_handed_over, 49, || "a message follows hand_over".to_owned()));
        match message {
            Message::Ask(Request::Add(item, got_price, got_picture), reply) => {
                let is_same = got_price.to_bits() == price(item).to_bits() && got_picture == picture(item);
                env.judge(Violation::unless(is_same, 49, || format!("item {item} has changed on its way")));
                env.think(Duration::from_millis(150)).await;
                me.cast(Message::Book(item)).map_err(|_| "the mailbox is closed")?;
                let _ = reply.send(state.items.clone());
            }
            Message::Ask(Request::List, reply) => drop(reply.send(state.items.clone())),
            Message::Ask(Request::Listen, reply) => state.listeners.push(reply),
            Message::Book(item) => {
                state.items.insert(item);
            }
            Message::HandOver(reply) => {
                state.has_handed_over = true;
                let _ = reply.send(state.items.clone());
            }
        }
        Ok(())
    }
}

impl<const BRIEF: bool> KeyActor for Cart<BRIEF> {
    type Request = Request;
    type Reply = Items;
    type Memory = Items;
    const NAME: &'static str = if BRIEF { "brief-cart" } else { "cart" };
    const IDLE: Duration = Duration::from_secs(if BRIEF { 1 } else { 3_600 });

    fn message(request: Request, reply: RpcReplyPort<Items>) -> Message {
        Message::Ask(request, reply)
    }

    fn hand_over(reply: RpcReplyPort<Items>) -> Option<Message> {
        Some(Message::HandOver(reply))
    }

    fn merge(newer: Items, older: Items) -> Option<Items> {
        Some(&newer | &older)
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Basket(Items);

#[actor(name = "basket", id = u32)]
impl Basket {
    const IDLE: Duration = Duration::from_secs(3_600);

    /// Returns the earlier items.
    async fn add(&mut self, item: u64) -> Items {
        Env::current().think(Duration::from_millis(150)).await;
        let before = self.0.clone();
        self.0.insert(item);
        before
    }

    async fn list(&self) -> Items {
        self.0.clone()
    }

    fn merge(newer: Self, older: Self) -> Option<Self> {
        Some(Self(&newer.0 | &older.0))
    }
}

impl Expected {
    fn of(script: &Script) -> Self {
        let machines = script.machines();
        let triggered = script.triggers.iter().filter_map(|trigger| trigger.kind.fault(&machines[0], machines.clone()));
        let kinds: Vec<FaultKind> = script.faults.iter().map(|fault| fault.kind.clone()).chain(triggered).collect();
        let count = |is: fn(&FaultKind) -> bool| kinds.iter().filter(|kind| is(kind)).count();
        let crashes = count(|kind| Disturbance::of(kind) == Some(Crash));
        let splits = count(|kind| matches!(Disturbance::of(kind), Some(Network | Etcd | Pause)));
        let stops =
            count(|kind| matches!(kind, FaultKind::Leave { .. } | FaultKind::Drain { .. } | FaultKind::Roll { .. }));
        let short_stalls = script.faults.iter().filter(|fault| is_short_stall(fault, script)).count();
        // A node that stops while it is cut off has nobody to hand over to.
        let finally_whole = crashes == 0 && (splits == 0 || stops == 0);
        let may_fall_silent =
            kinds.iter().any(|kind| matches!(kind, FaultKind::Slow { every, .. } if *every > HARDLY_RUNS));
        Self { finally_whole, always_whole: finally_whole && splits == short_stalls, may_fall_silent }
    }

    fn is_always_whole(self, env: &Env) -> bool {
        self.always_whole && !(self.may_fall_silent && total(env, Client::actor_state_losses) > 0)
    }
}

/// Returns whether `fault` stalls a machine without silencing it for a grace period, even together with the machine's other faults.
fn is_short_stall(fault: &Fault, script: &Script) -> bool {
    let (FaultKind::Pause { node } | FaultKind::Slow { node, .. }) = &fault.kind else { return false };
    let Some(lasts) = fault.lasts else { return false };
    let is_next = |other: &Fault| other != fault && (fault.at..fault.at + lasts + RETURN).contains(&other.at);
    let is_followed = script.faults.iter().any(|other| is_next(other) && other.kind.victims().contains(&node));
    !is_followed && (lasts <= SHORT_PAUSE || matches!(fault.kind, FaultKind::Slow { .. }))
}

/// Calls wait for the handover of a machine that hardly runs, however long that takes.
pub(super) fn must_stay_available(script: &Script) -> bool {
    availability::applies(script) && !Expected::of(script).may_fall_silent
}

pub(super) fn application(script: &Script) -> Application {
    let expected = Expected::of(script);
    let mut workloads = vec![job(async move |client, env| shop(&client, &env, expected).await); 2];
    match script.seed.unwrap_or(0) % 8 {
        _ if must_stay_available(script) => workloads.push(job(probe)),
        0 => workloads.push(job(async move |client, env| fill_many(&client, &env, expected).await)),
        1 => workloads.push(job(listen)),
        2 | 3 => workloads.push(job(toggle_hosting)),
        _ => {}
    }
    let setup = |node: datad_gossip::NodeBuilder, env: Env| {
        let client = node.client();
        tokio::spawn(async move {
            let client = client.get().await;
            env.record(|all: &mut Clients| all.0.extend(client));
        });
        node.actor(|| Cart::<false>).actor(|| Cart::<true>).in_memory::<Basket>()
    };
    let mut application = Application::new(Release { setup: Arc::new(setup), workloads });
    application.final_checks.push(job(async move |client, env| check_items(&client, &env, expected).await));
    application.final_checks.push(job(check_idle_stop));
    application
}

async fn shop(client: &Client, env: &Env, expected: Expected) {
    loop {
        env.think(Duration::from_millis(500)).await;
        add(client, env, env.random(0..BUSY_CARTS), expected).await;
    }
}

async fn probe(client: Client, env: Env) {
    let call = async || ask(&client, env.random(0..5 * BUSY_CARTS), Request::List).await;
    availability::probe(&env, "a call to an actor", call).await;
}

async fn fill_many(client: &Client, env: &Env, expected: Expected) {
    if env.machine() == 0 {
        join_all((0..CROWD).map(|cart| add(client, env, cart, expected))).await;
    }
}

async fn add(client: &Client, env: &Env, cart: u32, expected: Expected) {
    let item = env.unique_id();
    let began = env.elapsed();
    let before = env.record(|all: &mut Acknowledged| all.0.get(&cart).cloned().unwrap_or_default());
    let result = ask(client, cart, Request::Add(item, price(item), picture(item))).await;
    let took = env.elapsed() - began;
    let is_fine = (result.is_ok() && took <= CALL_MAX) || env.had(&[Crash, Split], Duration::ZERO);
    env.judge(Violation::unless(is_fine, 49, || format!("a call to cart {cart} took {took:?}: {result:?}")));
    if let Ok(items) = result {
        env.event(format_args!("cart {cart} got item {item} after {} others", items.len()));
        env.judge(check_whole(cart, &before, &items, expected.is_always_whole(env)));
        env.record(|all: &mut Acknowledged| all.0.entry(cart).or_default().insert(item));
    }
}

async fn listen(client: Client, env: Env) {
    if env.machine() == 0 {
        let listeners = join_all((0..CROWD).map(|number| ask(&client, number % BUSY_CARTS, Request::Listen)));
        let _ = timeout(CALL_MAX * 3, listeners).await;
    }
}

async fn toggle_hosting(client: Client, env: Env) {
    loop {
        env.think(Duration::from_secs(15)).await;
        client.set_hosting(env.chance(0.5));
    }
}

async fn check_items(client: &Client, env: &Env, expected: Expected) {
    let acknowledged = env.record(|all: &mut Acknowledged| all.0.clone());
    let carts = join_all(acknowledged.keys().map(|cart| ask(client, *cart, Request::List))).await;
    let losses = total(env, Client::actor_state_losses);
    // Only a node that outlives a crash can count it.
    let has_witness =
        !env.had(&[Crash], Duration::ZERO) || !env.had(&[Machine(env.machine()), Network, Etcd], Duration::ZERO);
    for ((cart, before), items) in acknowledged.iter().zip(carts) {
        let must_be_whole = expected.finally_whole || (losses == 0 && has_witness);
        env.judge(check_whole(*cart, before, &items.expect("the cluster has healed"), must_be_whole));
    }
    env.judge(Violation::unless(losses == 0 || !expected.is_always_whole(env), 48, || {
        format!("{losses} losses were counted, but nothing is lost")
    }));
}

async fn check_idle_stop(client: Client, env: Env) {
    client.actor::<Cart<true>>(&key(0)).ask(Request::List).await.expect("the cluster has healed");
    sleep(Cart::<true>::IDLE * 2).await;
    let stops = total(&env, Client::actor_idle_stops);
    env.judge(Violation::unless(stops == 1, 48, || format!("one idle stop was counted {stops} times")));
}

fn check_whole(cart: u32, acknowledged: &Items, items: &Items, must_be_whole: bool) -> Result<(), Violation> {
    Violation::unless(!must_be_whole || items.is_superset(acknowledged), 48, || {
        format!("cart {cart} has lost {:?}", acknowledged - items)
    })
}

fn total(env: &Env, count: fn(&Client) -> u64) -> u64 {
    env.record(|all: &mut Clients| all.0.iter().map(count).sum())
}

async fn ask(client: &Client, cart: u32, request: Request) -> anyhow::Result<Items> {
    Ok(match (cart % 2, request) {
        (1, Request::Add(item, ..)) => Basket::at(client, &cart).add(item).await?,
        (1, Request::List) => Basket::at(client, &cart).list().await?,
        (_, request) => client.actor::<Cart>(&key(cart)).ask(request).await?,
    })
}

fn key(cart: u32) -> Key {
    Key::escape(format!("https://[::1]/carts/{cart}")).expect("it is short")
}

fn price(item: u64) -> f64 {
    if item.is_multiple_of(20) { f64::NAN } else { item as f64 * 1.19 / 7.0 }
}

fn picture(item: u64) -> Bytes {
    vec![u8::MAX; if item.is_multiple_of(300) { 100_000 } else { 3 }].into()
}
