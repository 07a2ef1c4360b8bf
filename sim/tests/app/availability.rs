//! Runs with one fault at a time tell an application that stays available from one that does not.

use std::time::Duration;

use datad_gossip::Cache;
use datad_sim::{App, Env, Faults};
use tokio::time::timeout;

/// The seeds with a crash, a crash after a write, and a database that refuses one machine.
const SEEDS: [u64; 3] = [20, 1, 3];

/// Reads new keys. Unless it `is_redundant`, a third of them fail for good after the first fault.
fn shop(is_redundant: bool) -> App {
    let load = move |id: u64, _| async move {
        let env = Env::current();
        let is_known = is_redundant || !env.had_fault_since(Duration::ZERO) || !id.is_multiple_of(3);
        anyhow::ensure!(is_known, "its owner is gone");
        Ok(env.store().get::<u64>(&format!("price/{id}")).await?)
    };
    App::new(move |node, _| node.cache(&Cache::builder("prices").loader(load))).faults(Faults::OneAtATime).workload(
        async |client, env| {
            let prices = client.cache::<u64, u64>("prices").unwrap();
            while env.is_running() {
                let began = env.elapsed();
                let _ = env.store().put("visit/last", &()).await;
                let result = timeout(Duration::from_secs(5), prices.get(&env.unique_id())).await;
                if env.is_healthy_since(began) && env.had_fault_since(Duration::ZERO) {
                    assert!(matches!(result, Ok(Ok(_))), "{result:?}");
                    env.reach("a call after the recovery");
                }
                env.think(Duration::from_secs(1)).await;
            }
        },
    )
}

#[test]
fn an_application_that_does_not_recover_fails_and_one_that_does_passes() {
    let mut faults = Vec::new();
    for seed in SEEDS {
        let outcome = shop(true).run(seed);
        assert_eq!(outcome.violation, None);
        assert!(outcome.reached.contains("a call after the recovery"), "{}", outcome.line());
        faults.push(outcome.scenario);
    }
    assert_eq!(faults, ["app-crash", "app-aimed", "app-database-refuses"]);
    assert!(shop(false).run(SEEDS[1]).violation.unwrap().detail.contains("its owner is gone"));
}
