//! Receivers that hang with a backlog, and a handler that crashes its machine, beside healthy actors of the same type (59, 60).

use std::{sync::Arc, time::Duration};

use datad_gossip::{Client, Durable, DurableError, durable_actors::Context};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::{
    env::{Application, Env, Release, job},
    model::Violation,
    script::Script,
};

/// More than the permits of a node, if it hosts them all.
const DEAD_RECEIVERS: u64 = 12;
const ORDERS: u64 = 10;
const HANG: Duration = Duration::from_secs(3);
const POISONED_AT: Duration = Duration::from_secs(8);
const RESTART: Duration = Duration::from_secs(2);
/// One crash is not recorded, one is blamed on an innocent row, and four more fit into the backoffs of a script.
const CRASHES_MAX: usize = 6;
/// The longest backoff.
const HOUR: Duration = Duration::from_secs(3_600);
const TIMER_DELAY: Duration = Duration::from_millis(400);
/// The time for a message and its timer. It is less than one hang.
const ON_TIME: Duration = Duration::from_millis(2_900);
/// After a fault, a new host learns within this time which receivers fail.
const CALM: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Id {
    Order(u64),
    Dead(u64),
    Poisoned,
    Sender(u64),
    Healthy(u64),
}

/// Counts the messages and timers that have taken effect.
#[derive(Default, Serialize, Deserialize)]
struct Endpoint(u64);

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Request {
    SendToDead,
    Hang,
    Poison,
    Crash,
    SendTo(Id),
    SetTimer,
    Count,
    Read,
}

#[derive(Default)]
struct Observed {
    is_repaired: bool,
    crashes: usize,
    /// The probes that had to be on time.
    probes: u64,
}

impl Durable for Endpoint {
    const NAME: &str = "endpoint";
    const CONCURRENT_HANDLERS_MAX: Option<usize> = Some(6);
    type Id = Id;
    type Request = Request;
    type Reply = u64;

    async fn handle(&mut self, request: Request, context: &Context) -> anyhow::Result<u64> {
        let env = Env::current();
        let is_repaired = env.record(|seen: &mut Observed| seen.is_repaired);
        match request {
            Request::SendToDead => {
                for number in 0..DEAD_RECEIVERS {
                    context.send::<Self>(&Id::Dead(number), Request::Hang)?;
                }
            }
            Request::Hang if !is_repaired => {
                sleep(HANG).await;
                anyhow::bail!("the endpoint has timed out");
            }
            Request::Poison => poison(context, env.chance(0.5))?,
            Request::Crash if !is_repaired => {
                env.record(|seen: &mut Observed| seen.crashes += 1);
                env.crash(RESTART).await;
                anyhow::bail!("the faults are over, so this fails without a crash");
            }
            Request::SendTo(id) => context.send::<Self>(&id, Request::SetTimer)?,
            Request::SetTimer => context.set_timer::<Self>("count", TIMER_DELAY, Request::Count)?,
            Request::Hang | Request::Crash | Request::Count => self.0 += 1,
            Request::Read => {}
        }
        Ok(self.0)
    }
}

/// Sends five requests, of which one crashes: as a timer, or in the middle of the queue.
fn poison(context: &Context, is_timer: bool) -> anyhow::Result<()> {
    for request in [Request::Count, Request::Count, Request::Crash, Request::Count, Request::Count] {
        match request {
            Request::Crash if is_timer => context.set_timer::<Endpoint>("crash", TIMER_DELAY, request)?,
            _ => context.send::<Endpoint>(&Id::Poisoned, request)?,
        }
    }
    Ok(())
}

pub(super) fn application(script: &Script) -> Application {
    let mut application = Application::new(Release {
        setup: Arc::new(|node, env| node.durable::<Endpoint>(env.store())),
        workloads: vec![job(cause_trouble), job(probe)],
    });
    let faults = script.faults.len() + script.sicknesses.len() + script.triggers.len();
    application.final_checks.push(job(move |client, env| check(client, env, faults)));
    application
}

async fn cause_trouble(client: Client, env: Env) {
    place_orders(&client).await;
    sleep(POISONED_AT.saturating_sub(env.elapsed())).await;
    ask_until_applied(&client, Id::Poisoned, Request::Poison).await;
}

async fn place_orders(client: &Client) {
    for order in 0..ORDERS {
        ask_until_applied(client, Id::Order(order), Request::SendToDead).await;
    }
}

async fn ask_until_applied(client: &Client, id: Id, request: Request) {
    while client.durable::<Endpoint>(&id).ask_once("once", request).await.is_err() {
        sleep(Duration::from_secs(1)).await;
    }
}

async fn probe(client: Client, env: Env) {
    sleep(CALM.saturating_sub(env.elapsed())).await;
    loop {
        env.think(Duration::from_secs(4)).await;
        let began = env.elapsed();
        let outcome = tokio::time::timeout(ON_TIME, send_and_wait(&client, env.unique_id())).await;
        if env.had_fault_since(began.saturating_sub(CALM)) {
            continue;
        }
        env.record(|seen: &mut Observed| seen.probes += 1);
        env.judge(Violation::unless(matches!(outcome, Ok(Ok(()))), 59, || {
            format!("a message and its timer between healthy actors gave {outcome:?} within {ON_TIME:?}")
        }));
    }
}

async fn send_and_wait(client: &Client, number: u64) -> Result<(), DurableError> {
    client.durable::<Endpoint>(&Id::Sender(number)).ask(Request::SendTo(Id::Healthy(number))).await?;
    while client.durable::<Endpoint>(&Id::Healthy(number)).ask(Request::Read).await? == 0 {
        sleep(TIMER_DELAY / 2).await;
    }
    Ok(())
}

/// Each of the script's `faults` may let two hosts try at once, or make the host lose a record.
async fn check(client: Client, env: Env, faults: usize) {
    let (crashes, probes) = env.record(|seen: &mut Observed| (seen.crashes, seen.probes));
    env.judge(Violation::unless(crashes <= CRASHES_MAX + faults, 60, || {
        format!("one handler has crashed {crashes} machines")
    }));
    env.judge(Violation::unless(probes > 0 || faults > 0, 59, || "the cluster was never calm".to_owned()));
    env.record(|seen: &mut Observed| seen.is_repaired = true);
    place_orders(&client).await;
    ask_until_applied(&client, Id::Poisoned, Request::Poison).await;
    sleep(HANG * 2).await;
    env.skip_ahead(HOUR);
    env.until_nothing_is_due().await;
    let dead = (0..DEAD_RECEIVERS).map(|number| (Id::Dead(number), ORDERS));
    for (id, sent) in dead.chain([(Id::Poisoned, 5)]) {
        let count = client.durable::<Endpoint>(&id).ask(Request::Read).await.expect("the cluster has healed");
        env.judge(Violation::unless(count == sent, 55, || format!("{count} of {sent} messages have taken effect")));
    }
}
