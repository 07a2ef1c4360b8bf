//! What a slow or stalling member costs the others.

use std::{ops::Range, time::Duration};

use datad_gossip::{
    Activation, Cache, Client, KeyActor, MessageError, NodeBuilder,
    key::Key,
    ractor::{self, Actor, ActorProcessingErr, ActorRef, RpcReplyPort},
};
use datad_sim::{App, Env, Script};
use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::{at, passes};

const COUNTERS: u64 = 20;
const ROWS: u64 = 40;

pub(super) struct Counter;
pub(super) struct Add(u64, RpcReplyPort<u64>);
impl ractor::Message for Add {}

impl Actor for Counter {
    type Msg = Add;
    type State = u64;
    type Arguments = Activation<u64>;

    async fn pre_start(&self, _: ActorRef<Add>, start: Activation<u64>) -> Result<u64, ActorProcessingErr> {
        Ok(start.memory.unwrap_or(0))
    }

    async fn handle(&self, _: ActorRef<Add>, Add(amount, reply): Add, sum: &mut u64) -> Result<(), ActorProcessingErr> {
        *sum = sum.checked_add(amount).ok_or("the sum overflows")?;
        let _ = reply.send(*sum);
        Ok(())
    }
}

impl KeyActor for Counter {
    type Request = u64;
    type Reply = u64;
    type Memory = u64;
    const NAME: &'static str = "counter";

    fn message(amount: u64, reply: RpcReplyPort<u64>) -> Add {
        Add(amount, reply)
    }

    fn hand_over(reply: RpcReplyPort<u64>) -> Option<Add> {
        Some(Add(0, reply))
    }
}

/// The loads at the machines n1 and n2.
#[derive(Default)]
struct Loads(u64);

/// The value of every row.
#[derive(Default)]
struct Version(u64);

/// The latest version whose invalidation has returned.
#[derive(Default)]
struct Invalidated(u64);

fn setup(node: NodeBuilder, _: Env) -> NodeBuilder {
    let load = |_: u64, _| async {
        let env = Env::current();
        env.record(|loads: &mut Loads| loads.0 += u64::from(env.machine() < 2));
        anyhow::Ok(Some(env.record(|version: &mut Version| version.0)))
    };
    node.cache(&Cache::builder("rows").loader(load)).actor(|| Counter)
}

fn pods(seconds: u64, later: usize, faults: &str) -> App {
    let cluster = format!("cluster = {{ nodes = 3, later = {later}, plaintext = true, pods = true }}");
    App::new(setup).script(Script::parse(&format!("lasts = '{seconds}s'\n{cluster}\nfault = [{faults}]")).unwrap())
}

fn slow(node: &str, every_ms: u64, seconds: Range<u64>) -> String {
    let lasts = seconds.end - seconds.start;
    format!("{{ at = '{}s', for = '{lasts}s', kind = 'slow', node = '{node}', every = '{every_ms}ms' }}", seconds.start)
}

pub(super) async fn add(client: &Client, counter: u64, amount: u64) -> Result<u64, MessageError> {
    client.actor::<Counter>(&Key::new(format!("counter/{counter}")).unwrap()).ask(amount).await
}

async fn add_to_all(client: &Client, amount: u64) -> Vec<u64> {
    join_all((0..COUNTERS).map(|counter| add(client, counter, amount))).await.into_iter().map(Result::unwrap).collect()
}

fn rows(client: &Client) -> Cache<u64, u64> {
    client.cache("rows").unwrap()
}

async fn read_all(client: &Client) {
    rows(client).get_many(&Vec::from_iter(0..ROWS)).await.unwrap();
}

async fn read(client: &Client, row: u64) -> u64 {
    *rows(client).get(&row).await.unwrap().unwrap()
}

fn change_rows(env: &Env) {
    env.record(|version: &mut Version| version.0 += 1);
}

fn loads(env: &Env) -> u64 {
    env.record(|loads: &mut Loads| loads.0)
}

fn aside(client: &Client) -> Vec<String> {
    client.view().alive().filter(|member| member.is_aside()).map(|member| member.name.to_string()).collect()
}

/// Asserts that no call waits for a slow member, and that no value is loaded again, until this second.
async fn assert_undisturbed(client: &Client, env: &Env, until: u64) {
    let loads_before = loads(env);
    while env.elapsed().as_secs() < until {
        let calls = async {
            read_all(client).await;
            rows(client).invalidate(&ROWS).await.unwrap();
            add_to_all(client, 0).await;
            add(client, COUNTERS + env.unique_id(), 0).await.unwrap();
        };
        timeout(Duration::from_millis(300), calls).await.expect("no call waits");
        sleep(Duration::from_millis(500)).await;
    }
    assert_eq!(loads(env), loads_before);
}

#[test]
fn a_stalling_member_hands_over_its_actors_and_comes_back_without_old_values() {
    passes(pods(75, 0, &slow("n3", 500, 10..40)).workload(async |client, env| {
        at(&env, 6).await;
        read_all(&client).await;
        if env.machine() == 2 {
            for second in [38, 45, 73] {
                at(&env, second).await;
                assert_eq!(read(&client, 0).await, 1);
            }
        }
        if env.machine() == 0 {
            add_to_all(&client, 1).await;
            at(&env, 28).await;
            assert_undisturbed(&client, &env, 35).await;
            change_rows(&env);
            rows(&client).invalidate(&0).await.unwrap();
            let findings = client.check().await;
            assert!(findings.iter().any(|one| one.message.starts_with("n3 keeps stalling")), "{findings:?}");
            at(&env, 68).await;
            assert_eq!(aside(&client), ["n3"]);
            at(&env, 73).await;
            assert_eq!(aside(&client), [""; 0]);
            assert_eq!(add_to_all(&client, 0).await, [1; COUNTERS as usize]);
            assert_eq!(client.actor_state_losses(), 0);
            env.reach("done");
        }
    }));
}

#[test]
fn a_member_that_hardly_runs_loses_no_state() {
    passes(pods(70, 0, &slow("n3", 1_000, 10..70)).workload(async |client, env| {
        at(&env, 6).await;
        read_all(&client).await;
        if env.machine() == 0 {
            add_to_all(&client, 1).await;
            at(&env, 45).await;
            assert_eq!(add_to_all(&client, 0).await, [1; COUNTERS as usize]);
            assert_undisturbed(&client, &env, 68).await;
            assert_eq!(client.actor_state_losses(), 0);
            env.reach("done");
        }
    }));
}

fn pauses(node: &str, seconds: u64, starts: impl Iterator<Item = u64>) -> String {
    let pause = |at| format!("{{ at = '{at}s', for = '{seconds}s', kind = 'pause', node = '{node}' }}");
    Vec::from_iter(starts.map(pause)).join(", ")
}

#[test]
fn members_that_are_paused_in_turn_lose_no_state() {
    let faults = [pauses("n2", 2, (10..50).step_by(4)), pauses("n3", 2, (12..50).step_by(4))].join(", ");
    passes(pods(60, 0, &faults).workload(async |client, env| {
        if env.machine() == 0 {
            at(&env, 6).await;
            for sum in 1..=4 {
                assert_eq!(add_to_all(&client, 1).await, [sum; COUNTERS as usize]);
                at(&env, 6 + 15 * sum.min(3)).await;
            }
            assert_eq!(client.actor_state_losses(), 0);
            env.reach("done");
        }
    }));
}

#[test]
fn a_member_that_runs_too_rarely_for_a_connection_is_awaited() {
    for every_ms in [4_000, 5_000] {
        passes(pods(90, 0, &slow("n3", every_ms, 10..80)).workload(async |client, env| {
            if env.machine() == 0 {
                at(&env, 6).await;
                add_to_all(&client, 1).await;
                at(&env, 35).await;
                assert_eq!(add_to_all(&client, 0).await, [1; COUNTERS as usize]);
                env.reach("done");
            }
        }));
    }
}

#[test]
fn a_member_that_stalls_periodically_steps_aside() {
    passes(pods(85, 0, &pauses("n3", 5, (10..80).step_by(16))).workload(async |client, env| {
        at(&env, 6).await;
        read_all(&client).await;
        if env.machine() == 0 {
            add_to_all(&client, 1).await;
            at(&env, 55).await;
            assert_undisturbed(&client, &env, 82).await;
            assert_eq!(add_to_all(&client, 0).await, [1; COUNTERS as usize]);
            env.reach("done");
        }
    }));
}

#[test]
fn slow_members_do_not_invalidate_without_one_that_was_aside() {
    let faults = [pauses("n3", 1, (8..15).step_by(3)), slow("n1", 2_000, 22..55), slow("n2", 2_000, 22..55)];
    passes(pods(65, 0, &faults.join(", ")).workload(async |client, env| {
        at(&env, 22).await;
        while env.elapsed().as_secs() < 60 {
            sleep(Duration::from_millis(200)).await;
            if env.machine() == 0 {
                change_rows(&env);
                if rows(&client).invalidate(&0).await.is_ok() {
                    let version = env.record(|version: &mut Version| version.0);
                    env.record(|invalidated: &mut Invalidated| invalidated.0 = version);
                }
            } else if env.machine() == 2 {
                let least = env.record(|invalidated: &mut Invalidated| invalidated.0);
                assert!(read(&client, 0).await >= least);
                if least > 0 {
                    env.reach("done");
                }
            }
        }
    }));
}

#[test]
fn a_member_that_has_lost_its_peers_in_stalls_trusts_neither_its_values_nor_its_invalidations() {
    let cut = "{ at = '10s', for = '36s', kind = 'cut', from = ['n3'], to = ['n1', 'n2'] }";
    passes(pods(50, 0, &format!("{}, {cut}", slow("n3", 1_000, 10..46))).workload(async |client, env| {
        at(&env, 6).await;
        read_all(&client).await;
        at(&env, 24).await;
        if env.machine() == 0 {
            change_rows(&env);
            rows(&client).invalidate(&0).await.unwrap();
        }
        if env.machine() == 2 {
            at(&env, 36).await;
            assert_eq!(client.view().alive().count(), 1);
            let invalidation = async {
                rows(&client).invalidate(&1).await.unwrap();
                assert!(env.elapsed().as_secs() >= 46);
            };
            let (value, ()) = tokio::join!(read(&client, 0), invalidation);
            assert_eq!(value, 1);
            env.reach("done");
        }
    }));
}

#[test]
fn a_member_that_is_aside_takes_part_when_the_others_crash_and_hands_over_to_their_successors() {
    let crash = "{ at = '28s', for = '40s', kind = 'crash', nodes = ['n1', 'n2'], disk = 'nothing' }";
    passes(pods(90, 0, &format!("{}, {crash}", slow("n3", 500, 10..90))).workload(async |client, env| {
        if env.machine() == 2 {
            while client.view().alive().count() > 1 {
                sleep(Duration::from_secs(1)).await;
            }
            add(&client, 0, 1).await.unwrap();
            assert!(env.elapsed().as_secs() < 68);
        }
        if env.machine() == 0 && env.elapsed().as_secs() > 50 {
            assert_eq!(add(&client, 0, 0).await.unwrap(), 1);
            env.reach("done");
        }
    }));
}

#[test]
fn a_member_that_is_aside_comes_back_when_the_others_stall_too() {
    let faults = [slow("n3", 500, 10..60), slow("n1", 500, 25..32), slow("n2", 500, 25..32)].join(", ");
    passes(pods(60, 0, &faults).workload(async |client, env| {
        if env.machine() == 0 {
            at(&env, 6).await;
            add_to_all(&client, 1).await;
            at(&env, 24).await;
            assert_eq!(aside(&client), ["n3"]);
            at(&env, 55).await;
            assert_eq!(aside(&client), [""; 0]);
            assert_eq!(add_to_all(&client, 0).await, [1; COUNTERS as usize]);
            env.reach("done");
        }
    }));
}

#[test]
fn a_member_that_is_aside_hosts_when_the_others_are_taken_out() {
    passes(pods(45, 0, &slow("n3", 500, 10..25)).workload(async |client, env| {
        at(&env, 6).await;
        add_to_all(&client, 1).await;
        at(&env, 30).await;
        client.set_hosting(env.machine() == 2);
        at(&env, 33).await;
        if env.machine() == 2 {
            assert_eq!(aside(&client), ["n3"]);
            let began = env.elapsed();
            assert_eq!(add_to_all(&client, 0).await, [3; COUNTERS as usize]);
            assert_eq!(env.elapsed(), began, "all actors are local");
            env.reach("done");
        }
    }));
}

const SCALE_UP: &str = "{ at = '42s', kind = 'join', nodes = ['n2', 'n3'] }";

#[test]
fn new_pods_wait_for_a_silent_one() {
    let faults = format!("{{ at = '41s', for = '12s', kind = 'pause', node = 'n1' }}, {SCALE_UP}");
    passes(pods(60, 2, &faults).workload(async |client, env| {
        if env.machine() == 0 {
            add_to_all(&client, 1).await;
        } else {
            assert!(env.elapsed().as_secs() >= 53, "it is ready too early");
            assert_eq!(add_to_all(&client, 0).await, [1; COUNTERS as usize]);
            env.reach("done");
        }
    }));
}

#[test]
fn new_pods_hold_back_their_calls_and_give_up_on_a_silent_one_in_the_end() {
    let faults = format!("{{ at = '1s', for = '89s', kind = 'pause', node = 'n1' }}, {SCALE_UP}");
    let script = format!(
        "lasts = '82s'\ncluster = {{ nodes = 3, later = 2, plaintext = true, pods = true }}\nfault = [{faults}]"
    );
    let call_early = async |client: Client, env: Env| {
        at(&env, 46).await;
        let status = client.status().await;
        assert!(status.waiting_for[0].contains("all members so far are new too"), "{status:?}");
        let cache = rows(&client);
        tokio::select! {
            _ = add(&client, 0, 1) => {}
            _ = cache.invalidate(&0) => {}
        }
        assert!((77..80).contains(&env.elapsed().as_secs()), "{:?}", env.elapsed());
        env.reach("done");
    };
    let app = App::new(move |node, env| {
        if env.machine() == 1 {
            let client = node.client();
            let env = env.clone();
            tokio::spawn(async move { call_early(client.get().await.unwrap(), env).await });
        }
        setup(node, env)
    });
    passes(app.script(Script::parse(&script).unwrap()));
}
