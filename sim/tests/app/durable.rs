//! Durable actors with default timeouts, which only simulated time makes quick to test.

use std::time::Duration;

use datad_gossip::{Durable, DurableError, durable_actors::Context};
use datad_sim::{App, Env, Script};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::{at, passes};

#[derive(Default, Serialize, Deserialize)]
struct Account(i64);

#[derive(Serialize, Deserialize)]
enum Request {
    Add(i64),
    /// Adds 1, and then takes this long.
    Slow(Duration),
    /// Pays 1 to this account.
    Pay(u64),
    /// Adds its own balance to this account.
    Copy(u64),
    /// Has account 0 handle this as a message.
    Send(Box<Request>),
    /// Fails after this long.
    Fail(Duration),
}

impl Durable for Account {
    const NAME: &str = "account";
    type Id = u64;
    type Request = Request;
    type Reply = i64;

    async fn handle(&mut self, request: Request, context: &Context) -> anyhow::Result<i64> {
        match request {
            Request::Add(amount) => self.0 += amount,
            Request::Slow(time) => {
                self.0 += 1;
                sleep(time).await;
            }
            Request::Pay(to) => {
                self.0 -= 1;
                sleep(Duration::from_millis(300)).await;
                context.client().durable::<Self>(&to).ask_repeatable(Request::Add(1)).await?;
            }
            Request::Send(request) => context.send::<Self>(&0, *request)?,
            Request::Fail(time) => {
                sleep(time).await;
                anyhow::bail!("it has failed");
            }
            Request::Copy(to) => {
                context.client().durable::<Self>(&to).ask_repeatable(Request::Add(self.0)).await?;
            }
        }
        Ok(self.0)
    }
}

/// Runs `work` on the first of three machines, from the fifth second on.
fn bank(script: &str, work: impl AsyncFn(&Bank, &Env) + Send + Sync + 'static) -> App {
    let script = Script::parse(&format!("cluster = {{ nodes = 3, plaintext = true }}\n{script}")).unwrap();
    App::new(|node, env| node.durable::<Account>(env.store())).script(script).workload(async move |client, env| {
        if env.machine() == 0 {
            at(&env, 5).await;
            work(&Bank(client), &env).await;
            env.reach("done");
        }
    })
}

struct Bank(datad_gossip::Client);

impl Bank {
    async fn ask(&self, id: u64, request: Request) -> Result<i64, DurableError> {
        self.0.durable::<Account>(&id).ask(request).await
    }
}

#[test]
fn a_hung_handler_is_undone_once_it_is_overdue_and_awaited() {
    passes(bank("lasts = '150s'", async |bank, env| {
        for result in join_all((0..2).map(|id| bank.ask(id, Request::Slow(Duration::from_secs(100))))).await {
            assert!(matches!(result, Err(DurableError::Unknown(_))), "{result:?}");
        }
        assert_eq!(bank.ask(0, Request::Add(5)).await, Ok(5));
        at(env, 110).await;
        assert_eq!(bank.ask(1, Request::Add(5)).await, Ok(6), "nobody has waited for this one");
    }));
}

#[test]
fn calls_that_never_ran_are_not_applied() {
    passes(bank("lasts = '75s'", async |bank, _| {
        let calls = (0..3).flat_map(|id| (0..300).map(move |_| bank.ask(id, Request::Slow(Duration::from_secs(1)))));
        for (id, results) in (0..).zip(join_all(calls).await.chunks(300)) {
            let applied = results.iter().filter(|result| result.is_ok()).count();
            let refused = results.iter().filter(|result| matches!(result, Err(DurableError::NotApplied(_)))).count();
            assert!(applied > 50 && applied + refused == 300, "{applied} and {refused}");
            assert_eq!(bank.ask(id, Request::Add(0)).await, Ok(applied as i64));
        }
    }));
}

#[test]
fn a_call_that_is_refused_as_a_cycle_never_runs() {
    passes(bank("lasts = '30s'", async |bank, _| {
        let payments = join_all((0..20).map(|id| bank.ask(id, Request::Pay(id ^ 1)))).await;
        assert!(
            payments.iter().any(|result| matches!(result, Err(DurableError::Handler(text)) if text.contains("cycle")))
        );
        assert!(
            matches!(bank.ask(0, Request::Pay(0)).await, Err(DurableError::Handler(text)) if text.contains("not applied"))
        );
        let balances = join_all((0..20).map(|id| bank.ask(id, Request::Add(0)))).await;
        assert_eq!(balances.into_iter().sum::<Result<i64, _>>(), Ok(0));
    }));
}

#[test]
fn a_handler_passes_on_only_saved_state() {
    let script = "lasts = '30s'\ntrigger = [{ at = '0s', on = 'before-write', target = 'durable/account/1', kind = 'delay', for = '16s' }]";
    passes(bank(script, async |bank, _| {
        let copy = async {
            sleep(Duration::from_secs(1)).await;
            bank.ask(1, Request::Copy(2)).await
        };
        let (added, copied) = tokio::join!(bank.ask(1, Request::Add(100)), copy);
        assert!(
            matches!((&added, &copied), (Err(DurableError::Unknown(_)), Err(DurableError::NotApplied(_)))),
            "{added:?} {copied:?}"
        );
        assert_eq!(bank.ask(2, Request::Add(0)).await, Ok(0));
    }));
}

#[test]
fn an_actor_that_ran_elsewhere_during_a_pause_is_not_outdated_afterwards() {
    passes(bank(
        "lasts = '30s'\nfault = [{ at = '8s', for = '10s', kind = 'pause', node = 'n2' }]",
        async |bank, env| {
            for (count, second) in [(1, 5), (2, 14), (3, 25)] {
                at(env, second).await;
                for result in join_all((0..30).map(|id| bank.ask(id, Request::Add(1)))).await {
                    assert_eq!(result, Ok(count));
                }
            }
        },
    ));
}

#[test]
fn calls_that_have_not_run_leave_a_node_without_its_database() {
    passes(bank(
        "lasts = '30s'\nsickness = [{ at = '8s', for = '10s', node = 'n2', kind = 'database-refuses' }]",
        async |bank, env| {
            at(env, 9).await;
            for result in join_all((0..30).map(|id| bank.ask(id, Request::Add(1)))).await {
                assert_eq!(result, Ok(1));
            }
            at(env, 26).await;
            for result in join_all((0..30).map(|id| bank.ask(id, Request::Add(1)))).await {
                assert_eq!(result, Ok(2));
            }
        },
    ));
}

#[test]
fn a_new_host_waits_for_the_handlers_and_saves_of_the_old_one() {
    let script = "lasts = '30s'\nfault = [{ at = '8s', kind = 'roll', nodes = ['n2', 'n3'] }]";
    passes(bank(script, async |bank, env| {
        let call = async |id| {
            while env.elapsed() < Duration::from_secs(25) {
                bank.ask(id, Request::Slow(Duration::from_secs(1))).await.unwrap();
            }
        };
        join_all((0..24).map(|caller| call(caller / 2))).await;
    }));
}

#[test]
fn slow_messages_that_fail_hold_up_neither_calls_nor_other_senders() {
    fail_slowly(1);
}

#[test]
fn slow_retries_with_messages_behind_them_hold_up_no_other_sender() {
    fail_slowly(2);
}

fn fail_slowly(messages_per_sender: usize) {
    passes(bank("lasts = '60s'", async move |bank, env| {
        let second = Duration::from_secs(1);
        let senders = (1..=20).cycle().take(20 * messages_per_sender);
        for result in join_all(senders.map(|id| bank.ask(id, Request::Send(Request::Fail(second).into())))).await {
            result.unwrap();
        }
        at(env, 8).await;
        assert_eq!(tokio::time::timeout(3 * second, bank.ask(0, Request::Add(1))).await, Ok(Ok(1)));
        // The first attempts take turns with the retries, so they need 40 s.
        at(env, 50).await;
        bank.ask(21, Request::Send(Request::Add(1).into())).await.unwrap();
        sleep(3 * second).await;
        assert_eq!(bank.ask(0, Request::Add(0)).await, Ok(2));
    }));
}
