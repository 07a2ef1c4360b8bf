//! What the typed cache keeps and costs under faults that need a script.

use std::time::Duration;

use datad_gossip::{Cache, CacheBuilder, Client, Durable, durable_actors::Context, provider::Bytes};
use datad_sim::{App, Env, Script};
use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::{at, passes};

#[derive(Default)]
struct Loads(u64);

/// Caches the rows `row/KEY`, which are 0 unless they are set.
fn rows(script: &str, configure: fn(CacheBuilder<u64, u64>) -> CacheBuilder<u64, u64>) -> App {
    let load = |key: u64, _| async move {
        let env = Env::current();
        env.record(|loads: &mut Loads| loads.0 += 1);
        anyhow::Ok(Some(env.store().peek(&format!("row/{key}")).value.unwrap_or(0)))
    };
    App::new(move |node, _| node.cache(&configure(Cache::builder("rows")).loader(load)))
        .script(Script::parse(script).unwrap())
}

fn cache(client: &Client) -> Cache<u64, u64> {
    client.cache("rows").unwrap()
}

async fn read(client: &Client, keys: u64) -> Vec<u64> {
    cache(client).get_many(&Vec::from_iter(0..keys)).await.unwrap().into_iter().map(|value| *value.unwrap()).collect()
}

fn take_loads(env: &Env) -> u64 {
    env.record(|loads: &mut Loads| std::mem::take(&mut loads.0))
}

/// Each side of a short cut changes one row, and the majority also invalidates `others` keys that nobody holds.
fn short_cut(others: u64, expected_loads: u64) {
    let script = "lasts = '20s'\ncluster = { nodes = 3, plaintext = true }
        fault = [{ at = '10s', for = '4s', kind = 'cut', from = ['n3'], to = ['n1', 'n2'] }]";
    let app = rows(script, |cache| cache.max_bytes(1 << 20)).workload(async move |client, env| {
        at(&env, 6).await;
        read(&client, 100).await;
        at(&env, 11).await;
        take_loads(&env);
        let key = env.machine() as u64;
        let store = env.store();
        let written =
            cache(&client).invalidate_after(&[key], async move { store.put(&format!("row/{key}"), &1).await }).await;
        assert_eq!(written.unwrap().invalidation, Ok(()));
        if key == 0 {
            cache(&client).invalidate_many(&Vec::from_iter(1_000..1_000 + others)).await.unwrap();
        }
        at(&env, 18).await;
        assert_eq!(read(&client, 100).await[..4], [1, 1, 1, 0]);
        env.reach("done");
    });
    passes(app.finally(async move |_, env| assert_eq!(take_loads(&env), expected_loads)));
}

#[test]
fn a_short_cut_costs_only_the_invalidated_keys() {
    short_cut(500, 3);
}

#[test]
fn a_member_that_has_missed_more_than_the_log_holds_serves_no_old_value() {
    // It empties its cache, and finds the other values at its peers.
    short_cut(5_000, 3);
}

#[test]
fn the_blocks_of_a_dead_caller_end_with_it() {
    let script = "lasts = '22s'\ncluster = { nodes = 3, plaintext = true }\nnetwork = { latency = '100ms' }
        fault = [{ at = '10150ms', for = '11s', kind = 'crash', nodes = ['n3'] }]";
    passes(rows(script, |cache| cache).workload(async |client, env| {
        if env.elapsed() < Duration::from_secs(10) && env.machine() == 2 {
            at(&env, 10).await;
            cache(&client).invalidate_all().await.unwrap();
            unreachable!("the machine crashes between the rounds");
        }
        if env.machine() == 0 {
            at(&env, 8).await;
            read(&client, 10).await;
            at(&env, 16).await;
            read(&client, 10).await;
            read(&client, 10).await;
            assert_eq!(take_loads(&env), 20);
            env.reach("done");
        }
    }));
}

#[test]
fn a_rollout_hands_off_many_values_over_a_slow_link() {
    let script = "lasts = '40s'\ncluster = { nodes = 3, later = 1, plaintext = true }\nnetwork = { latency = '20ms' }
        fault = [{ at = '20s', kind = 'join', nodes = ['n3'] }, { at = '23s', for = '16s', kind = 'leave', nodes = ['n1', 'n2'] }]";
    passes(rows(script, |cache| cache).workload(async |client, env| {
        if env.machine() == 0 && env.elapsed() < Duration::from_secs(20) {
            read(&client, 4_000).await;
        }
        if env.machine() == 2 {
            at(&env, 36).await;
            read(&client, 4_000).await;
            assert_eq!(take_loads(&env), 4_000);
            env.reach("done");
        }
    }));
}

#[test]
fn expired_values_are_freed_without_a_read() {
    let app = rows("lasts = '20s'\ncluster = { nodes = 2, plaintext = true }", |cache| {
        cache.ttl(Duration::from_secs(2)).stale_if_error(Duration::from_secs(4))
    });
    passes(app.workload(async |client, env| {
        at(&env, 5).await;
        read(&client, 10).await;
        at(&env, 10).await;
        assert_eq!(cache(&client).usage().entries, 10);
        at(&env, 13).await;
        assert_eq!(cache(&client).usage().bytes, 0);
        env.reach("done");
    }));
}

#[test]
fn a_cancelled_write_is_finished_and_invalidated_before_its_node_stops() {
    let script = "lasts = '20s'\ncluster = { nodes = 3, plaintext = true }
        fault = [{ at = '9s', for = '10s', kind = 'leave', nodes = ['n3'] }]";
    passes(rows(script, |cache| cache).workload(async |client, env| {
        if env.elapsed() > Duration::from_secs(8) {
            return;
        }
        read(&client, 1).await;
        at(&env, 8).await;
        if env.machine() == 2 {
            let store = env.store();
            let write = async move {
                sleep(Duration::from_secs(4)).await;
                store.put("row/0", &1).await
            };
            timeout(Duration::from_millis(1), cache(&client).invalidate_after(&[0], write)).await.unwrap_err();
            return;
        }
        at(&env, 14).await;
        assert_eq!(read(&client, 1).await, [1]);
        env.reach("done");
    }));
}

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Echo;

impl Durable for Echo {
    const NAME: &str = "echo";
    const CONFIRM_READS: bool = false;
    type Id = u64;
    type Request = Bytes;
    type Reply = ();

    async fn handle(&mut self, _: Bytes, _: &Context) -> anyhow::Result<()> {
        Ok(())
    }
}

#[test]
fn large_messages_do_not_delay_small_ones() {
    const ROUND_TRIP: Duration = Duration::from_millis(60);
    let app = App::new(|node, env| {
        let load = |_: u64, _| async { anyhow::Ok(Some(Bytes::from(vec![7; 1 << 20]))) };
        let node = node.cache(&Cache::builder("blobs").loader(load));
        if env.machine() == 1 { node.durable::<Echo>(env.store()) } else { node }
    });
    let script = "lasts = '20s'\ncluster = { nodes = 2, plaintext = true }\nnetwork = { latency = '30ms' }";
    passes(app.script(Script::parse(script).unwrap()).workload(async |client, env| {
        if env.machine() == 1 {
            return;
        }
        at(&env, 6).await;
        let echo = client.durable::<Echo>(&1);
        echo.ask(Bytes::new()).await.unwrap();
        let blobs = client.cache::<u64, Bytes>("blobs").unwrap();
        let keys = Vec::from_iter(0..8);
        let large = async {
            let requests = join_all(keys.iter().map(|_| echo.ask(vec![200; 200 << 10].into())));
            let (values, replies) = tokio::join!(join_all(keys.iter().map(|key| blobs.get(key))), requests);
            assert!(values.into_iter().all(|value| value.unwrap().unwrap().len() == 1 << 20));
            assert!(replies.iter().all(Result::is_ok));
        };
        let mut times = Vec::new();
        let small = async {
            loop {
                let began = env.elapsed();
                echo.ask(Bytes::new()).await.unwrap();
                times.push(env.elapsed() - began);
            }
        };
        tokio::select! {
            () = large => {}
            () = small => {}
        }
        // It may wait one round trip for the congestion window in each direction.
        assert!(times.len() > 4 && times.iter().all(|time| *time < 3 * ROUND_TRIP), "{times:?}");
        env.reach("done");
    }));
}
