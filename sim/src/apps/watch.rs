//! Streams of durable actors that only append to their state, so that each saved state is a prefix of the stored one (61, 62).

use std::{collections::VecDeque, sync::Arc, time::Duration};

use bytes::Bytes;
use datad_gossip::{
    Client, Durable,
    durable_actors::{Context, OldState},
};
use futures::{StreamExt, future::join_all};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};

use crate::{
    env::{Application, Env, FaultClass, Release, job},
    model::Violation,
    script::RECOVERY,
};

const LOGS: u8 = 8;
/// How late a stream may be without a fault, also during a deployment.
const LAG_MAX: Duration = Duration::from_secs(3);
/// How long a stream may be late without an error.
const SILENCE_MAX: Duration = Duration::from_secs(31);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

/// Each number identifies one run of a handler.
#[derive(Default, Serialize, Deserialize)]
struct Log(Vec<u64>);

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Request {
    /// A slow handler makes the actor's move wait.
    Append(Duration),
    /// Advances the version, and keeps the state.
    CancelTimer,
}

/// One stream's view of an actor.
struct Watcher {
    env: Env,
    id: u8,
    /// The length of the latest item, or the least one for the first.
    length: usize,
    has_item: bool,
    is_unconfirmed: bool,
    /// The lengths that the store has had beyond that, and since when.
    missed: VecDeque<(usize, Duration)>,
}

/// The number of items after a stream's first.
#[derive(Default)]
struct Updates(u64);

impl Durable for Log {
    const NAME: &str = "log";
    const IDLE: Duration = Duration::from_secs(2);
    type Id = u8;
    type Request = Request;
    type Reply = ();

    async fn handle(&mut self, request: Request, context: &Context) -> anyhow::Result<()> {
        let env = Env::current();
        match request {
            Request::Append(longest) => {
                self.0.push(env.unique_id());
                env.think(longest).await;
            }
            Request::CancelTimer => context.cancel_timer("none"),
        }
        anyhow::ensure!(env.chance(0.9), "this call fails");
        Ok(())
    }
}

pub(super) fn application() -> Application {
    let mut application = Application::new(Release {
        setup: Arc::new(|node, env| node.durable::<Log>(env.store())),
        workloads: vec![job(write), job(watch_all), job(watch_own_writes)],
    });
    application.final_checks.push(job(check));
    application
}

/// Writes so rarely that the next write does not hide a missed one.
async fn write(client: Client, env: Env) {
    loop {
        env.think(Duration::from_secs(3)).await;
        let request = if env.chance(0.7) { Request::Append(Duration::from_secs(2)) } else { Request::CancelTimer };
        let _ = client.durable::<Log>(&env.random(0..LOGS)).ask(request).await;
    }
}

async fn watch_all(client: Client, env: Env) {
    let watch = async |id| {
        loop {
            Watcher::new(&env, id).follow(&client, env.random(1..40)).await;
        }
    };
    join_all((0..LOGS).map(watch)).await;
}

/// Starts a stream after one write and beside two others. The actor's other streams are on this machine, if it has any.
async fn watch_own_writes(client: Client, env: Env) {
    loop {
        let id = if env.chance(0.3) { env.random(0..LOGS) } else { LOGS + env.machine() as u8 };
        let log = client.durable::<Log>(&id);
        let _ = log.ask(Request::Append(Duration::ZERO)).await;
        let write = async {
            env.think(Duration::from_millis(20)).await;
            let _ = tokio::join!(biased; log.ask(Request::Append(Duration::ZERO)), log.ask(Request::CancelTimer));
        };
        tokio::join!(biased; Watcher::new(&env, id).follow(&client, 4), write);
    }
}

async fn check(client: Client, env: Env) {
    for id in 0..LOGS {
        let log = client.durable::<Log>(&id);
        let length = stored(&env, id).0.len();
        log.watch().wait_for(|log| log.0.len() >= length).await.expect("the cluster has healed");
    }
    let updates = env.record(|updates: &mut Updates| updates.0);
    let is_excused = env.had_fault_since(Duration::ZERO);
    env.judge(Violation::unless(updates > 0 || is_excused, 62, || "no stream has had a second item".to_owned()));
}

fn stored(env: &Env, id: u8) -> Log {
    let Some(record) = env.store().peek::<Bytes>(&format!("durable/log/{id}")).value else { return Log::default() };
    let record: OldState = ciborium::from_reader(&record[..]).expect("it is the record of a state");
    record.decode().expect("it is a log")
}

impl Watcher {
    fn new(env: &Env, id: u8) -> Self {
        let length = stored(env, id).0.len();
        Self { env: env.clone(), id, length, has_item: false, is_unconfirmed: false, missed: VecDeque::new() }
    }

    async fn follow(mut self, client: &Client, seconds: u32) {
        let mut states = client.durable::<Log>(&self.id).watch();
        for _ in 0..seconds * 4 {
            let sample_at = Instant::now() + SAMPLE_INTERVAL;
            while let Ok(Some(item)) = timeout_at(sample_at, states.next()).await {
                match item {
                    Ok(log) => self.check_item(&log),
                    Err(error) => self.check_error(&error),
                }
            }
            tokio::time::sleep_until(sample_at).await;
            self.check_lag();
        }
    }

    fn check_item(&mut self, item: &Log) {
        let Self { env, id, length, .. } = self;
        let is_saved = stored(env, *id).0.starts_with(&item.0);
        env.judge(Violation::unless(is_saved, 61, || format!("an item of log {id} was never saved: {:?}", item.0)));
        let is_repeated = self.has_item && !self.is_unconfirmed && item.0.len() == *length;
        env.judge(Violation::unless(item.0.len() >= *length && !is_repeated, 61, || {
            format!("an item of log {id} has {} entries, although {length} were saved or shown before", item.0.len())
        }));
        env.record(|updates: &mut Updates| updates.0 += u64::from(self.has_item));
        self.length = item.0.len();
        self.has_item = true;
        self.is_unconfirmed = false;
    }

    fn check_error(&mut self, error: &datad_gossip::durable_actors::WatchError) {
        let is_expected = error.can_pass() && !self.is_unconfirmed && !self.has_to_be_on_time(self.env.elapsed());
        self.env.judge(Violation::unless(is_expected, 62, || format!("a stream has the error: {error}")));
        self.is_unconfirmed = true;
    }

    fn check_lag(&mut self) {
        let now = self.env.elapsed();
        let saved = stored(&self.env, self.id).0.len();
        if self.missed.back().is_none_or(|(length, _)| *length < saved) {
            self.missed.push_back((saved, now));
        }
        self.missed.retain(|(length, _)| !self.has_item || *length > self.length);
        let Some((length, since)) = self.missed.front().copied() else { return };
        let lag = now - since;
        let is_late = lag > LAG_MAX && self.has_to_be_on_time(now - LAG_MAX);
        // A paused machine samples before its stream has run.
        let is_silent = lag > SILENCE_MAX && !self.is_unconfirmed && !self.env.had_since(FaultClass::Pause, since);
        self.env.judge(Violation::unless(!is_late && !is_silent, 62, || {
            format!("a stream on n{} lacks entry {length} of log {} after {lag:?}", self.env.machine() + 1, self.id)
        }));
    }

    /// Returns whether there has been no fault but deployments, or the cluster had recovered from its one fault by `moment`.
    fn has_to_be_on_time(&self, moment: Duration) -> bool {
        use FaultClass::{Clock, Crash, Database, Disk, Network, Pause};
        let calm_from = moment.saturating_sub(RECOVERY);
        let had_fault =
            [Clock, Crash, Database, Disk, Network, Pause].iter().any(|class| self.env.had_since(*class, calm_from));
        (!had_fault && !self.env.was_partitioned_since(calm_from)) || self.env.is_healthy_since(moment)
    }
}
