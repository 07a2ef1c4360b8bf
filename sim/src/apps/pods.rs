//! A cache and carts in the pods of a Deployment (54). Each drill has its own expectations.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use datad_gossip::{Cache, Client, MemberState, NodeBuilder, actor};
use futures::future::join_all;
use tokio::time::{sleep, timeout};

use crate::{
    env::{Application, Env, Release, job},
    model::Violation,
    script::{Script, draw::pods::Drill},
};
use serde::{Deserialize, Serialize};

const CARTS: u32 = 30;
const CALL_MAX: Duration = Duration::from_secs(5);

type Items = BTreeSet<u64>;

/// The items that a handler has seen.
#[derive(Default)]
struct Handled(Items);

#[derive(Default)]
struct Acknowledged(BTreeMap<u32, Items>);

/// The latest version of the price whose invalidation was acknowledged.
#[derive(Default)]
struct Invalidated(u64);

/// The clients of all processes so far.
#[derive(Default)]
struct Clients(Vec<Client>);

/// From when on each guarantee has to hold. `Duration::MAX` is never.
#[derive(Clone, Copy)]
struct Expected {
    drill: Drill,
    actors_answer: Duration,
    caches_answer: Duration,
    reads_are_current: Duration,
    /// The longest pause between two requests.
    interval: Duration,
}

impl Expected {
    fn of(script: &Script) -> Self {
        let drill = Drill::of_seed(script.seed.unwrap_or_default());
        let last_fault = script.faults.last().map_or(Duration::ZERO, |fault| fault.at);
        let after = |seconds| last_fault + Duration::from_secs(seconds);
        let [always, never] = [Duration::ZERO, Duration::MAX];
        let (actors_answer, caches_answer, reads_are_current) = match drill {
            Drill::SingleReplica | Drill::Rollouts | Drill::BadRelease => (always, always, always),
            Drill::Stranger | Drill::WitnessesLeave => (after(20), after(5), always),
            Drill::CutLink => (after(8), after(8), always),
            Drill::StopInPartition => (after(15), after(15), after(15)),
            Drill::LostReplies => (never, never, never),
            Drill::CutFromEtcd => (never, never, always),
            // Kubernetes kills a pod after 30 s.
            Drill::StopWithoutEtcd => (never, after(30), always),
            Drill::LongPartition => (after(645), after(645), after(645)),
        };
        let interval = Duration::from_millis(if drill == Drill::LongPartition { 4_000 } else { 500 });
        Self { drill, actors_answer, caches_answer, reads_are_current, interval }
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Cart(Items);

#[actor(name = "cart", id = u32)]
impl Cart {
    const IDLE: Duration = Duration::from_secs(3_600);

    /// Adds an item, if there is one, and returns all of them.
    async fn add(&mut self, item: Option<u64>) -> Items {
        let env = Env::current();
        if let Some(item) = item {
            let is_first = env.record(|handled: &mut Handled| handled.0.insert(item));
            env.judge(Violation::unless(is_first, 27, || format!("the call with item {item} was handled twice")));
            self.0.insert(item);
            env.think(Duration::from_millis(200)).await;
        }
        self.0.clone()
    }
}

pub(super) fn application(script: &Script) -> Application {
    let expected = Expected::of(script);
    let shoppers = if expected.drill == Drill::LostReplies { 10 } else { 2 };
    let mut workloads = vec![job(async move |client, env| start(&client, &env, expected).await)];
    workloads.extend(vec![job(async move |client, env| shop(&client, &env, expected).await); shoppers]);
    workloads.push(job(async move |client, env| read(&client, &env, expected).await));
    workloads.push(job(async move |client, env| write(&client, &env, expected).await));
    let mut application = Application::new(Release { setup: Arc::new(|node, _| setup(node)), workloads });
    application.final_checks.push(job(async move |client, env| check(&client, &env, expected.drill).await));
    application
}

fn setup(node: NodeBuilder) -> NodeBuilder {
    let load = |(), _| async { Env::current().store().row::<()>("price").await.map(|row| Some(row.version)) };
    node.cache(&Cache::builder("price").ttl(Duration::MAX).loader(load)).in_memory::<Cart>().hosting(false)
}

async fn start(client: &Client, env: &Env, expected: Expected) {
    env.record(|all: &mut Clients| all.0.push(client.clone()));
    // The fourth machine has the bad release.
    client.set_hosting(env.machine() < 3);
    let has_waited = env.elapsed() > Duration::from_secs(30);
    demand(
        env,
        has_waited || expected.drill != Drill::SingleReplica,
        "a pod started alone while a cached name could hide others",
    );
    if expected.drill == Drill::LongPartition && env.machine() == 2 {
        sleep(Duration::from_secs(620) - env.elapsed()).await;
        demand(env, client.view().members().count() == 1, "dead pods are still listed after ten minutes");
    }
}

async fn shop(client: &Client, env: &Env, expected: Expected) {
    loop {
        env.think(expected.interval).await;
        let began = env.elapsed();
        let cart = env.random(0..CARTS);
        let item = env.unique_id();
        let limit = if began < expected.actors_answer { 4 * CALL_MAX } else { CALL_MAX };
        match timeout(limit, ask(client, cart, Some(item))).await {
            Ok(Ok(_)) => env.record(|all: &mut Acknowledged| all.0.entry(cart).or_default().extend([item])),
            failure => {
                demand(env, began < expected.actors_answer, &format!("a call to cart {cart} failed: {failure:?}"))
            }
        }
    }
}

async fn read(client: &Client, env: &Env, expected: Expected) {
    let price = client.cache::<(), u64>("price").expect("the node has the cache");
    loop {
        env.think(expected.interval / 5).await;
        let began = env.elapsed();
        let required = env.record(|invalidated: &mut Invalidated| invalidated.0);
        match price.get(&()).await {
            Ok(Some(version)) => {
                let is_right = *version >= required || began < expected.reads_are_current;
                demand(env, is_right, &format!("a read got version {version} after an invalidation for {required}"));
            }
            failure => demand(env, began < expected.caches_answer, &format!("a read failed: {failure:?}")),
        }
        let has_stranger = client.view().members().any(|member| member.name.as_str().ends_with("staging"));
        demand(env, !has_stranger, "a pod of another cluster has become a member");
    }
}

async fn write(client: &Client, env: &Env, expected: Expected) {
    let price = client.cache::<(), u64>("price").expect("the node has the cache");
    // The third machine only reads. Its own invalidations would hide that it has missed others.
    while env.machine() != 2 {
        env.think(expected.interval * 2).await;
        let version = env.store().put("price", &()).await.expect("the database has no fault");
        let began = env.elapsed();
        match timeout(CALL_MAX, price.invalidate(&())).await {
            Ok(Ok(())) => env.record(|invalidated: &mut Invalidated| invalidated.0 = version.max(invalidated.0)),
            failure => demand(env, began < expected.caches_answer, &format!("an invalidation failed: {failure:?}")),
        }
    }
}

async fn check(client: &Client, env: &Env, drill: Drill) {
    let acknowledged = env.record(|all: &mut Acknowledged| all.0.clone());
    let carts = join_all(acknowledged.keys().map(|cart| ask(client, *cart, None))).await;
    let is_whole =
        acknowledged.values().zip(carts).all(|(items, cart)| cart.expect("the cluster has healed").is_superset(items));
    let losses: u64 = env.record(|all: &mut Clients| all.0.iter().map(Client::actor_state_losses).sum());
    demand(env, !acknowledged.is_empty(), "no call has succeeded");
    demand(env, is_whole || losses > 0, "carts have lost items, but no loss was counted");
    if matches!(
        drill,
        Drill::SingleReplica | Drill::Rollouts | Drill::BadRelease | Drill::CutLink | Drill::StopInPartition
    ) {
        demand(env, losses == 0, &format!("{losses} losses were counted"));
    }
    if drill == Drill::Rollouts {
        let have_left = client.view().members().all(|it| matches!(it.state, MemberState::Serving | MemberState::Left));
        demand(env, have_left && client.status().await.repairs_paused.is_none(), "replaced pods are expected back");
        sleep(Duration::from_secs(100)).await;
        demand(env, client.view().members().count() == 1, "replaced pods are still listed");
    }
}

async fn ask(client: &Client, cart: u32, item: Option<u64>) -> anyhow::Result<Items> {
    Ok(Cart::at(client, &cart).add(item).await?)
}

fn demand(env: &Env, holds: bool, failure: &str) {
    env.judge(Violation::unless(holds, 54, || format!("at n{}, {failure}", env.machine() + 1)));
}
