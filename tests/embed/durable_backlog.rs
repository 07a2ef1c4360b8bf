//! Messages and timers beside receivers that hang, fail or end their process.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::{Duration, SystemTime},
};

use datad_gossip::{
    Client, Durable, DurableError,
    durable_actors::{
        Context, MemoryStore, MessageStore, PendingMessage, SaveError, SendError, StateId, Store, Stored,
    },
    provider::{BoxError, Bytes, async_trait},
    testing::Cluster,
};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use self::Job::*;
use crate::{common::eventually, counter::patient, logs::Warnings};

const HOUR: Duration = Duration::from_secs(3_600);
const HANDOFF: Duration = Duration::from_millis(200);
const SENDER: u64 = 1_000_000;
const HEALTHY: u64 = 2_000_000;

/// Counts the jobs that it has finished. A `LIMIT` of 0 stands for none.
#[derive(Default, Serialize, Deserialize)]
struct Worker<const LIMIT: usize = 0>(u64);

#[derive(Clone, Serialize, Deserialize)]
enum Job {
    Read,
    Count,
    /// Waits for the probe's release. The text only takes room.
    Hang(String),
    FailAndThenHang,
    FailTwice(Duration),
    SendTo(std::ops::Range<u64>, Box<Job>),
    SetTimer(Box<Job>),
    Mail(Wrapping),
    MailOrRefuse,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Wrapping {
    Source,
    Transparent,
    Text,
    Replaced,
}

#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct Transparent(SendError);

#[derive(Default)]
struct Probe {
    hanging: AtomicUsize,
    released: CancellationToken,
    attempts: Mutex<Vec<(u32, Option<SystemTime>)>>,
}

impl<const LIMIT: usize> Durable for Worker<LIMIT> {
    const NAME: &str = "worker";
    const HANDLER_TIMEOUT: Option<Duration> = Some(HOUR);
    const CONCURRENT_HANDLERS_MAX: Option<usize> = if LIMIT == 0 { None } else { Some(LIMIT) };
    type Id = u64;
    type Request = Job;
    type Reply = u64;

    async fn handle(&mut self, job: Job, context: &Context) -> anyhow::Result<u64> {
        let probe = context.resource::<Arc<Probe>>()?;
        match job {
            Read => {}
            Count => self.0 += 1,
            FailAndThenHang if context.message_failures() == 0 => anyhow::bail!("the first attempt fails"),
            Hang(_) | FailAndThenHang => {
                probe.hanging.fetch_add(1, SeqCst);
                probe.released.cancelled().await;
                self.0 += 1;
            }
            FailTwice(delay) => {
                probe.attempts.lock().unwrap().push((context.message_failures(), context.message_created()));
                context.retry_after(delay);
                anyhow::ensure!(context.message_failures() == 2, "too many requests");
                self.0 += 1;
            }
            SendTo(ids, job) => {
                for id in ids {
                    context.send::<Self>(&id, *job.clone())?;
                }
            }
            SetTimer(job) => context.set_timer::<Self>("timer", Duration::from_millis(100), *job)?,
            Mail(wrapping) => context.send::<Mailer>(&(), ()).map_err(|error| wrapping.wrap(error))?,
            MailOrRefuse => context.send::<Mailer>(&(), ()).unwrap_or_else(|_| context.refuse()),
        }
        Ok(self.0)
    }
}

impl Wrapping {
    fn wrap(self, error: SendError) -> anyhow::Error {
        match self {
            Self::Source => anyhow::Error::new(error).context("cannot mail"),
            Self::Transparent => Transparent(error).into(),
            Self::Text => anyhow::anyhow!("cannot mail: {error}"),
            Self::Replaced => anyhow::anyhow!("the customer has no address"),
        }
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Mailer(u64);

impl Durable for Mailer {
    const NAME: &str = "mailer";
    type Id = ();
    type Request = ();
    type Reply = ();

    async fn handle(&mut self, (): (), _: &Context) -> anyhow::Result<()> {
        self.0 += 1;
        Ok(())
    }
}

/// Counts how often the states of receivers are loaded.
#[derive(Default)]
struct CountedLoads {
    store: MemoryStore,
    receivers: AtomicUsize,
}

#[async_trait]
impl Store for CountedLoads {
    async fn load(&self, id: &StateId) -> Result<Stored, BoxError> {
        if id.id.parse().is_ok_and(|id: u64| id < SENDER) {
            self.receivers.fetch_add(1, SeqCst);
        }
        self.store.load(id).await
    }

    async fn save(&self, id: &StateId, expected: u64, state: Bytes) -> Result<u64, SaveError> {
        self.store.save(id, expected, state).await
    }

    async fn delete(&self, id: &StateId, expected: u64) -> Result<u64, SaveError> {
        self.store.delete(id, expected).await
    }

    fn messages(&self) -> Option<&dyn MessageStore> {
        self.store.messages()
    }
}

/// Starts one node with workers. Each further one has the mailer.
async fn start<const LIMIT: usize>() -> (Cluster, Arc<Probe>) {
    let store = MemoryStore::default();
    let probe = Arc::new(Probe::default());
    let resource = probe.clone();
    let cluster = Cluster::with_config(1, patient(), move |number, node| match number {
        0 => node.durable::<Worker<LIMIT>>(store.clone()).resource(resource.clone()).handoff_timeout(HANDOFF),
        _ => node.durable::<Mailer>(store.clone()),
    });
    (cluster.await.unwrap(), probe)
}

async fn ask(client: &Client, id: u64, job: Job) -> u64 {
    client.durable::<Worker>(&id).ask(job).await.unwrap()
}

async fn send(client: &Client, from: u64, to: std::ops::Range<u64>, job: Job) {
    ask(client, SENDER + from, SendTo(to, job.into())).await;
}

async fn await_count(client: &Client, id: u64, count: u64) {
    eventually("the jobs are finished", async || ask(client, id, Read).await == count).await;
}

async fn await_hanging(probe: &Probe, count: usize) {
    eventually("the handlers hang", async || probe.hanging.load(SeqCst) >= count).await;
}

async fn assert_healthy_work_arrives(client: &Client) {
    send(client, HEALTHY, HEALTHY..HEALTHY + 1, SetTimer(Count.into())).await;
    await_count(client, HEALTHY, 1).await;
}

async fn pending(client: &Client) -> Vec<PendingMessage> {
    client.durable_actors::<Worker>().pending(None).await.unwrap().items
}

async fn await_finding(client: &Client, kind: &str) -> String {
    let find = async || client.check().await.into_iter().find(|finding| finding.kind == kind);
    eventually(kind, async || find().await.is_some()).await;
    find().await.unwrap().message
}

fn hang() -> Job {
    Hang(String::new())
}

#[tokio::test]
async fn hanging_receivers_hold_up_no_other_actor_and_their_backlog_is_discarded_at_once() {
    let (cluster, probe) = start::<0>().await;
    let client = &cluster.client(0);
    join_all((0..64).map(|order| send(client, order, 0..160, hang()))).await;
    join_all((64..1_100).map(|order| send(client, order, 1..2, hang()))).await;
    await_hanging(&probe, 160).await;
    assert_healthy_work_arrives(client).await;

    assert_eq!(client.durable::<Worker>(&1).discard_all().await, Ok(1_100));
    assert_eq!(client.actors("worker").discard_all("10").await, Ok(64));
    assert_eq!(client.actors("worker").discard_all("10").await, Ok(0));
    probe.released.cancel();
    eventually("the backlog has drained", async || pending(client).await.is_empty()).await;
    assert_eq!(join_all([0, 1, 10, 100].map(|id| ask(client, id, Read))).await, [64, 0, 0, 64]);
}

#[tokio::test]
async fn large_messages_are_read_within_a_bound_and_hold_up_no_small_one() {
    const WITHIN_BOUND: usize = 64 * 1_024 / 201;
    let (cluster, probe) = start::<0>().await;
    let client = &cluster.client(0);
    for order in 0..5 {
        send(client, order, order * 70..(order + 1) * 70, Hang("x".repeat(200 << 10))).await;
    }
    await_hanging(&probe, WITHIN_BOUND).await;
    assert_healthy_work_arrives(client).await;
    assert!(probe.hanging.load(SeqCst) <= 64 * 1_024 / 200);
    probe.released.cancel();
    await_hanging(&probe, 350).await;
}

#[tokio::test]
async fn a_limit_holds_back_messages_but_neither_calls_nor_a_stop() {
    let (mut cluster, probe) = start::<4>().await;
    let client = &cluster.client(0);
    send(client, 0, 0..20, hang()).await;
    await_hanging(&probe, 4).await;
    assert_eq!(ask(client, HEALTHY, Count).await, 1);
    assert_eq!(probe.hanging.load(SeqCst), 4);
    cluster.stop(0).await;
    assert_eq!(probe.hanging.load(SeqCst), 4);
    probe.released.cancel();
    cluster.restart(0).await.unwrap();
    for id in 0..20 {
        await_count(&cluster.client(0), id, 1).await;
    }
}

#[tokio::test]
async fn only_the_messages_with_a_permit_load_their_states() {
    let store = Arc::new(CountedLoads::default());
    let probe = Arc::new(Probe::default());
    let counted = store.clone();
    let resource = probe.clone();
    let cluster = Cluster::with_config(1, patient(), move |_, node| {
        node.durable::<Worker<4>>(counted.clone()).resource(resource.clone())
    });
    let cluster = cluster.await.unwrap();
    let client = &cluster.client(0);
    send(client, 0, 0..200, hang()).await;
    await_hanging(&probe, 4).await;
    // A call takes longer than loading a state, so the deliveries have had time to run after these calls.
    for _ in 0..20 {
        ask(client, SENDER, Count).await;
    }
    assert_eq!(store.receivers.load(SeqCst), 4);
    probe.released.cancel();
    await_hanging(&probe, 200).await;
}

#[tokio::test]
async fn failing_actors_get_half_of_the_limit() {
    let (cluster, probe) = start::<4>().await;
    let client = &cluster.client(0);
    send(client, 0, 0..20, FailAndThenHang).await;
    await_hanging(&probe, 2).await;
    let is_due_again = |message: &PendingMessage| message.failures == 1 && message.due < SystemTime::now();
    eventually("all wait for their retry", async || pending(client).await.iter().all(is_due_again)).await;
    assert_healthy_work_arrives(client).await;
    assert_eq!(probe.hanging.load(SeqCst), 2);
}

#[tokio::test]
async fn a_new_host_knows_which_actors_fail() {
    let (mut cluster, probe) = start::<4>().await;
    send(&cluster.client(0), 0, 0..20, FailAndThenHang).await;
    let has_failed = |message: &PendingMessage| message.failures == 1;
    eventually("all have failed", async || pending(&cluster.client(0)).await.iter().all(has_failed)).await;
    await_hanging(&probe, 2).await;
    for sender in [0, 1] {
        send(&cluster.client(0), sender, 0..20, hang()).await;
    }
    cluster.kill(0).await;
    probe.hanging.store(0, SeqCst);
    cluster.restart(0).await.unwrap();
    await_hanging(&probe, 2).await;
    assert_healthy_work_arrives(&cluster.client(0)).await;
    assert_eq!(probe.hanging.load(SeqCst), 2);
}

#[tokio::test]
async fn a_message_behind_a_hanging_call_leaves_its_permit_to_others() {
    let (cluster, probe) = start::<1>().await;
    let client = &cluster.client(0);
    let others = async {
        await_hanging(&probe, 1).await;
        send(client, 0, 1..2, Count).await;
        assert_healthy_work_arrives(client).await;
        probe.released.cancel();
    };
    tokio::join!(ask(client, 1, hang()), others);
    await_count(client, 1, 2).await;
}

#[tokio::test]
async fn a_handler_sees_its_failures_and_names_the_delay_of_its_retry() {
    let (cluster, probe) = start::<0>().await;
    let client = &cluster.client(0);
    ask(client, 1, SetTimer(FailTwice(Duration::MAX).into())).await;
    eventually("it has failed", async || pending(client).await[0].failures == 1).await;
    let timer = pending(client).await.remove(0);
    assert_eq!(timer.due.duration_since(timer.created).unwrap().as_secs() / 3_600, 24);
    assert_eq!(std::mem::take(&mut *probe.attempts.lock().unwrap()), [(0, Some(timer.created))]);

    send(client, 0, 2..3, FailTwice(Duration::ZERO)).await;
    await_count(client, 2, 1).await;
    let (failures, created): (Vec<_>, Vec<_>) = probe.attempts.lock().unwrap().iter().copied().unzip();
    assert_eq!((failures, created[0]), (vec![0, 1, 2], created[2]));
}

#[tokio::test]
async fn only_an_inherited_attempt_that_ends_with_its_process_counts_as_a_failure() {
    let warnings = Warnings::collect();
    let (mut cluster, probe) = start::<0>().await;
    send(&cluster.client(0), 0, 1..2, hang()).await;
    await_hanging(&probe, 1).await;
    assert_eq!(pending(&cluster.client(0)).await[0].failures, 0);
    cluster.kill(0).await;
    cluster.restart(0).await.unwrap();
    await_hanging(&probe, 2).await;
    cluster.stop(0).await;
    cluster.restart(0).await.unwrap();
    await_hanging(&probe, 3).await;
    assert_eq!(warnings.count("a process has died"), 0);
    cluster.kill(0).await;
    cluster.restart(0).await.unwrap();

    let client = &cluster.client(0);
    let finding = await_finding(client, "message_crashing").await;
    let message = pending(client).await.remove(0);
    assert_eq!(message.failures, 1);
    assert!(finding.contains(&format!("1 time while it handled the message {} to worker 1", message.id)), "{finding}");
    assert!(warnings.count(&message.id.to_string()) > 0);
    probe.released.cancel();
    await_count(client, 1, 1).await;
    assert!(client.check().await.iter().all(|finding| finding.kind != "message_crashing"));
}

#[tokio::test]
async fn a_send_error_that_can_pass_is_no_outcome_and_an_absent_type_gets_messages() {
    let (mut cluster, _) = start::<0>().await;
    let client = &cluster.client(0);
    let worker = client.durable::<Worker>(&1);
    let passing = [("a", Wrapping::Source), ("b", Wrapping::Transparent), ("c", Wrapping::Text)];
    for (key, wrapping) in passing {
        let result = worker.ask_once(key, Mail(wrapping)).await;
        assert!(
            matches!(&result, Err(DurableError::NotApplied(reason)) if reason.contains("no node has")),
            "{result:?}"
        );
        assert!(matches!(worker.ask(Mail(wrapping)).await, Err(DurableError::Handler(_))));
    }
    assert!(matches!(worker.ask_once("e", MailOrRefuse).await, Err(DurableError::NotApplied(_))));
    let own_error = worker.ask_once("d", Mail(Wrapping::Replaced)).await;

    cluster.add().await.unwrap();
    let has_store = async || cluster.client(1).durable_actors::<Mailer>().pending(None).await.is_ok();
    eventually("the mailer has its store", has_store).await;
    cluster.stop(1).await;
    for (key, wrapping) in passing {
        assert_eq!(worker.ask_once(key, Mail(wrapping)).await, Ok(0));
    }
    assert!(matches!(own_error, Err(DurableError::Handler(_))));
    assert_eq!(worker.ask_once("d", Mail(Wrapping::Replaced)).await, own_error);
    let finding = await_finding(client, "type_unhosted").await;
    assert!(finding.starts_with("no member hosts mailer,"), "{finding}");
}
