//! The replies, refusals, messages and timers of durable actors.

use std::time::Duration;

use datad_gossip::{
    CallError::{self, Handler, KeyReused, NotApplied, Refused},
    Durable, durable,
    durable_actors::{Context, MemoryStore, OnErr},
};
use futures::future::try_join_all;
use serde::{Deserialize, Serialize};

use super::{retried, start};
use crate::{common::eventually, durable::host, logs::Warnings};

const HOUR: Duration = Duration::from_secs(3_600);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Overdrawn {
    by: i64,
}

#[derive(Default, Serialize, Deserialize)]
struct Account {
    balance: i64,
}

#[durable(name = "account", id = u64)]
impl Account {
    async fn deposit(&mut self, amount: i64) -> i64 {
        self.balance += amount;
        self.balance
    }

    async fn withdraw(&mut self, amount: i64) -> Result<i64, Overdrawn> {
        self.balance -= amount;
        if self.balance < 0 { Err(Overdrawn { by: -self.balance }) } else { Ok(self.balance) }
    }

    async fn transfer(&mut self, context: &Context, to: u64, amount: i64) -> anyhow::Result<Result<(), Overdrawn>> {
        context.to::<Self>(&to).deposit(amount)?;
        Ok(self.withdraw(amount).await.map(drop))
    }

    async fn deposit_later(&self, context: &Context, delay: Duration, amount: i64) -> anyhow::Result<()> {
        Ok(context.timer::<Self>("deposit", delay).deposit(amount)?)
    }

    /// Has every effect that a call can have, and refuses.
    async fn close(&mut self, context: &Context) -> anyhow::Result<Result<(), Overdrawn>> {
        context.delete();
        context.to::<Self>(&9).deposit(self.balance)?;
        context.timer::<Self>("reopen", HOUR).deposit(1)?;
        Ok(self.withdraw(self.balance + 1).await.map(drop))
    }

    async fn fail(&mut self, should_panic: bool) -> anyhow::Result<Result<(), Overdrawn>> {
        self.balance += 1;
        assert!(!should_panic, "a bug");
        anyhow::bail!("the bank is closed")
    }

    async fn refuse_by_hand(&mut self, context: &Context) {
        self.balance += 1;
        context.refuse();
    }

    /// JSON would turn this refusal into null.
    async fn rate(&self) -> Result<(), f64> {
        Err(f64::INFINITY)
    }

    async fn explain(&mut self, bytes: usize) -> Result<(), String> {
        self.balance += 1;
        Err("\"".repeat(bytes))
    }
}

#[tokio::test]
async fn a_refusal_is_typed_and_undoes_the_whole_call() {
    let store = MemoryStore::default();
    let cluster = start(2, move |node| node.durable::<Account>(store.clone())).await;
    for (id, client) in (1..).zip(cluster.clients()) {
        let account = Account::at(&client, &id);
        assert_eq!(account.deposit(10).await, Ok(10));
        account.deposit_later(HOUR, 1).await.unwrap();
        let timer = account.pending(None).await.unwrap().items[0].id;
        assert_eq!(account.withdraw(30).await, Err(Refused(Overdrawn { by: 20 })));
        assert_eq!(account.transfer(9, 30).await, Err(Refused(Overdrawn { by: 20 })));
        assert_eq!(account.close().await, Err(Refused(Overdrawn { by: 1 })));
        assert_eq!(account.rate().await, Err(Refused(f64::INFINITY)));
        let pending = account.pending(None).await.unwrap().items;
        assert_eq!(pending.iter().map(|message| message.id).collect::<Vec<_>>(), [timer]);
        assert_eq!(account.withdraw(3).await, Ok(7));
    }
    let receiver = Account::at(&cluster.client(0), &9);
    assert!(receiver.pending(None).await.unwrap().items.is_empty());
    assert_eq!(receiver.deposit(0).await, Ok(0));
}

#[tokio::test]
async fn a_failure_differs_from_a_refusal_and_is_undone_too() {
    let cluster = host::<Account>(MemoryStore::default()).await;
    let account = Account::at(&cluster.client(0), &1);
    assert_eq!(account.fail(false).await, Err(Handler("the bank is closed".to_owned())));
    assert_eq!(account.fail(true).await, Err(Handler("panicked: a bug".to_owned())));
    assert!(matches!(account.refuse_by_hand().await, Err(Handler(error)) if error.contains("Context::refuse")));
    assert!(matches!(account.explain(400_000).await, Err(Refused(text)) if text.len() == 400_000));
    assert!(matches!(account.explain(2 << 20).await, Err(Handler(error)) if error.contains("the refusal has")));
    assert_eq!(account.deposit(0).await, Ok(0));
}

#[tokio::test]
async fn an_idempotency_key_repeats_a_reply_or_a_refusal() {
    let mut cluster = host::<Account>(MemoryStore::default()).await;
    for _ in 0..2 {
        let account = Account::at(&cluster.client(0), &1);
        assert_eq!(account.withdraw(30).once("first").await, Err(Refused(Overdrawn { by: 30 })));
        assert_eq!(account.deposit(50).once("second").await, Ok(50));
        assert_eq!(account.withdraw(30).once("first").await, Err(Refused(Overdrawn { by: 30 })));
        assert_eq!(account.withdraw(50).once("second").await, Err(KeyReused("second".to_owned())));
        assert!(matches!(account.deposit(1).once("").await, Err(NotApplied(_))));
        assert_eq!(account.deposit(0).await, Ok(50));
        cluster.kill(0).await;
        cluster.restart(0).await.unwrap();
    }
}

#[tokio::test]
async fn a_refusal_of_an_outdated_state_is_not_returned() {
    let store = MemoryStore::default();
    let first = host::<Account>(store.clone()).await;
    let second = host::<Account>(store).await;
    assert_eq!(Account::at(&first.client(0), &1).deposit(1).await, Ok(1));
    assert_eq!(Account::at(&second.client(0), &1).deposit(99).await, Ok(100));
    assert_eq!(Account::at(&first.client(0), &1).withdraw(30).await, Ok(70));
}

#[tokio::test]
async fn methods_are_messages_and_timers() {
    let cluster = host::<Account>(MemoryStore::default()).await;
    let client = cluster.client(0);
    // A call borrows nothing, and is a future of its own.
    try_join_all((0..5).map(|_| Account::at(&client, &1).deposit(10))).await.unwrap();
    tokio::spawn(Account::at(&client, &1).transfer(2, 30)).await.unwrap().unwrap();
    Account::at(&client, &2).deposit_later(Duration::ZERO, 5).await.unwrap();
    eventually("both have arrived", || async { Account::at(&client, &2).deposit(0).await == Ok(35) }).await;
    assert_eq!(Account::at(&client, &1).deposit(0).await, Ok::<_, CallError>(20));
}

/// An account without the attribute.
#[derive(Default, Serialize, Deserialize)]
struct Plain(i64);

#[derive(Serialize, Deserialize)]
enum Request {
    Add { amount: i64, refuses: bool },
    Send(Box<Request>),
    SetTimer(Box<Request>),
}

impl Durable for Plain {
    const NAME: &str = "plain";
    const ON_ERR: OnErr<Self::Reply> = OnErr::KEEP;
    type Id = u64;
    type Request = Request;
    type Reply = Result<i64, Overdrawn>;

    async fn handle(&mut self, request: Request, context: &Context) -> anyhow::Result<Self::Reply> {
        match request {
            Request::Send(request) => context.send::<Self>(&context.id()?, *request)?,
            Request::SetTimer(request) => context.set_timer::<Self>("timer", Duration::ZERO, *request)?,
            Request::Add { amount, refuses } => {
                self.0 += amount;
                if self.0 < 0 {
                    if refuses {
                        context.refuse();
                    }
                    return Ok(Err(Overdrawn { by: -self.0 }));
                }
            }
        }
        Ok(Ok(self.0))
    }
}

fn add(amount: i64) -> Request {
    Request::Add { amount, refuses: true }
}

#[tokio::test]
async fn a_result_as_the_reply_of_the_trait_is_saved_unless_the_handler_refuses() {
    let cluster = host::<Plain>(MemoryStore::default()).await;
    let account = cluster.client(0).durable::<Plain>(&1);
    assert_eq!(account.ask_once("key", add(-30)).await, Ok(Err(Overdrawn { by: 30 })));
    assert_eq!(account.ask(add(40)).await, Ok(Ok(40)));
    assert_eq!(account.ask_once("key", add(-30)).await, Ok(Err(Overdrawn { by: 30 })));
    assert_eq!(account.ask(Request::Add { amount: -70, refuses: false }).await, Ok(Err(Overdrawn { by: 30 })));
    assert_eq!(account.ask(add(31)).await, Ok(Ok(1)));
}

/// Adds an amount, and replies with `Err` if that leaves it negative.
macro_rules! overdrawable {
    ($name:ident $($declaration:tt)*) => {
        #[derive(Default, Serialize, Deserialize)]
        struct $name(i64);

        impl Durable for $name {
            const NAME: &str = "overdrawable";
            $($declaration)*
            type Id = u64;
            type Request = i64;
            type Reply = Result<i64, ()>;

            async fn handle(&mut self, amount: i64, _: &Context) -> anyhow::Result<Self::Reply> {
                self.0 += amount;
                Ok(if self.0 < 0 { Err(()) } else { Ok(self.0) })
            }
        }
    };
}

overdrawable!(Undeclared);
overdrawable!(Undoing const ON_ERR: OnErr<Self::Reply> = OnErr::UNDO;);

#[tokio::test]
async fn a_result_as_the_reply_has_to_say_what_an_err_does() {
    let setup = |_, node: datad_gossip::NodeBuilder| node.durable::<Undeclared>(MemoryStore::default());
    let error = datad_gossip::testing::Cluster::start(1, setup).await.unwrap_err().to_string();
    assert!(["overdrawable", "OnErr::UNDO", "OnErr::KEEP"].iter().all(|part| error.contains(part)), "{error}");
    let cluster = host::<Undoing>(MemoryStore::default()).await;
    let account = cluster.client(0).durable::<Undoing>(&1);
    assert_eq!([account.ask(-30).await, account.ask(5).await], [Ok(Err(())), Ok(Ok(5))]);
}

#[tokio::test]
async fn a_refused_message_or_timer_fails_and_is_retried() {
    let warnings = Warnings::collect();
    for wrap in [Request::Send, Request::SetTimer] {
        let cluster = host::<Plain>(MemoryStore::default()).await;
        let client = cluster.client(0);
        let account = client.durable::<Plain>(&1);
        account.ask(wrap(Box::new(add(-30)))).await.unwrap().unwrap();
        let message = retried::<Plain>(&client).await;
        assert!(message.error.unwrap().contains(r#"has refused with {"Err":{"by":30}}"#));
        assert!(warnings.count(&message.id.to_string()) > 0);
        assert_eq!(account.ask(add(40)).await, Ok(Ok(40)));
        eventually("the retry succeeds", || async { account.ask(add(0)).await == Ok(Ok(10)) }).await;
    }
}
