//! Messages, timers and idempotency keys of durable actors. The simulator checks them under faults.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use datad_gossip::{
    Client, Durable, DurableError,
    durable_actors::{Context, MemoryStore, MessageSource, PendingMessage},
    testing::Cluster,
};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use self::Step::*;
use crate::{common::eventually, counter::patient, durable::host, durable_actor::Sqlite, logs::Warnings};

const HOUR: Duration = Duration::from_secs(3_600);

/// Carries out the steps of each request.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Log(Vec<u64>);

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Step {
    Push(u64),
    Fail,
    Send(u64, Vec<Step>),
    Flood(u64, usize),
    SendNote(Option<u8>),
    Set(String, Duration, Vec<Step>),
    Cancel(String),
    Delete,
    Ignore(HashMap<u8, HashSet<u8>>, serde_json::Value),
}

impl Durable for Log {
    const NAME: &str = "log";
    type Id = u64;
    type Request = Vec<Step>;
    type Reply = Vec<u64>;

    async fn handle(&mut self, steps: Vec<Step>, context: &Context) -> anyhow::Result<Vec<u64>> {
        for step in steps {
            match step {
                Push(number) => self.0.push(number),
                Fail => anyhow::bail!("failed after {:?}", self.0),
                Send(to, steps) => context.send::<Self>(&to, steps)?,
                Flood(to, count) => (0..count).try_for_each(|_| context.send::<Self>(&to, Vec::new()))?,
                SendNote(extra) => context.send::<Notes<NewNote>>(&(), NewNote { extra })?,
                Set(name, delay, steps) => context.set_timer::<Self>(&name, delay, steps)?,
                Cancel(name) => context.cancel_timer(&name),
                Delete => context.delete(),
                Ignore(..) => {}
            }
        }
        Ok(self.0.clone())
    }
}

#[derive(Default, Serialize, Deserialize)]
struct OldNote {}

#[derive(Default, Serialize, Deserialize)]
struct NewNote {
    extra: Option<u8>,
}

/// Hangs at a note with the extra 0.
#[derive(Default, Serialize, Deserialize)]
struct Notes<N>(Vec<N>);

impl<N: Default + Serialize + serde::de::DeserializeOwned + std::marker::Send + 'static> Durable for Notes<N> {
    const NAME: &str = "notes";
    const HANDLER_TIMEOUT: Option<Duration> = Some(Duration::from_millis(50));
    type Id = ();
    type Request = N;
    type Reply = ();

    async fn handle(&mut self, note: N, _: &Context) -> anyhow::Result<()> {
        if serde_json::to_value(&note)?["extra"] == 0 {
            std::future::pending::<()>().await;
        }
        self.0.push(note);
        Ok(())
    }
}

async fn ask<const N: usize>(client: &Client, id: u64, steps: [Step; N]) -> Result<Vec<u64>, DurableError> {
    client.durable::<Log>(&id).ask(steps.into()).await
}

async fn await_log(client: &Client, id: u64, expected: &[u64]) {
    eventually("the messages have arrived", || async { ask(client, id, []).await.unwrap() == expected }).await;
}

/// Waits until the first message to a `D` has been retried, and has failed with `cause`.
async fn stuck<D: Durable>(client: &Client, cause: &str) -> PendingMessage {
    let first = async || client.durable_actors::<D>().pending(None).await.unwrap().items.remove(0);
    let is_stuck = |message: PendingMessage| message.failures >= 2 && message.error.unwrap().contains(cause);
    eventually(cause, || async { is_stuck(first().await) }).await;
    first().await
}

#[track_caller]
fn assert_fails(result: Result<Vec<u64>, DurableError>, cause: &str) {
    assert!(result.as_ref().is_err_and(|error| error.to_string().contains(cause)), "{result:?}");
}

#[tokio::test]
async fn a_failing_message_holds_up_only_its_pair_until_it_is_discarded() {
    let warnings = Warnings::collect();
    let mut cluster = host::<Log>(MemoryStore::default()).await;
    cluster.add().await.unwrap();
    let client = &cluster.client(1);
    assert_fails(ask(client, 1, [Send(9, vec![Push(0)]), Fail]).await, "failed");
    ask(client, 1, [Send(9, vec![Push(1)]), Send(9, vec![Push(0), Fail]), Send(9, vec![Push(3)])]).await.unwrap();
    let message = stuck::<Log>(client, "failed after [1, 0]").await;
    ask(client, 2, [Send(9, vec![Push(2)])]).await.unwrap();
    await_log(client, 9, &[1, 2]).await;
    assert_eq!(format!("{} -> {}", message.from, message.to), "log 1 -> 9");
    assert_eq!(message.request::<Vec<Step>>().unwrap().len(), 2);
    assert!(warnings.count(&message.id.to_string()) > 0);
    assert!(client.durable::<Log>(&8).pending(None).await.unwrap().items.is_empty());
    assert_eq!(client.durable_actors::<Log>().discard(&message).await, Ok(true));
    assert_eq!(client.durable::<Log>(&9).discard(message.id).await, Ok(false));
    await_log(client, 9, &[1, 2, 3]).await;
}

#[tokio::test]
async fn timers_are_independent_and_a_deletion_cancels_only_them() {
    let cluster = host::<Log>(MemoryStore::default()).await;
    let client = &cluster.client(0);
    let set = |name: &str, delay, step| Set(name.to_owned(), delay, vec![step]);
    ask(client, 1, [set("a", Duration::ZERO, Fail), set("b", HOUR, Push(0)), set("c", HOUR, Push(0))]).await.unwrap();
    assert_eq!(stuck::<Log>(client, "failed").await.from, MessageSource::Timer("a".to_owned()));
    ask(client, 1, [set("b", Duration::ZERO, Push(1)), Cancel("c".to_owned())]).await.unwrap();
    await_log(client, 1, &[1]).await;
    let pending = async || client.durable::<Log>(&1).pending(None).await.unwrap().items.len();
    assert_eq!(pending().await, 1);
    ask(client, 1, [Send(2, vec![Push(2)]), set("d", HOUR, Fail), Delete]).await.unwrap();
    assert_eq!(pending().await, 0);
    await_log(client, 2, &[2]).await;
    assert_fails(ask(client, 1, [set("\0", HOUR, Fail)]).await, "no NUL");
    assert_fails(ask(client, 1, [set("a", Duration::MAX, Fail)]).await, "100 years");
}

#[tokio::test]
async fn a_key_has_one_outcome_for_one_request() {
    let cluster = host::<Log>(MemoryStore::default()).await;
    let log = cluster.client(0).durable::<Log>(&1);
    let request =
        |list: [u8; 2]| vec![Push(1), Ignore((0..9).map(|key| (key, (0..9).collect())).collect(), list.into())];
    for reply in join_all((0..20).map(|_| log.ask_once("a", request([1, 2])))).await {
        assert_eq!(reply, Ok(vec![1]));
    }
    assert_eq!(log.ask_once("a", request([2, 1])).await, Err(DurableError::KeyReused("a".to_owned())));
    for _ in 0..2 {
        assert_fails(log.ask_once("b", vec![Fail]).await, "failed after [1]");
        log.ask(vec![Delete]).await.unwrap();
    }
    assert_fails(log.ask_once("", Vec::new()).await, "1 to 512 bytes");
}

#[tokio::test]
async fn a_message_waits_for_a_type_that_keeps_its_fields_and_a_hung_one_is_retried() {
    let store = MemoryStore::default();
    let mut cluster = Cluster::with_config(2, patient(), move |number, node| match number {
        0 => node.durable::<Log>(store.clone()),
        1 => node.durable::<Notes<OldNote>>(store.clone()),
        _ => node.durable::<Notes<NewNote>>(store.clone()),
    })
    .await
    .unwrap();
    let client = &cluster.client(0);
    ask(client, 1, [SendNote(None), SendNote(Some(1))]).await.unwrap();
    assert_eq!(stuck::<Notes<NewNote>>(client, "lacks").await.request::<NewNote>().unwrap().extra, Some(1));
    cluster.stop(1).await;
    ask(client, 1, [SendNote(Some(0))]).await.unwrap();
    cluster.add().await.unwrap();
    stuck::<Notes<NewNote>>(client, "HANDLER_TIMEOUT").await;
}

#[tokio::test]
async fn what_could_not_be_delivered_is_refused() {
    let cluster = host::<Log>(MemoryStore::default()).await;
    assert_fails(ask(&cluster.client(0), 1, [SendNote(None)]).await, "no node has that type");

    let cluster = Cluster::with_config(1, patient(), |_, node| {
        node.durable::<Log>(MemoryStore::default()).durable::<Notes<NewNote>>(MemoryStore::default())
    });
    assert_fails(ask(&cluster.await.unwrap().client(0), 1, [SendNote(None)]).await, "another store");

    let folder = tempfile::tempdir().unwrap();
    let cluster = host::<Log>(Arc::new(Sqlite::open(&folder.path().join("db")).unwrap())).await;
    assert_only_plain_calls_work(&cluster.client(0), "Store::messages").await;
}

pub(crate) async fn assert_only_plain_calls_work(client: &Client, cause: &str) {
    for step in [Send(2, Vec::new()), Set("a".to_owned(), HOUR, Vec::new()), Cancel("a".to_owned())] {
        assert_fails(ask(client, 1, [Push(0), step]).await, cause);
    }
    assert_fails(client.durable::<Log>(&1).ask_once("a", vec![Push(0)]).await, cause);
    assert_eq!(ask(client, 1, [Push(1), Delete]).await, Ok(vec![1]));
}

#[tokio::test]
async fn a_full_queue_refuses_messages_until_it_has_room() {
    let cluster = host::<Log>(MemoryStore::default()).await;
    let client = &cluster.client(0);
    ask(client, 1, [Send(2, vec![Fail]), Send(2, vec![Fail]), Flood(2, 9_998)]).await.unwrap();
    assert_fails(ask(client, 1, [Flood(2, 10_001)]).await, "one call can have");
    for _ in 0..9 {
        ask(client, 1, [Flood(2, 10_000)]).await.unwrap();
    }
    assert_fails(ask(client, 1, [Flood(2, 1)]).await, "already wait");
    ask(client, 1, [Flood(3, 1)]).await.unwrap();
    client.durable_actors::<Log>().discard(&stuck::<Log>(client, "failed").await).await.unwrap();
    eventually("there is room", || async { ask(client, 1, [Flood(2, 1)]).await.is_ok() }).await;
}

#[tokio::test]
async fn ids_and_messages_are_listed_in_pages() {
    let cluster = host::<Log>(MemoryStore::default()).await;
    let client = &cluster.client(0);
    join_all((0..1_001).map(|id| ask(client, id, [Push(1), Set("a".to_owned(), HOUR, Vec::new())]))).await;
    let actors = client.durable_actors::<Log>();
    let first = actors.ids(None).await.unwrap();
    let second = actors.ids(first.next).await.unwrap();
    assert_eq!((first.items.len(), second.items[0].parse::<u64>().unwrap(), second.next), (1_000, 999, None));
    let mut receivers = Vec::new();
    let mut next = Some(Default::default());
    while next.is_some() {
        let page = actors.pending(next).await.unwrap();
        receivers.extend(page.items.into_iter().map(|message| message.to));
        next = page.next;
    }
    assert_eq!(receivers, [first.items, second.items].concat());
}

/// Hangs on the first node.
#[derive(Default, Serialize, Deserialize)]
struct Gate;

impl Durable for Gate {
    const NAME: &str = "gate";
    type Id = ();
    type Request = ();
    type Reply = ();

    async fn handle(&mut self, (): (), context: &Context) -> anyhow::Result<()> {
        if let Ok(entered) = context.resource::<Arc<Notify>>() {
            entered.notify_one();
            std::future::pending::<()>().await;
        }
        Ok(())
    }
}

#[tokio::test]
async fn a_shutdown_does_not_become_the_outcome_of_a_key() {
    let store = MemoryStore::default();
    let entered = Arc::new(Notify::new());
    let resource = entered.clone();
    let cluster = Cluster::with_config(2, patient(), move |number, node| match number {
        0 => node.durable::<Gate>(store.clone()).resource(resource.clone()).handoff_timeout(Duration::from_secs(1)),
        1 => node.durable::<Log>(store.clone()),
        _ => node.durable::<Gate>(store.clone()),
    });
    let mut cluster = cluster.await.unwrap();
    let gate = cluster.client(1).durable::<Gate>(&());
    let call = tokio::spawn(async move { gate.ask_once("key", ()).await });
    entered.notified().await;
    cluster.add().await.unwrap();
    cluster.stop(0).await;
    assert_eq!(call.await.unwrap(), Ok(()));
}
