//! Durable actors that send each other messages, set timers and call an outside service, behind idempotency keys.
//!
//! Each actor's state lists what it has done, so the final states show what has taken effect.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use datad_gossip::{
    Client, Durable, DurableError,
    durable_actors::{Context, MessageId},
};
use serde::{Deserialize, Serialize};

use super::availability;
use crate::{
    env::{Application, Env, Release, job},
    model::Violation,
    script::Script,
};

const PEERS: u8 = 4;
const DELAY_MAX: Duration = Duration::from_millis(400);

/// Each number identifies one run of a handler, or a key.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Peer {
    sent: BTreeMap<u8, Vec<u64>>,
    received: BTreeMap<u8, Vec<u64>>,
    timer: Option<u64>,
    stray_timers: Vec<u64>,
    keys: Vec<u64>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Request {
    Send { to: u8 },
    SetTimer,
    CancelTimer,
    Once { key: u64 },
    Receive { from: u8, number: u64 },
    Fire(u64),
    Report,
}

/// What the outside has seen.
#[derive(Default)]
struct Observed {
    effects: BTreeMap<u64, MessageId>,
    outcomes: BTreeMap<u64, Result<u64, DurableError>>,
    states: BTreeMap<u8, Peer>,
}

impl Durable for Peer {
    const NAME: &str = "peer";
    const IDLE: Duration = Duration::from_secs(2);
    type Id = u8;
    type Request = Request;
    type Reply = u64;

    async fn handle(&mut self, request: Request, context: &Context) -> anyhow::Result<u64> {
        let env = Env::current();
        let me = context.id()?;
        let run = env.unique_id();
        match request {
            Request::Send { to } => {
                for number in [run, env.unique_id()] {
                    self.sent.entry(to).or_default().push(number);
                    context.send::<Self>(&to, Request::Receive { from: me, number })?;
                }
            }
            Request::SetTimer => {
                self.timer = Some(run);
                context.set_timer::<Self>("t", DELAY_MAX.mul_f64(env.random(0.0..1.0)), Request::Fire(run))?;
            }
            Request::CancelTimer => {
                self.timer = None;
                context.cancel_timer("t");
            }
            Request::Once { key } => self.keys.push(key),
            Request::Receive { from, number } => {
                let id = context.message_id().expect("it is a message");
                let first = env.record(|seen: &mut Observed| *seen.effects.entry(number).or_insert(id));
                env.judge(Violation::unless(id == first, 57, || {
                    format!("message {number} had the ids {first} and {id}")
                }));
                self.received.entry(from).or_default().push(number);
            }
            Request::Fire(number) if self.timer == Some(number) => self.timer = None,
            Request::Fire(number) => self.stray_timers.push(number),
            Request::Report => {
                env.record(|seen: &mut Observed| seen.states.insert(me, self.clone()));
                return Ok(run);
            }
        }
        env.think(Duration::from_millis(20)).await;
        anyhow::ensure!(env.chance(0.9), "run {run} fails");
        Ok(run)
    }
}

/// Passes a message on to its neighbour, which then counts it by a timer.
#[derive(Default, Serialize, Deserialize)]
struct Probe(bool);

#[derive(Serialize, Deserialize)]
enum ProbeStep {
    Start,
    Arrive,
    Fire,
    Read,
}

impl Durable for Probe {
    const NAME: &str = "probe";
    type Id = i64;
    type Request = ProbeStep;
    type Reply = bool;

    async fn handle(&mut self, step: ProbeStep, context: &Context) -> anyhow::Result<bool> {
        match step {
            ProbeStep::Start => context.send::<Self>(&-context.id::<i64>()?, ProbeStep::Arrive)?,
            ProbeStep::Arrive => context.set_timer::<Self>("t", DELAY_MAX, ProbeStep::Fire)?,
            ProbeStep::Fire => self.0 = true,
            ProbeStep::Read => {}
        }
        Ok(self.0)
    }
}

pub(super) fn application(script: &Script) -> Application {
    let mut application = Application::new(Release {
        setup: Arc::new(|node, env| node.durable::<Peer>(env.store()).durable::<Probe>(env.store())),
        workloads: vec![job(call), job(call_once)],
    });
    application.final_checks.push(job(check));
    if availability::applies(script) {
        application.current.workloads.push(job(probe));
    }
    application
}

async fn probe(client: Client, env: Env) {
    let call = async || {
        let id = env.unique_id().cast_signed();
        client.durable::<Probe>(&id).ask_once("start", ProbeStep::Start).await?;
        while !client.durable::<Probe>(&-id).ask(ProbeStep::Read).await? {
            tokio::time::sleep(DELAY_MAX).await;
        }
        Ok::<_, DurableError>(())
    };
    availability::probe(&env, "a message and its timer", call).await;
}

async fn call(client: Client, env: Env) {
    loop {
        env.think(Duration::from_millis(400)).await;
        let request = match env.random(0..10) {
            0..4 => Request::Send { to: env.random(0..PEERS) },
            4..8 => Request::SetTimer,
            _ => Request::CancelTimer,
        };
        let _ = client.durable::<Peer>(&env.random(0..PEERS)).ask(request).await;
    }
}

/// All machines use the same key during one second.
async fn call_once(client: Client, env: Env) {
    loop {
        env.think(Duration::from_millis(900)).await;
        let key = env.elapsed().as_secs();
        let outcome =
            client.durable::<Peer>(&(key as u8 % PEERS)).ask_once(key.to_string(), Request::Once { key }).await;
        if !matches!(outcome, Err(DurableError::NotApplied(_) | DurableError::Unknown(_))) {
            let first = env.record(|seen: &mut Observed| seen.outcomes.entry(key).or_insert(outcome.clone()).clone());
            env.judge(Violation::unless(outcome == first, 58, || format!("key {key} gave {first:?} and {outcome:?}")));
        }
    }
}

async fn check(client: Client, env: Env) {
    env.skip_ahead(DELAY_MAX);
    env.until_nothing_is_due().await;
    for peer in 0..PEERS {
        client.durable::<Peer>(&peer).ask(Request::Report).await.expect("the cluster has healed");
    }
    env.judge(env.record(|seen: &mut Observed| seen.check()));
}

impl Observed {
    fn check(&self) -> Result<(), Violation> {
        for (id, peer) in &self.states {
            for (from, sender) in &self.states {
                let sent = sender.sent.get(id);
                let received = peer.received.get(from);
                Violation::unless(sent == received, 55, || {
                    format!("{from} sent {sent:?} to {id}, which got {received:?}")
                })?;
            }
            let Peer { timer, stray_timers, keys, .. } = peer;
            Violation::unless(timer.is_none(), 56, || format!("the timer {timer:?} of {id} never fired"))?;
            Violation::unless(stray_timers.is_empty(), 56, || {
                format!("the cancelled timers {stray_timers:?} of {id} fired")
            })?;
            for key in keys {
                let times = keys.iter().filter(|other| *other == key).count();
                Violation::unless(times == 1, 58, || format!("key {key} took effect {times} times"))?;
            }
        }
        let mut sent: Vec<&u64> = self.states.values().flat_map(|peer| peer.sent.values().flatten()).collect();
        sent.sort();
        Violation::unless(self.effects.keys().eq(sent), 57, || {
            "the outside effects differ from the saved messages".to_owned()
        })?;
        for (key, outcome) in &self.outcomes {
            let is_applied = self.states.values().any(|peer| peer.keys.contains(key));
            Violation::unless(is_applied == outcome.is_ok(), 58, || {
                format!("key {key} gave {outcome:?}, unlike the state")
            })?;
        }
        Ok(())
    }
}
