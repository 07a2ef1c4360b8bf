//! An actor that is written as methods has a queue of calls, and has a task only while there are calls.

use std::{future::pending, time::Duration};

use bytes::Bytes;
use datad_gossip::{
    ActorContext,
    CallError::{Handler, NotApplied},
    actor, durable,
    durable_actors::MemoryStore,
};
use futures::{FutureExt, future::join_all};
use serde::{Deserialize, Deserializer, Serialize};
use tokio::{runtime::Handle, sync::Semaphore};

use super::start;
use crate::common::eventually;

/// Lets the handlers that wait go on.
struct Gate(Semaphore);

fn closed_gate() -> Gate {
    Gate(Semaphore::new(0))
}

#[derive(Serialize)]
struct Explosive(bool);

impl<'de> Deserialize<'de> for Explosive {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        assert!(!bool::deserialize(from)?, "a bug in serde code");
        Ok(Self(false))
    }
}

fn doubled<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    u64::deserialize(from).map(|number| 2 * number)
}

#[derive(Default, Serialize, Deserialize)]
struct Tally(u64);

#[actor(name = "tally", id = u64)]
impl Tally {
    async fn add(&mut self, amount: u64) -> u64 {
        self.0 += amount;
        self.0
    }

    async fn add_after_gate(&mut self, context: &ActorContext, amount: u64) -> anyhow::Result<u64> {
        context.resource::<Gate>()?.0.acquire().await?.forget();
        assert_ne!(amount, 13, "a bug");
        Ok(self.add(amount).await)
    }

    async fn open_gate(&self, context: &ActorContext) -> anyhow::Result<()> {
        context.resource::<Gate>()?.0.add_permits(1);
        Ok(())
    }

    async fn hang(&self) {
        pending().await
    }

    async fn explode(&self) -> Explosive {
        Explosive(true)
    }

    async fn echo(&self, text: String, bytes: Bytes, number: f64) -> (String, Bytes, u64) {
        (text, bytes, number.to_bits())
    }

    async fn add_changed(&mut self, #[serde(deserialize_with = "doubled")] amount: u64) -> u64 {
        self.add(amount).await
    }
}

async fn until_busy(client: &datad_gossip::Client, id: u64, queued: u64) {
    eventually("the calls have arrived", || async {
        let info = Tally::at(client, &id).inspect().await.unwrap();
        info.busy_for.is_some() && info.queued == queued
    })
    .await;
}

#[test]
fn an_idle_actor_takes_a_kilobyte_and_no_task() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let cluster = runtime.block_on(start(1, |node| node.in_memory::<Tally>()));
    let start_all = async |ids: std::ops::Range<u64>| {
        for id in ids {
            Tally::at(&cluster.client(0), &id).add(1).await.unwrap();
        }
        Handle::current().metrics().num_alive_tasks()
    };
    let tasks_before = runtime.block_on(start_all(0..100));
    let mut tasks = 0;
    let bytes = allocation_counter::measure(|| tasks = runtime.block_on(start_all(100..2_100))).bytes_current;
    assert!(bytes < 2_000 * 1_024, "{bytes}");
    assert!(tasks < tasks_before + 20, "{tasks_before} tasks have become {tasks}");
    runtime.block_on(async { drop(cluster) });
}

#[tokio::test]
async fn the_calls_behind_a_panic_reach_the_new_instance_in_their_order() {
    let cluster = start(1, |node| node.in_memory::<Tally>().resource(closed_gate())).await;
    let client = cluster.client(0);
    let tally = Tally::at(&client, &1);
    tally.add(100).await.unwrap();
    let (panicked, queued, ()) = tokio::join!(biased; tally.add_after_gate(13), join_all([1, 2, 3].map(|amount| tally.add(amount))), async {
        until_busy(&client, 1, 3).await;
        Tally::at(&client, &2).open_gate().await.unwrap();
    });
    assert!(matches!(panicked, Err(Handler(error)) if error.contains("a bug")));
    assert_eq!(queued, [Ok(1), Ok(3), Ok(6)]);
    assert_eq!(client.actor_state_losses(), 1);
}

#[tokio::test]
async fn a_handler_outlives_its_caller_and_a_waiting_call_does_not() {
    let cluster = start(2, |node| node.in_memory::<Tally>().resource(closed_gate())).await;
    let client = cluster.client(0);
    // Some of these actors are on the caller's node.
    for id in 0..8 {
        let tally = Tally::at(&client, &id);
        tokio::select! {
            biased;
            _ = tally.add_after_gate(1) => unreachable!("the gate is closed"),
            _ = tally.add(10) => unreachable!("it is second"),
            () = until_busy(&client, id, 1) => {}
        }
        until_busy(&client, id, 0).await;
    }
    for id in 100..200 {
        Tally::at(&client, &id).open_gate().await.unwrap();
    }
    assert_eq!(join_all((0..8).map(|id| Tally::at(&client, &id).add(0))).await, vec![Ok(1); 8]);
}

#[tokio::test]
async fn a_handler_does_not_run_in_the_task_of_its_caller() {
    let cluster = start(1, |node| node.in_memory::<Tally>()).await;
    let tally = Tally::at(&cluster.client(0), &1);
    tally.add(1).await.unwrap();
    // The call is given up before any other task has run.
    assert_eq!(tally.add(1).now_or_never(), None);
    assert_eq!(tally.add(0).await, Ok(1));
}

#[tokio::test]
async fn a_handler_outlives_the_runtime_of_its_caller() {
    let cluster = start(1, |node| node.in_memory::<Tally>().resource(closed_gate())).await;
    let client = cluster.client(0);
    let caller = client.clone();
    let give_up = move || {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            tokio::select! {
                _ = Tally::at(&caller, &1).add_after_gate(1) => unreachable!("the gate is closed"),
                () = until_busy(&caller, 1, 0) => {}
            }
        });
    };
    tokio::task::spawn_blocking(give_up).await.unwrap();
    Tally::at(&client, &2).open_gate().await.unwrap();
    assert_eq!(Tally::at(&client, &1).add(0).await, Ok(1));
}

#[derive(Default, Serialize, Deserialize)]
struct DurableTally(u64);

#[durable(name = "durable-tally", id = u64)]
impl DurableTally {
    async fn count(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_calls_of_one_task_keep_their_order_at_both_kinds_of_actors() {
    let cluster = start(1, |node| node.in_memory::<Tally>().durable::<DurableTally>(MemoryStore::default())).await;
    let tally = Tally::at(&cluster.client(0), &1);
    let durable = DurableTally::at(&cluster.client(0), &1);
    // A worker thread runs the task that it has spawned last before the others.
    let calls = tokio::spawn(async move {
        assert_eq!((tally.add(1).await, durable.count().await), (Ok(1), Ok(1)));
        (join_all((0..10).map(|_| tally.add(1))).await, join_all((0..10).map(|_| durable.count())).await)
    });
    let in_order = Vec::from_iter((2..12).map(Ok));
    assert_eq!(calls.await.unwrap(), (in_order.clone(), in_order));
}

#[tokio::test]
async fn the_handoff_timeout_cancels_a_handler_and_the_waiting_calls_follow_the_actor() {
    let mut cluster = start(1, |node| node.in_memory::<Tally>().handoff_timeout(Duration::from_millis(200))).await;
    let host = cluster.client(0);
    let tally = Tally::at(&host, &1);
    tally.add(100).await.unwrap();
    let (hung, queued, ()) = tokio::join!(biased; tally.hang(), tally.add(1), async {
        until_busy(&host, 1, 1).await;
        cluster.add().await.unwrap();
        host.set_hosting(false);
    });
    assert!(matches!(hung, Err(Handler(error)) if error.contains("ended before it replied")));
    assert_eq!(queued, Ok(1));
    assert_eq!(host.actor_state_losses(), 1);
}

#[tokio::test]
async fn local_and_remote_calls_carry_the_same_values_and_have_the_same_errors() {
    let cluster = start(2, |node| node.in_memory::<Tally>()).await;
    for client in [cluster.client(0), cluster.client(1)] {
        let tally = Tally::at(&client, &1);
        let before = tally.add(1).await.unwrap();
        // In JSON, the largest would exceed the limit of a request.
        for (size, number) in [(0, -0.0), (10, f64::INFINITY), (100_000, 0.1)] {
            let text = "\"\n".repeat(size / 2);
            let bytes = Bytes::from(vec![200; size]);
            assert_eq!(tally.echo(text.clone(), bytes.clone(), number).await, Ok((text, bytes, number.to_bits())));
        }
        assert!(matches!(tally.add_changed(1).await, Err(NotApplied(error)) if error.contains("another value")));
        assert!(matches!(tally.explode().await, Err(Handler(error)) if error.contains("panicked")));
        assert_eq!(tally.add(0).await, Ok(before));
    }
}
