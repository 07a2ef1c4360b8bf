//! Durable counters, which all machines increment and read.

use std::{sync::Arc, time::Duration};

use datad_gossip::{Client, Durable, DurableError, durable_actors::Context};
use serde::{Deserialize, Serialize};

use super::availability;
use crate::{
    env::{
        Application,
        Disturbance::{Crash, Split},
        Env, FaultClass, Release, job,
    },
    invariants::s50_durable::{Call, End, History},
    model::Violation,
    script::Script,
};

const COUNTERS: u8 = 5;

/// The number of calls that are not in the history.
#[derive(Default)]
struct Probes(u64);

/// The ids of its increments.
#[derive(Default, Serialize, Deserialize)]
struct Counter(Vec<u64>);

/// Stays in memory for the whole run, so that a fault can outdate it.
#[derive(Default, Serialize, Deserialize)]
struct Probe(u64);

impl Durable for Probe {
    const NAME: &str = "probe";
    type Id = u8;
    type Request = ();
    type Reply = ();

    async fn handle(&mut self, (): (), _: &Context) -> anyhow::Result<()> {
        self.0 += 1;
        Ok(())
    }
}

#[derive(Serialize, Deserialize)]
enum Request {
    Increment(u64),
    /// Increments, and then fails with the count that it has found.
    Fail(u64),
    Read,
}

impl Durable for Counter {
    const NAME: &str = "counter";
    const IDLE: Duration = Duration::from_secs(3);
    type Id = u8;
    type Request = Request;
    type Reply = Vec<u64>;

    async fn handle(&mut self, request: Request, _: &Context) -> anyhow::Result<Vec<u64>> {
        if let Request::Increment(id) | Request::Fail(id) = request {
            self.0.push(id);
        }
        Env::current().think(Duration::from_millis(10)).await;
        anyhow::ensure!(!matches!(request, Request::Fail(_)), "{}", self.0.len() - 1);
        Ok(self.0.clone())
    }
}

pub(super) fn application(script: &Script) -> Application {
    let mut application = Application::new(Release {
        setup: Arc::new(|node, env| node.durable::<Counter>(env.store()).durable::<Probe>(env.store())),
        workloads: vec![job(call); 2],
    });
    application.final_checks.push(job(check));
    if availability::applies(script) {
        application.current.workloads.push(job(probe));
        let nodes = script.cluster.nodes as u64;
        application.final_checks.push(job(async move |_, env| check_load(&env, nodes)));
    }
    application
}

async fn probe(client: Client, env: Env) {
    let call = async || {
        env.record(|probes: &mut Probes| probes.0 += 1);
        client.durable::<Probe>(&env.random(0..200)).ask(()).await
    };
    availability::probe(&env, "a call to a durable actor", call).await;
}

fn check_load(env: &Env, nodes: u64) {
    let calls =
        env.record(|history: &mut History| history.calls.len() as u64) + env.record(|probes: &mut Probes| probes.0);
    let polls = env.connection().polls();
    // One a second for each of the two types, and some for changes of the hosts and for expired keys.
    let polls_max = nodes * env.elapsed().as_secs() * 5 / 2;
    env.judge(Violation::unless(polls <= polls_max, 53, || format!("{nodes} nodes polled the database {polls} times")));
    let requests = env.connection().requests() - polls;
    // One load and one save.
    env.judge(Violation::unless(requests <= 2 * calls, 53, || {
        format!("{calls} calls made {requests} requests to the database")
    }));
}

async fn call(client: Client, env: Env) {
    loop {
        env.think(Duration::from_millis(600)).await;
        let id = env.unique_id();
        let counter = env.random(0..COUNTERS);
        let request = match env.random(0..10) {
            0 => Request::Fail(id),
            1..5 => Request::Read,
            _ => Request::Increment(id),
        };
        let mut call = Call { counter, increments: matches!(request, Request::Increment(_)), end: End::Unknown };
        env.record(|history: &mut History| history.calls.insert(id, call.clone()));
        let result = client.durable::<Counter>(&counter).ask(request).await.map(|ids| ids.len());
        env.event(format_args!("call {id} to counter {counter}: {result:?}"));
        let at = env.unique_id();
        call.end = match &result {
            Ok(count) => End::Counted { count: *count, at },
            Err(DurableError::Handler(count)) => End::Counted { count: count.parse().expect("a count"), at },
            Err(DurableError::NotApplied(_)) => End::NotApplied,
            Err(_) => End::Unknown,
        };
        let may_fail = env.had(&[Crash, Split], Duration::ZERO) || env.had_since(FaultClass::Database, Duration::ZERO);
        env.judge(Violation::unless(may_fail || matches!(call.end, End::Counted { .. }), 50, || {
            format!("a call failed without a fault: {result:?}")
        }));
        env.record(|history: &mut History| history.calls.insert(id, call));
    }
}

async fn check(client: Client, env: Env) {
    for counter in 0..COUNTERS {
        let applied = client.durable::<Counter>(&counter).ask(Request::Read).await.expect("the cluster has healed");
        env.record(|history: &mut History| history.applied.insert(counter, applied));
        env.judge(env.record(|history: &mut History| history.check(counter)));
    }
}
