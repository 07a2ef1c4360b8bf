//! Durable actors that are written as methods: refusals under faults, and an upgrade that changes the methods.

use std::{collections::BTreeSet, time::Duration};

use datad_gossip::{CallError, Client, durable, durable_actors::Context};
use datad_sim::{App, Env, Faults};
use serde::{Deserialize, Serialize};

const ACTORS: u64 = 4;
const THINK_TIME: Duration = Duration::from_millis(300);

/// The calls whose outcome their callers know, by their unique numbers.
#[derive(Default, Clone)]
struct Outcomes {
    accepted: BTreeSet<u64>,
    refused: BTreeSet<u64>,
}

/// Has a mark for each effect of a call: its own change, its message and its timer.
#[derive(Default, Serialize, Deserialize)]
struct Journal(Vec<u64>);

#[durable(name = "journal", id = u64)]
impl Journal {
    /// Has all effects first, and then refuses two thirds of the calls.
    async fn write(&mut self, context: &Context, number: u64, choice: u8) -> anyhow::Result<Result<(), u64>> {
        if choice == 2 {
            context.delete();
        }
        self.0.push(number);
        context.to::<Self>(&(number % ACTORS)).mark(number)?;
        context.timer::<Self>(&number.to_string(), Duration::from_secs(1)).mark(number)?;
        Ok(if choice == 0 { Ok(()) } else { Err(number) })
    }

    async fn mark(&mut self, number: u64) {
        self.0.push(number);
    }

    async fn marks(&self) -> Vec<u64> {
        self.0.clone()
    }
}

async fn keep_writing(client: Client, env: Env) {
    while env.is_running() {
        env.think(THINK_TIME).await;
        let number = env.unique_id();
        let choice = env.random(0..3);
        let mut call = Journal::at(&client, &env.random(0..ACTORS)).write(number, choice);
        if env.chance(0.5) {
            call = call.once(number.to_string());
        }
        if choice != 0 {
            // Also if its caller never learns that.
            env.record(|outcomes: &mut Outcomes| outcomes.refused.insert(number));
        }
        match call.await {
            Ok(()) => {
                env.record(|outcomes: &mut Outcomes| outcomes.accepted.insert(number));
            }
            Err(CallError::Refused(refusal)) => {
                assert_eq!(refusal, number);
                env.reach("a refusal");
            }
            Err(_) => {}
        }
    }
}

fn journals() -> App {
    App::new(|node, env| node.durable::<Journal>(env.store()))
        .duration(Duration::from_secs(30))
        .workload(keep_writing)
        .finally(async |client, env| {
            env.skip_ahead(Duration::from_secs(2));
            env.until_nothing_is_due().await;
            let mut marks = Vec::new();
            for id in 0..ACTORS {
                marks.extend(Journal::at(&client, &id).marks().await.unwrap());
            }
            let count = |number| marks.iter().filter(|mark| **mark == number).count();
            let outcomes = env.record(|outcomes: &mut Outcomes| outcomes.clone());
            for number in outcomes.refused {
                assert_eq!(count(number), 0, "the refused call {number} has had an effect");
            }
            for number in outcomes.accepted {
                assert_eq!(count(number), 3, "the call {number} was accepted");
                env.reach("an accepted call");
            }
        })
        .must_reach("a refusal")
        .must_reach("an accepted call")
}

#[test]
fn a_refused_call_changes_nothing() {
    journals().sweep(1..=2);
}

/// Its timers are set by one version, and fire in the next.
const DELAY: Duration = Duration::from_secs(8);

#[derive(Default, Serialize, Deserialize)]
struct OldInbox(Vec<u64>);

#[durable(name = "inbox", id = u64)]
impl OldInbox {
    async fn post(&self, context: &Context, number: u64) -> anyhow::Result<()> {
        context.to::<Self>(&(number % ACTORS)).put(number)?;
        context.timer::<Self>(&number.to_string(), DELAY).put(number)?;
        Ok(())
    }

    async fn put(&mut self, number: u64) {
        self.0.push(number);
    }
}

/// It has further methods, another order, and other names for `put` and its argument.
#[derive(Default, Serialize, Deserialize)]
struct Inbox(Vec<u64>);

#[durable(name = "inbox", id = u64)]
impl Inbox {
    async fn letters(&self) -> Vec<u64> {
        self.0.clone()
    }

    /// An old host cannot decode this message, which then waits for a new one.
    async fn express(&mut self, letter: u64) {
        self.0.push(letter);
    }

    #[stored_as = "put"]
    async fn receive(&mut self, #[stored_as = "number"] letter: u64) {
        self.0.push(letter);
    }

    async fn post(&self, context: &Context, number: u64) -> anyhow::Result<()> {
        context.to::<Self>(&(number % ACTORS)).express(number)?;
        context.timer::<Self>(&number.to_string(), DELAY).receive(number)?;
        Ok(())
    }
}

async fn keep_posting(env: &Env, version: &str, post: impl AsyncFn(u64, u64) -> Result<(), CallError>) {
    while env.is_running() {
        env.think(THINK_TIME).await;
        let number = env.unique_id();
        if post(env.random(0..ACTORS), number).await.is_ok() {
            env.record(|outcomes: &mut Outcomes| outcomes.accepted.insert(number));
            env.reach(version);
        }
    }
}

fn upgraded_inboxes() -> App {
    let old = App::new(|node, env| node.durable::<OldInbox>(env.store())).workload(async |client, env| {
        keep_posting(&env, "old", async |id, number| OldInbox::at(&client, &id).post(number).await).await;
    });
    App::new(|node, env| node.durable::<Inbox>(env.store()))
        .upgrade_from(old)
        .faults(Faults::Deployments)
        .duration(Duration::from_secs(30))
        .workload(async |client, env| {
            keep_posting(&env, "new", async |id, number| Inbox::at(&client, &id).post(number).await).await;
        })
        .finally(async |client, env| {
            // Beyond the timers, and the longest pause of a message that old hosts have postponed.
            env.skip_ahead(Duration::from_secs(120));
            env.until_nothing_is_due().await;
            let mut letters = Vec::new();
            for id in 0..ACTORS {
                letters.extend(Inbox::at(&client, &id).letters().await.unwrap());
            }
            for number in env.record(|outcomes: &mut Outcomes| outcomes.accepted.clone()) {
                assert_eq!(letters.iter().filter(|letter| **letter == number).count(), 2, "the letter {number}");
            }
        })
        .must_reach("old")
        .must_reach("new")
}

#[test]
fn an_upgrade_that_adds_and_renames_methods_loses_no_message() {
    upgraded_inboxes().sweep(1..=2);
}

#[test]
#[ignore = "`tests/long seeds` runs it"]
fn refusals_and_upgrades_hold_in_100_seeds() {
    journals().sweep(1..=100);
    upgraded_inboxes().sweep(1..=100);
}
