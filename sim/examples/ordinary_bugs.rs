//! Measures in how many seeds the default faults show ordinary bugs of applications.
//!
//! ```sh
//! cargo run --release -p datad-sim --no-default-features --example ordinary_bugs -- [SEEDS]
//! ```
//!
//! Each application has several bugs and tables, so that the faults have to choose. A bug reports itself with `Env::reach`, and the
//! run goes on.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, UNIX_EPOCH},
};

use anyhow::Result;
use datad_gossip::{Cache, Client, Durable, durable_actors::Context};
use datad_sim::{App, Env, StoreError};
use tokio::time::{sleep, timeout};

const PRODUCTS: u8 = 4;
const LEASE: Duration = Duration::from_secs(10);

fn main() -> Result<()> {
    let seeds = std::env::args().nth(1).map_or(Ok(100), |text| text.parse())?;
    for app in [catalog(), scheduler(), checkout()] {
        let mut counts = BTreeMap::<String, u64>::new();
        for seed in 1..=seeds {
            let outcome = app.run(seed);
            anyhow::ensure!(outcome.violation.is_none(), "{}", outcome.line());
            for bug in outcome.reached {
                *counts.entry(bug).or_default() += 1;
            }
        }
        for (bug, count) in counts {
            println!("| {bug} | {} % |", 100 * count / seeds);
        }
    }
    Ok(())
}

/// Adds a workload that repeats `step`, about once in `interval_ms` on each machine.
fn every(app: App, interval_ms: u64, step: impl AsyncFn(&Client, &Env) -> Result<()> + Send + Sync + 'static) -> App {
    app.workload(async move |client, env| {
        while env.is_running() {
            env.think(Duration::from_millis(2 * interval_ms)).await;
            let _ = step(&client, &env).await;
        }
    })
}

fn report(env: &Env, has_shown: bool, bug: &str) {
    if has_shown {
        env.reach(bug);
    }
}

fn catalog() -> App {
    let load = |product: u8, _| async move { Env::current().store().get::<u64>(&format!("price/{product}")).await };
    let app = App::new(move |node, _| node.cache(&Cache::builder("prices").loader(load)));
    let app = every(app, 100, async |client, env| {
        client.cache::<u8, u64>("prices")?.get(&env.random(0..PRODUCTS)).await?;
        Ok(())
    });
    let app = every(app, 1_000, async |client, env| {
        let product = env.random(0..PRODUCTS);
        let _ = env.store().put(&format!("price/{product}"), &env.unique_id()).await;
        Ok(client.cache::<u8, u64>("prices")?.invalidate(&product).await?)
    });
    let app = every(app, 500, async |_, env| {
        let id = env.unique_id();
        for table in ["order", "outbox"] {
            while env.store().put(&format!("{table}/{id}"), &()).await.is_err() {
                sleep(Duration::from_millis(200)).await;
            }
        }
        Ok(())
    });
    app.finally(async |client, env| {
        for product in 0..PRODUCTS {
            let cached = client.cache::<u8, u64>("prices").unwrap().get(&product).await.unwrap();
            let stored = env.store().peek::<u64>(&format!("price/{product}")).value;
            report(&env, cached.as_deref() != stored.as_ref(), "a crash between a commit and its invalidation");
        }
        let count = |table| env.store().peek_list::<()>(table).len();
        report(&env, count("order/") != count("outbox/"), "two writes without a transaction");
    })
}

/// Until when the lease is really held.
#[derive(Default)]
struct Held(Duration);

fn scheduler() -> App {
    let app = every(App::new(|node, _| node), 500, async |_, env| {
        let began = env.elapsed();
        let now = UNIX_EPOCH.elapsed()?;
        let row = env.store().row::<Duration>("lease").await?;
        anyhow::ensure!(row.value < Some(now), "taken");
        let version = env.store().put_if("lease", row.version, &(now + LEASE)).await?;
        let earlier = env.record(|held: &mut Held| std::mem::replace(&mut held.0, began + LEASE));
        report(env, env.elapsed() < earlier.min(began + LEASE), "a lease on the wall clock");
        sleep(Duration::from_secs(1)).await;
        env.record(|held: &mut Held| held.0 = Duration::ZERO);
        env.store().delete_if("lease", version).await?;
        Ok(())
    });
    every(app, 500, async |_, env| {
        let now = env.elapsed();
        let row = env.store().row::<Duration>("lock").await?;
        anyhow::ensure!(row.value < Some(now), "taken");
        let version = env.store().put_if("lock", row.version, &(now + LEASE / 2)).await?;
        let before = env.store().row::<()>("report").await?.version;
        let after = env.store().put("report", &()).await?;
        report(env, after > before + 1, "a lock without a fencing token");
        env.store().delete_if("lock", version).await?;
        Ok(())
    })
}

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Wallet(BTreeSet<u64>);

impl Durable for Wallet {
    const NAME: &str = "wallet";
    type Id = u8;
    type Request = u64;
    type Reply = bool;

    async fn handle(&mut self, deposit: u64, _: &Context) -> Result<bool> {
        Ok(self.0.insert(deposit))
    }
}

#[derive(Default)]
struct Confirmed(usize);

fn checkout() -> App {
    let app = App::new(|node, env| node.durable::<Wallet>(env.store()));
    let app = every(app, 1_000, async |client, env| {
        let wallet = client.durable::<Wallet>(&env.random(0..5));
        let deposit = env.unique_id();
        if wallet.ask(deposit).await.is_err() {
            report(env, !wallet.ask(deposit).await?, "a retry of an actor call with an unknown outcome");
        }
        Ok(())
    });
    let app = every(app, 1_000, async |_, env| {
        let key = format!("charge/{}", env.unique_id());
        let bug = match timeout(Duration::from_secs(3), env.store().put(&key, &())).await {
            Ok(Err(StoreError::ConnectionLost)) => "a retry after a lost connection",
            Err(_) => "a retry after a timeout",
            Ok(_) => return Ok(()),
        };
        report(env, env.store().put(&key, &()).await? > 1, bug);
        Ok(())
    });
    let app = every(app, 1_000, async |_, env| {
        env.record(|confirmed: &mut Confirmed| confirmed.0 += 1);
        let key = format!("receipt/{}", env.unique_id());
        while env.store().put(&key, &()).await.is_err() {
            sleep(Duration::from_millis(200)).await;
        }
        Ok(())
    });
    app.finally(async |_, env| {
        let confirmed = env.record(|confirmed: &mut Confirmed| confirmed.0);
        report(&env, env.store().peek_list::<()>("receipt/").len() < confirmed, "a confirmation before its write");
    })
}
