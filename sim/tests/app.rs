//! An application in the simulator, as `docs/simulation.md` describes it.

#[path = "app/availability.rs"]
mod availability;
#[path = "app/caches.rs"]
mod caches;
#[path = "app/durable.rs"]
mod durable;
#[allow(dead_code, reason = "its own main is not called")]
#[path = "../examples/shop/main.rs"]
mod example;
#[path = "app/methods.rs"]
mod methods;
#[path = "app/overload.rs"]
mod overload;
mod readme;
#[path = "app/stalls.rs"]
mod stalls;
#[path = "app/surroundings.rs"]
mod surroundings;
#[path = "app/tickets.rs"]
mod tickets;
#[path = "app/verdicts.rs"]
mod verdicts;
#[path = "app/watching.rs"]
mod watching;

use std::{
    collections::BTreeSet,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, UNIX_EPOCH},
};

use datad_gossip::{Cache, key::Key, providers::Memory};
use datad_sim::{App, Env, Faults, Script, StoreError};
use tokio::time::sleep;

use self::example::shop::Bug;

fn panic_of(run: impl FnOnce()) -> String {
    let panic = catch_unwind(AssertUnwindSafe(run)).expect_err("a panic");
    panic.downcast::<String>().map_or_else(|other| other.downcast_ref::<&str>().unwrap().to_string(), |text| *text)
}

fn script(faults: &str) -> Script {
    Script::parse(&format!("lasts = '12s'\ncluster = {{ nodes = 2, plaintext = true }}\n{faults}")).unwrap()
}

fn plain(faults: &str) -> App {
    App::new(|node, _| node).script(script(faults))
}

/// Asserts that one run passes, and reaches the situation "done".
#[track_caller]
fn passes(app: App) {
    let outcome = app.run(1);
    assert_eq!(outcome.violation, None);
    assert!(outcome.reached.contains("done"), "no workload has reached its end");
}

/// Sleeps until this second of the run.
async fn at(env: &Env, second: u64) {
    sleep(Duration::from_secs(second).saturating_sub(env.elapsed())).await;
}

#[test]
fn each_bug_of_the_shop_is_found() {
    for (bug, text) in [
        (Bug::InvalidatesBeforeCommit, "but was raised"),
        (Bug::RepeatsDeposit, "wrong balance"),
        (Bug::KeepsOrderInMemory, "is lost"),
    ] {
        let message = panic_of(|| example::app(Some(bug)).sweep(1..=50));
        assert!(message.lines().nth(1).unwrap().contains(text), "{message}");
    }
}

#[test]
fn the_corrected_shop_passes() {
    example::app(None).sweep(1..=5);
}

#[test]
fn a_failure_explains_itself() {
    let app = plain("fault = [{ at = '5s', for = '1s', kind = 'pause', node = 'n2' }]").finally(async |_, env| {
        env.event("<b>an event");
        tracing::info!(answer = 42, "a line");
        panic!("an assertion");
    });
    let message = panic_of(|| app.sweep(7..9));
    for part in [
        "an assertion",
        "pause: n2",
        "n1 event: <b>an event",
        "INFO a line answer=42",
        "DATAD_SIM_SEED=7 cargo test a_failure",
    ] {
        assert!(message.contains(part), "{part}: {message}");
    }
    let page = message.lines().find_map(|line| line.strip_prefix("the run as a page: ")).unwrap();
    let page = std::fs::read_to_string(page).unwrap();
    assert!(page.contains("a line answer=42") && !page.contains("<b>an event"));
}

#[test]
fn mistakes_get_a_message() {
    let starts = AtomicU64::new(0);
    let leaky = plain("").workload(async move |_, env| env.event(starts.fetch_add(1, Ordering::Relaxed)));
    assert!(panic_of(|| leaky.sweep(1..2)).contains("state that outlives a run"));
    let spins = plain("").workload(async |_, env| while env.is_running() {});
    assert!(spins.run(1).violation.unwrap().detail.contains("no simulated time passes"));
    let misses = plain("trigger = [{ at = '0s', on = 'after-write', kind = 'crash', for = '1s', target = 'typo' }]");
    assert!(panic_of(|| misses.sweep(1..2)).contains("no trigger"));
    assert!(panic_of(|| plain("").must_reach("a full moon").sweep(1..2)).contains("a full moon"));
    assert!(panic_of(|| App::new(|_, _| panic!("no settings")).sweep(1..2)).contains("no settings"));
}

#[test]
fn a_shared_handle_and_the_wall_clock_belong_to_the_calling_machine() {
    let cache = Cache::<u8, u8>::builder("shared").loader(|key, _| async move { anyhow::Ok(Some(key)) });
    let registered = cache.clone();
    App::new(move |node, env| if env.machine() == 0 { node.cache(&registered) } else { node })
        .script(script("fault = [{ at = '5s', kind = 'clock', node = 'n2', jump_ms = 60000 }]"))
        .workload(async move |_, env| {
            assert_eq!(cache.get(&1).await.is_ok(), env.machine() == 0);
            let before = UNIX_EPOCH.elapsed().unwrap();
            sleep(Duration::from_secs(6)).await;
            assert_eq!((UNIX_EPOCH.elapsed().unwrap() - before).as_secs(), [6, 66][Env::current().machine()]);
            env.reach(&env.machine().to_string());
        })
        .must_reach("0")
        .must_reach("1")
        .sweep(1..4);
}

#[test]
fn the_database_fails_for_each_machine_as_the_script_says() {
    plain("sickness = [{ at = '0s', node = 'n1', kind = 'database-refuses' }, { at = '0s', node = 'n2', kind = 'database-loses-replies' }]")
        .prepare(|store| store.preload("kept", &1))
        .workload(async |_, env| {
            for key in (0..20).map(|_| env.unique_id().to_string()) {
                let result = env.store().put(&key, &()).await;
                assert_eq!(result == Err(StoreError::Refused), env.machine() == 0);
                if result.is_err() && env.store().peek::<()>(&key).value.is_some() {
                    env.reach("a lost reply");
                }
            }
        })
        .finally(async |_, env| {
            assert_eq!(env.store().delete_if("kept", 1).await, Ok(2));
            assert_eq!(env.store().put_if("kept", 0, &2).await, Err(StoreError::Conflict));
        })
        .must_reach("a lost reply")
        .sweep(1..2);
}

#[test]
fn an_upgrade_replaces_every_machine_while_a_provider_serves() {
    let version = |is_old| {
        App::new(move |node, env| {
            env.record(
                |old: &mut BTreeSet<usize>| if is_old { old.insert(env.machine()) } else { old.remove(&env.machine()) },
            );
            node.provider(Arc::new(Memory::new(|_| async { Ok("value".into()) })))
        })
    };
    version(false)
        .upgrade_from(version(true).workload(async |_, env| env.reach("old")))
        .faults(Faults::Deployments)
        .duration(Duration::from_secs(15))
        .finally(async |client, env| {
            env.record(|old: &mut BTreeSet<usize>| assert!(old.is_empty()));
            client.update(&Key::new("key").unwrap()).await.unwrap();
        })
        .must_reach("old")
        .sweep(1..4);
}
