//! A broken application fails, and a correct one passes, whatever else they do.

use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
    panic,
    sync::LazyLock,
    time::{Duration, Instant},
};

use datad_gossip::{Cache, Durable, durable_actors::Context};
use datad_sim::{App, Env};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::{task::spawn_blocking, time::sleep};

use super::{
    plain, script,
    stalls::{Counter, add},
};

fn failure(app: &App) -> String {
    app.run(1).violation.expect("the run fails").detail
}

#[test]
fn a_panic_fails_the_run_whichever_hook_is_installed() {
    async fn load(_: u8) -> anyhow::Result<Option<u8>> {
        panic!("in a loader")
    }
    let app = App::new(|node, _| node.cache(&Cache::builder("broken").loader(|key, _| load(key)))).script(script(""));
    let replaced = app.clone().workload(async |client, _| {
        panic::set_hook(Box::new(|info| eprintln!("{info}")));
        let _ = client.cache::<u8, u8>("broken").unwrap().get(&1).await;
    });
    assert!(failure(&replaced).contains("in a loader"));

    let taken = app.workload(async |_, _| {
        std::mem::forget(panic::take_hook());
        panic!("in a workload");
    });
    assert!(failure(&taken).contains("in a workload"));
    assert!(failure(&replaced).contains("in a loader"));
}

#[test]
fn a_workload_that_asks_must_return() {
    let ends_after = |time| {
        plain("fault = [{ at = '11s', kind = 'roll', nodes = ['n1', 'n2'] }]").workload(async move |_, env| {
            while env.is_running() {
                sleep(time).await;
            }
        })
    };
    assert!(failure(&ends_after(Duration::MAX)).contains("workload 1 on n2"));
    assert_eq!(ends_after(Duration::from_secs(40)).run(1).violation, None);
}

#[test]
fn a_run_in_which_no_workload_starts_fails() {
    let app = plain("fault = [{ at = '0s', for = '1m', kind = 'cut', from = ['n1'], to = ['n2'] }]");
    assert!(failure(&app.workload(async |_, _| {})).contains("no workload has run"));
}

#[test]
fn a_lazy_constant_is_deterministic() {
    static TAX: LazyLock<HashMap<&str, u32>> = LazyLock::new(|| HashMap::from([("tea", 7)]));
    App::new(|node, _| node)
        .duration(Duration::from_secs(10))
        .workload(async |_, _| assert_eq!(TAX["tea"], 7))
        .sweep(1..2);
}

#[test]
fn destructors_may_spawn_tasks_that_never_run() {
    #[derive(Default)]
    struct Guard;

    impl Drop for Guard {
        fn drop(&mut self) {
            tokio::spawn(async { panic!("the process has ended") });
            Env::current().reach("dropped");
        }
    }

    plain("fault = [{ at = '5s', for = '1s', kind = 'crash', nodes = ['n1'] }]")
        .service("guarded", Guard::default)
        .workload(async |_, env| {
            env.local(Guard::default);
            env.record(|_: &mut Guard| ());
        })
        .must_reach("dropped")
        .sweep(1..2);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "as a dependency would")]
fn the_monotonic_clock_counts_pauses_and_ignores_jumps() {
    plain("fault = [{ at = '3s', kind = 'clock', node = 'n1', jump_ms = -60000 }, { at = '4s', for = '5s', kind = 'pause', node = 'n1' }]")
        .workload(async |_, env| {
            let start = Instant::now();
            let moment = env.elapsed();
            sleep(Duration::from_secs(5)).await;
            assert_eq!(start.elapsed(), env.elapsed() - moment);
            env.reach(&env.machine().to_string());
        })
        .must_reach("0")
        .sweep(1..2);
}

#[test]
fn blocking_work_repeats_and_its_panic_fails_the_run() {
    let hashes = plain("").workload(async |_, env| {
        let hash = || spawn_blocking(|| RandomState::new().hash_one(1));
        let mut running = FuturesUnordered::from_iter((0..20).map(|_| hash()));
        while let Some(hash) = running.next().await {
            env.event(hash.unwrap());
        }
        env.event(hash().await.unwrap());
        env.reach("done");
    });
    hashes.must_reach("done").sweep(1..2);
    let panics = plain("").workload(async |_, _| drop(spawn_blocking(|| panic!("a bad hash"))));
    assert!(failure(&panics).contains("a bad hash"));
}

/// Sends itself a message that it refuses.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Stubborn;

impl Durable for Stubborn {
    const NAME: &str = "stubborn";
    type Id = u64;
    type Request = bool;
    type Reply = ();

    async fn handle(&mut self, is_call: bool, context: &Context) -> anyhow::Result<()> {
        anyhow::ensure!(is_call, "it is refused");
        context.send::<Self>(&2, false)?;
        Ok(())
    }
}

#[test]
fn a_run_that_passes_warns_of_failed_actors_and_failing_messages() {
    let app = App::new(|node, env| node.actor(|| Counter).durable::<Stubborn>(env.store())).script(script(""));
    let app = app.workload(async |client, env| {
        if env.machine() == 0 {
            client.durable::<Stubborn>(&1).ask(true).await.unwrap();
            add(&client, 1, u64::MAX).await.unwrap();
            assert!(add(&client, 1, 1).await.unwrap_err().may_have_run());
        }
    });
    let outcome = app.run(1);
    assert_eq!(outcome.violation, None);
    let [message, actor] = Vec::from_iter(outcome.warnings()).try_into().unwrap();
    assert!(message.0.contains("stubborn") && message.1.contains("it is refused"), "{message:?}");
    assert!(actor.0.contains("counter") && actor.1.contains("the sum overflows"), "{actor:?}");
}
