//! Transactions, outside services, triggers, pods, and questions about faults.

use std::{collections::BTreeSet, time::Duration};

use datad_gossip::{Durable, durable_actors::Context};
use datad_sim::{App, FaultClass, Script, StoreError};
use rusqlite::Connection;
use tokio::time::sleep;

use super::{panic_of, plain, script};

#[test]
fn a_transaction_commits_wholly_or_not_at_all() {
    plain("sickness = [{ at = '0s', node = 'n1', kind = 'database-loses-replies' }]")
        .prepare(|store| store.preload("other", "no number"))
        .workload(async |_, env| {
            for amount in 1..50 {
                let store = env.store();
                let moved = store.transaction(move |rows| {
                    rows.put("account/a", &(rows.get("account/a").unwrap_or(0) - amount));
                    assert_eq!(rows.list::<i32>("account/").values().sum::<i32>(), -amount);
                    anyhow::ensure!(amount % 3 != 0, "refused");
                    rows.put("account/b", &(rows.get("account/b").unwrap_or(0) + amount));
                    Ok(())
                });
                env.reach(if moved.await.is_ok() { "committed" } else { "failed" });
                assert_eq!(store.peek_list::<i32>("account/").values().sum::<i32>(), 0);
            }
        })
        .finally(async |_, env| {
            let store = env.store();
            let version = store.scan::<i32>("account/").await.unwrap()["account/a"].version;
            store.delete("account/a").await.unwrap();
            assert_eq!(
                store.transaction(move |rows| rows.check("account/a", version)).await,
                Err(StoreError::Conflict)
            );
            assert_eq!(store.scan::<i32>("account/").await.unwrap().len(), 1);
        })
        .must_reach("committed")
        .must_reach("failed")
        .sweep(1..2);
}

#[test]
fn a_service_has_the_faults_of_the_database_and_the_right_time() {
    plain("sickness = [{ at = '0s', node = 'n1', kind = 'database-refuses' }]\nfault = [{ at = '0s', kind = 'clock', node = 'n2', jump_ms = 600000 }]")
        .service("sql", || Connection::open_in_memory().unwrap())
        .workload(async |_, env| {
            sleep(Duration::from_secs(5)).await;
            let now = |sql: &Connection| sql.query_row("SELECT unixepoch() - 1790000000", [], |row| row.get::<_, i64>(0)).unwrap();
            match env.service("sql").read("now", now).await {
                Ok(seconds) => assert!(env.machine() == 1 && (5..12).contains(&seconds), "{seconds}"),
                Err(error) => assert_eq!((env.machine(), error), (0, StoreError::Refused)),
            }
            env.reach("called");
        })
        .must_reach("called")
        .sweep(1..2);
}

/// Writes two rows one after the other, with other writes and a `pause` before.
fn two_steps(pause: Duration) -> App {
    App::new(|node, _| node)
        .workload(async move |_, env| {
            while env.is_running() {
                sleep(pause).await;
                let id = env.unique_id();
                for table in ["visit", "visit", "debit", "credit"] {
                    env.store().put(&format!("{table}/{id}"), &()).await.unwrap();
                }
            }
        })
        .finally(async |_, env| {
            let count = |table| env.store().peek_list::<()>(table).len();
            assert_eq!(count("debit/"), count("credit/"));
        })
}

#[test]
fn a_saved_trigger_finds_its_bug_after_the_timing_has_changed() {
    let drawn =
        script("trigger = [{ at = '5s', on = 'after-write', kind = 'crash', for = '1s', pick = 1, last = true }]");
    let message = panic_of(|| two_steps(Duration::from_millis(300)).script(drawn).sweep(1..2));
    assert!(message.contains("after a write of debit/"), "{message}");
    let path = message.lines().find_map(|line| line.strip_prefix("its script: ")?.split(' ').next()).unwrap();
    let saved = Script::parse(&std::fs::read_to_string(path).unwrap()).unwrap();
    assert_eq!(saved.triggers[0].target.as_deref(), Some("debit/"));
    assert!(two_steps(Duration::from_millis(1_700)).script(saved).run(2).violation.is_some());

    let harmless =
        script("trigger = [{ at = '5s', on = 'before-write', kind = 'crash', for = '1s', target = 'debit/' }]");
    let outcome = two_steps(Duration::from_millis(300)).script(harmless).run(1);
    assert_eq!((outcome.violation, outcome.faults["trigger"]), (None, 1));
}

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(u64);

impl Durable for Counter {
    const NAME: &str = "counter";
    type Id = ();
    type Request = u64;
    type Reply = u64;

    async fn handle(&mut self, amount: u64, _: &Context) -> anyhow::Result<u64> {
        self.0 += amount;
        Ok(self.0)
    }
}

#[test]
fn a_crash_before_a_reply_loses_it_and_one_after_it_does_not() {
    for (point, is_replied) in [("before-reply", false), ("after-reply", true)] {
        let outcome =
            App::new(|node, env| if env.machine() == 1 { node.durable::<Counter>(env.store()) } else { node })
                .script(script(&format!("trigger = [{{ at = '0s', on = '{point}', kind = 'crash', for = '1s' }}]")))
                .workload(async move |client, env| {
                    if env.machine() == 0 && env.is_running() {
                        assert_eq!(client.durable::<Counter>(&()).ask(1).await.is_ok(), is_replied);
                    }
                })
                .finally(async |client, _| assert_eq!(client.durable::<Counter>(&()).ask(0).await.unwrap(), 1))
                .run(1);
        assert_eq!((outcome.violation, outcome.faults["trigger"]), (None, 1));
    }
}

#[test]
fn faults_count_only_since_the_given_moment() {
    plain("fault = [{ at = '3s', for = '2s', kind = 'pause', node = 'n2' }]")
        .finally(async |_, env| {
            let [during, after, healed] = [4, 6, 15].map(Duration::from_secs);
            assert!(env.had_since(FaultClass::Pause, during) && !env.had_since(FaultClass::Pause, after));
            assert!(!env.had_since(FaultClass::Crash, during));
            assert!(env.was_partitioned() && env.was_partitioned_since(after));
            assert!(!env.was_partitioned_since(healed) && !env.had_fault_since(healed));
            assert!(!env.is_healthy_since(env.elapsed()));
            sleep(datad_sim::Env::RECOVERY_TIME).await;
            assert!(env.is_healthy_since(env.elapsed()) && !env.is_healthy_since(healed));
        })
        .sweep(1..2);
}

#[test]
fn the_first_start_of_the_cluster_is_no_fault() {
    super::passes(plain("").workload(async |_, env| {
        assert!(!env.had_fault_since(Duration::ZERO));
        env.reach("done");
    }));
}

#[test]
fn a_replaced_pod_has_a_new_name_and_address() {
    let mut pods = script("fault = [{ at = '4s', kind = 'roll', nodes = ['n1'] }]");
    pods.cluster.pods = true;
    App::new(|node, _| node)
        .script(pods)
        .finally(async |client, _| {
            let members: BTreeSet<_> = client.view().alive().map(|it| format!("{} {}", it.name, it.address)).collect();
            assert_eq!(Vec::from_iter(members), ["n1-2 10.1.0.1:7000", "n2 10.0.0.2:7000"]);
        })
        .sweep(1..2);
}

#[test]
fn with_etcd_a_pod_that_reaches_no_member_is_not_ready() {
    let mut pods = script(
        "fault = [{ at = '1s', for = '8s', kind = 'cut', from = ['n1'], to = ['n2'] }, { at = '3s', kind = 'join', nodes = ['n2'] }]",
    );
    pods.cluster.pods = true;
    pods.cluster.etcd = true;
    pods.cluster.later = 1;
    App::new(|node, _| node)
        .script(pods)
        .workload(async |_, env| {
            assert_eq!(env.elapsed() > Duration::from_secs(9), env.machine() == 1);
            env.reach(&env.machine().to_string());
        })
        .must_reach("0")
        .must_reach("1")
        .sweep(1..2);
}
