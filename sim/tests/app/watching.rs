//! An application that waits for its results by watching.

use std::time::Duration;

use datad_gossip::{durable, durable_actors::Context};
use datad_sim::App;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
struct Job {
    is_done: bool,
}

#[durable(name = "job", id = u64)]
impl Job {
    async fn start(&self, context: &Context) -> anyhow::Result<()> {
        Ok(context.timer::<Self>("work", Duration::from_secs(2)).finish()?)
    }

    async fn finish(&mut self) {
        self.is_done = true;
    }
}

#[test]
fn each_job_that_was_started_is_seen_to_finish() {
    App::new(|node, env| node.durable::<Job>(env.store()))
        .workload(async |client, env| {
            while env.is_running() {
                let job = Job::at(&client, &env.unique_id());
                if job.start().await.is_ok() && job.watch().wait_for(|job| job.is_done).await.is_ok() {
                    env.reach("a job is done");
                }
                env.think(Duration::from_secs(1)).await;
            }
        })
        .must_reach("a job is done")
        .sweep(1..=2);
}
