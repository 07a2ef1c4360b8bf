//! Timers with dates, and tests whose clock moves.

use std::time::{Duration, SystemTime};

use datad_gossip::{
    CallError, Node, durable,
    durable_actors::{Context, Due, MemoryStore, PreparedMessage},
    testing::{Cluster, DurableTest},
};
use futures::future::try_join_all;
use serde::{Deserialize, Serialize};

use crate::{common::eventually, durable::host, durable_actor::Sqlite};

const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);

fn day(number: u32) -> SystemTime {
    SystemTime::UNIX_EPOCH + DAY * (20_000 + number)
}

/// Has the time of each run.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Job(Vec<SystemTime>);

#[durable(name = "job", id = u64)]
impl Job {
    async fn start_daily(&self, context: &Context) -> anyhow::Result<()> {
        let days = context.now().await?.duration_since(day(0))?.div_duration_f64(DAY) as u32;
        Ok(context.timer_unless_pending::<Self>("daily", day(days + 1)).run_daily()?)
    }

    async fn run_daily(&mut self, context: &Context) -> anyhow::Result<()> {
        self.run(context, 0).await?;
        self.start_daily(context).await
    }

    async fn run_at(&self, context: &Context, time: SystemTime) -> anyhow::Result<()> {
        Ok(context.timer_at::<Self>("once", time).run(0)?)
    }

    async fn run_unless_pending(&self, context: &Context, delay: Duration) -> anyhow::Result<()> {
        Ok(context.timer_unless_pending::<Self>("once", Due::After(delay)).run(0)?)
    }

    async fn run(&mut self, context: &Context, failures: u32) -> anyhow::Result<()> {
        anyhow::ensure!(context.message_failures() >= failures, "not yet");
        self.0.push(context.now().await?);
        Ok(())
    }

    async fn pass_on(&self, context: &Context, failures: u32) -> anyhow::Result<()> {
        Ok(context.to::<Self>(&2).run(failures)?)
    }

    async fn spin(&self, context: &Context) -> anyhow::Result<()> {
        Ok(context.timer::<Self>("spin", Duration::ZERO).spin()?)
    }

    async fn now(&self, context: &Context) -> anyhow::Result<SystemTime> {
        Ok(context.now().await?)
    }

    async fn runs(&self) -> Vec<SystemTime> {
        self.0.clone()
    }
}

async fn start() -> DurableTest {
    DurableTest::start(day(0), |node, store| node.durable::<Job>(store)).await.unwrap()
}

/// Checks the timers of a store with a real clock.
pub(crate) async fn assert_dates_work(cluster: &Cluster) {
    let job = Job::at(&cluster.client(0), &1);
    let soon = job.now().await.unwrap() + Duration::from_millis(300);
    job.run_at(soon).await.unwrap();
    eventually("it runs", async || job.runs().await.unwrap().len() == 1).await;
    assert!(job.runs().await.unwrap()[0] >= soon);

    job.run_at(soon + DAY).await.unwrap();
    try_join_all((0..20).map(|_| job.run_unless_pending(Duration::ZERO).into_future())).await.unwrap();
    assert_eq!(Vec::from_iter(job.pending(None).await.unwrap().items.iter().map(|timer| timer.due)), [soon + DAY]);
    job.run_at(SystemTime::UNIX_EPOCH).await.unwrap();
    eventually("a past time is due", async || job.runs().await.unwrap().len() == 2).await;
    eventually("calls that keep setting it do not hold it up", async || {
        try_join_all((0..20).map(|_| job.run_unless_pending(Duration::from_millis(50)).into_future())).await.unwrap();
        job.runs().await.unwrap().len() > 3
    })
    .await;
}

#[tokio::test]
async fn a_daily_job_survives_deployments_and_an_outage_without_drift() {
    let mut test = start().await;
    for _ in 0..3 {
        Job::at(&test.client(), &1).start_daily().await.unwrap();
        test.advance(HOUR * 20).await.unwrap();
        test.restart().await.unwrap();
    }
    test.set_time(day(5) + HOUR).await.unwrap();
    test.advance(DAY * 2).await.unwrap();
    assert_eq!(Job::at(&test.client(), &1).runs().await.unwrap(), [day(1), day(2), day(5) + HOUR, day(6), day(7)]);
    assert_eq!(test.now(), day(7) + HOUR);
}

#[tokio::test]
async fn a_failure_stops_the_clock_and_is_retried_by_the_next_advance() {
    let test = start().await;
    let job = Job::at(&test.client(), &1);
    test.send(&PreparedMessage::to::<Job>(&1).run(1).unwrap().due(HOUR).unwrap()).await.unwrap();
    assert_eq!(test.advance(DAY).await.unwrap_err().error, "not yet");
    assert_eq!(test.now(), day(0) + HOUR);
    test.advance(DAY).await.unwrap();
    assert!(matches!(job.runs().await.unwrap()[..], [time] if time <= day(0) + HOUR + Duration::from_millis(250)));

    job.pass_on(u32::MAX).await.unwrap();
    let other = Job::at(&test.client(), &2);
    eventually("it has failed", async || other.pending(None).await.unwrap().items[0].failures > 0).await;
    assert_eq!(test.run_due().await.unwrap_err().id, "2", "a failure counts even if it precedes the wait");
    test.run_due().await.unwrap();

    let error = job.run_at(day(0) + DAY * 3_000_000).await.unwrap_err();
    assert!(error.to_string().contains("after the year 9999"), "{error}");
    let unhosted = PreparedMessage::new::<crate::durable_messages::Log>(&1, Vec::new()).unwrap();
    assert!(test.send(&unhosted).await.unwrap_err().error.contains("does not host"));
}

#[tokio::test]
async fn a_timer_that_never_lets_time_pass_is_an_error() {
    let test = start().await;
    Job::at(&test.client(), &1).spin().await.unwrap();
    assert!(test.advance(DAY).await.unwrap_err().error.contains("keep causing others"));
}

#[tokio::test]
async fn dates_work_in_memory_and_fail_on_a_store_without_them() {
    assert_dates_work(&host::<Job>(MemoryStore::default()).await).await;
    let folder = tempfile::tempdir().unwrap();
    let cluster = host::<Job>(std::sync::Arc::new(Sqlite::open(&folder.path().join("db")).unwrap())).await;
    let job = Job::at(&cluster.client(0), &1);
    for result in [job.now().await.map(drop), job.run_at(day(0)).await, job.run_unless_pending(DAY).await] {
        assert!(matches!(&result, Err(CallError::Handler(error)) if error.contains("Store::messages")), "{result:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_jump_of_the_clock_replays_no_ticks() {
    let builder = Node::from_env().unwrap().configure(|config| config.listen = ([127, 0, 0, 1], 0).into());
    let node = builder.durable::<Job>(MemoryStore::default()).start().await.unwrap();
    let job = Job::at(&node.client(), &1);
    // Replaying every periodic tick of this jump would take hours.
    let jump = DAY * 365;
    for runs in 1..=2 {
        job.run_unless_pending(jump).await.unwrap();
        tokio::time::advance(jump).await;
        job.watch().wait_for(|job| job.0.len() == runs).await.unwrap();
        // A paused clock passes this only once all tasks are idle.
        tokio::time::sleep(Duration::from_secs(5)).await;
    }
}

#[test]
fn messages_to_two_variants_with_the_same_json_cannot_be_prepared() {
    #[derive(Serialize)]
    #[serde(untagged)]
    enum Contact {
        Email(String),
        Phone(String),
    }

    #[derive(Default, Serialize, Deserialize)]
    struct Inbox(u64);

    #[durable(name = "inbox", id = Contact)]
    impl Inbox {
        async fn add(&mut self) {
            self.0 += 1;
        }
    }

    for id in [Contact::Email("1".to_owned()), Contact::Email("1".to_owned()), Contact::Phone("2".to_owned())] {
        PreparedMessage::to::<Inbox>(&id).add().unwrap();
    }
    let error = PreparedMessage::to::<Inbox>(&Contact::Phone("1".to_owned())).add().unwrap_err();
    assert!(error.to_string().contains("would share one actor"), "{error}");
}
