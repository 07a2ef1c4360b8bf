//! An overloaded actor or cache works for the callers that still wait.

use std::time::Duration;

use datad_gossip::{Cache, CallError, Client, NodeBuilder, actor, durable};
use datad_sim::{App, Env};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::{at, passes, script};

const MS: fn(u64) -> Duration = Duration::from_millis;

#[derive(Default, Serialize, Deserialize)]
struct Stock(u64);

#[durable(name = "stock", id = u64)]
impl Stock {
    async fn sell(&mut self) -> u64 {
        sleep(MS(50)).await;
        self.0 += 1;
        self.0
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Shelf(u64);

#[actor(name = "shelf", id = u64)]
impl Shelf {
    async fn sell(&mut self) -> u64 {
        sleep(MS(50)).await;
        self.0 += 1;
        self.0
    }
}

async fn sell(client: &Client, is_durable: bool) -> Result<u64, CallError> {
    if is_durable { Stock::at(client, &1).sell().await } else { Shelf::at(client, &1).sell().await }
}

#[test]
fn at_ten_times_its_capacity_most_work_of_an_actor_reaches_a_caller() {
    for (is_durable, caller) in [(true, 0), (true, 1), (false, 0), (false, 1)] {
        let app = App::new(|node, env| node.durable::<Stock>(env.store()).in_memory::<Shelf>());
        passes(app.script(script("")).workload(async move |client, env| {
            if env.machine() != caller {
                return;
            }
            at(&env, 3).await;
            let calls = (0..1_200).map(async |number| {
                sleep(MS(5 * number)).await;
                let limit = if number % 100 == 0 { 5_000 } else { 1_000 };
                timeout(MS(limit), sell(&client, is_durable)).await.is_ok_and(|sold| sold.is_ok())
            });
            let replies = join_all(calls).await;
            assert!(replies.iter().step_by(100).all(|has_reply| *has_reply), "a patient caller has starved");
            let confirmed = replies.iter().filter(|has_reply| **has_reply).count() as u64;
            let sold = sell(&client, is_durable).await.unwrap() - 1;
            assert!(sold >= 120 && confirmed * 10 >= sold * 9, "{confirmed} of {sold}");
            env.reach("done");
        }));
    }
}

#[test]
fn a_timeout_of_little_more_than_one_handler_is_enough() {
    for is_durable in [true, false] {
        let app = App::new(|node, env| node.durable::<Stock>(env.store()).in_memory::<Shelf>());
        passes(app.script(script("")).workload(async move |client, env| {
            if env.machine() == 0 {
                at(&env, 3).await;
                assert!(answered(400, 5, 95, async |_| sell(&client, is_durable).await.is_ok()).await >= 30);
                env.reach("done");
            }
        }));
    }
}

/// Makes `count` calls, one every `gap_ms`. Returns how many succeed within `timeout_ms`.
async fn answered(count: u64, gap_ms: u64, timeout_ms: u64, call: impl AsyncFn(u64) -> bool) -> usize {
    let calls = (0..count).map(async |number| {
        sleep(MS(gap_ms * number)).await;
        timeout(MS(timeout_ms), call(number)).await == Ok(true)
    });
    join_all(calls).await.into_iter().filter(|is_ok| *is_ok).count()
}

/// The keys whose loads have begun, in order.
#[derive(Default)]
struct Loads(Vec<u64>);

async fn load(keys: Vec<u64>) -> anyhow::Result<Vec<(u64, u64)>> {
    Env::current().record(|loads: &mut Loads| loads.0.extend(&keys));
    sleep(MS(200)).await;
    Ok(keys.into_iter().map(|key| (key, key)).collect())
}

fn with_cache(node: NodeBuilder, stale_if_error: Duration) -> NodeBuilder {
    let cache = Cache::builder("rows").max_concurrent_loads(1).refresh_after(MS(3_000)).stale_if_error(stale_if_error);
    let cache = cache.batch_loader(|keys, _| load(keys));
    node.cache(&cache.loader(async |key: u64, _| anyhow::Ok(Some(load(vec![key]).await?[0].1))))
}

fn loads(env: &Env) -> Vec<u64> {
    env.record(|loads: &mut Loads| loads.0.clone())
}

#[test]
fn a_queued_load_ends_with_its_last_reader_and_a_running_one_is_cached() {
    for (is_batch, stale_ms) in [(false, 0), (false, 60_000), (true, 0)] {
        let app = App::new(move |node, _| with_cache(node, MS(stale_ms))).script(script(""));
        passes(app.workload(async move |client, env| {
            if env.machine() != 0 {
                return;
            }
            let cache = client.cache::<u64, u64>("rows").unwrap();
            let read = async |key| match is_batch {
                true => cache.get_many(&[key]).await.map(drop),
                false => cache.get(&key).await.map(drop),
            };
            at(&env, 3).await;
            join_all((0..200).map(|key| timeout(MS(500), read(key)))).await;
            at(&env, 5).await;
            let begun = loads(&env);
            assert_eq!(begun.len(), 6, "each node has begun three");
            for key in &begun {
                read(*key).await.unwrap();
            }
            assert_eq!(loads(&env), begun);
            timeout(MS(300), read(1_000)).await.unwrap().unwrap();
            env.reach("done");
        }));
    }
}

#[test]
fn refreshes_stay_behind_the_loads_that_have_readers() {
    let app = App::new(|node, _| with_cache(node, Duration::ZERO)).script(script(""));
    passes(app.workload(async |client, env| {
        if env.machine() != 0 {
            return;
        }
        let cache = client.cache::<u64, u64>("rows").unwrap();
        at(&env, 3).await;
        cache.get_many(&Vec::from_iter(0..16)).await.unwrap();
        at(&env, 7).await;
        for key in 0..16 {
            cache.get(&key).await.unwrap();
        }
        sleep(MS(50)).await;
        timeout(MS(450), cache.get(&100)).await.unwrap().unwrap();
        at(&env, 11).await;
        assert_eq!(loads(&env).len(), 2 * 16 + 1);
        env.reach("done");
    }));
}

#[test]
fn under_lasting_overload_most_loads_reach_a_reader() {
    let app = App::new(|node, _| with_cache(node, Duration::ZERO)).script(script(""));
    passes(app.workload(async |client, env| {
        if env.machine() == 0 {
            let cache = client.cache::<u64, u64>("rows").unwrap();
            at(&env, 3).await;
            let answered = answered(240, 25, 1_000, async |key| cache.get(&key).await.is_ok()).await;
            assert!(answered * 10 >= loads(&env).len() * 8, "{answered} of {:?}", loads(&env));
            env.reach("done");
        }
    }));
}

#[test]
fn a_key_that_is_invalidated_faster_than_it_loads_starves_no_reader() {
    let app = App::new(|node, _| with_cache(node, Duration::ZERO)).script(script(""));
    passes(app.workload(async |client, env| {
        if env.machine() == 0 {
            let cache = client.cache::<u64, u64>("rows").unwrap();
            at(&env, 3).await;
            let read = async |number: u64| {
                cache.invalidate(&0).await.unwrap();
                cache.get(&if number.is_multiple_of(20) { number } else { 0 }).await.is_ok()
            };
            assert_eq!(answered(150, 40, 1_500, read).await, 150);
            env.reach("done");
        }
    }));
}
