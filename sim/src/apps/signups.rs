//! Transactions that add a user and send a message, to durable actors that have a summary and a timer which is set unless it is pending.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use datad_gossip::{
    Client, durable,
    durable_actors::{Context, PreparedMessage},
};
use serde::{Deserialize, Serialize};

use crate::{
    env::{Application, Env, Release, StoreError, job},
    model::Violation,
};

const TEAMS: u8 = 4;
const DELAY_MAX: Duration = Duration::from_millis(400);

#[derive(Debug, Default, Serialize, Deserialize)]
struct Team {
    users: Vec<u64>,
    renames: u64,
    /// The run that has set the pending timer.
    timer: Option<u64>,
    stray_timers: Vec<u64>,
}

#[durable(name = "team", id = u8)]
impl Team {
    const IDLE: Duration = Duration::from_secs(2);

    #[summary]
    fn summary(&self) -> serde_json::Value {
        serde_json::json!({ "users": self.users.len(), "renames": self.renames, "timer": self.timer })
    }

    async fn join(&mut self, context: &Context, user: u64, due: Option<SystemTime>) -> anyhow::Result<()> {
        if let Some(due) = due {
            let now = context.now().await?;
            Env::current().judge(Violation::unless(now >= due, 63, || format!("user {user} has joined early")));
        }
        self.users.push(user);
        work().await
    }

    async fn rename(&mut self) -> anyhow::Result<()> {
        self.renames += 1;
        work().await
    }

    async fn remind(&mut self, context: &Context) -> anyhow::Result<()> {
        let env = Env::current();
        let run = env.unique_id();
        self.timer.get_or_insert(run);
        context.timer_unless_pending::<Self>("t", DELAY_MAX.mul_f64(env.random(0.0..1.0))).fire(run)?;
        work().await
    }

    async fn fire(&mut self, context: &Context, run: u64) -> anyhow::Result<()> {
        if self.timer.take() != Some(run) {
            self.stray_timers.push(run);
        }
        let env = Env::current();
        if env.chance(0.3) { self.remind(context).await } else { work().await }
    }

    async fn cancel(&mut self, context: &Context) {
        self.timer = None;
        context.cancel_timer("t");
    }
}

async fn work() -> anyhow::Result<()> {
    let env = Env::current();
    env.think(Duration::from_millis(10)).await;
    anyhow::ensure!(env.chance(0.9), "the handler fails");
    Ok(())
}

pub(super) fn application() -> Application {
    let mut application = Application::new(Release {
        setup: Arc::new(|node, env| node.durable::<Team>(env.store())),
        workloads: vec![job(sign_up), job(call)],
    });
    application.final_checks.push(job(check));
    application
}

async fn sign_up(client: Client, env: Env) {
    loop {
        env.think(Duration::from_millis(600)).await;
        let user = env.unique_id();
        let team = env.random(0..TEAMS);
        let due = env.chance(0.3).then(|| env.store().now() + DELAY_MAX);
        let message = PreparedMessage::to::<Team>(&team).join(user, due).expect("it is valid");
        let message = due.map_or(message.clone(), |due| message.due(due).expect("it is valid"));
        let commits = env.chance(0.8);
        let store = env.store();
        let sent = store.transaction(move |transaction| {
            transaction.put(&format!("user/{team}/{user}"), &user);
            let sent = transaction.send(&message);
            if commits { Ok(sent) } else { Err(StoreError::Conflict) }
        });
        if let Ok(sent) = sent.await
            && env.chance(0.5)
        {
            client.hint(&sent);
        }
    }
}

async fn call(client: Client, env: Env) {
    loop {
        env.think(Duration::from_millis(400)).await;
        let id = env.random(0..TEAMS);
        let team = Team::at(&client, &id);
        // Calls at the same time share saves.
        let request = async |_| {
            env.think(Duration::from_millis(100)).await;
            let _ = match env.random(0..10) {
                0..2 => team.rename().await,
                2..4 => team.rename().once(env.unique_id().to_string()).await,
                4 => team.cancel().await,
                _ => team.remind().await,
            };
            env.judge(check_summary(&env, id));
        };
        futures::future::join_all((0..3).map(request)).await;
    }
}

fn check_summary(env: &Env, id: u8) -> Result<(), Violation> {
    let expected = env.store().peek_state::<Team>(&id).map(|team| team.summary());
    let found = env.store().peek_summary::<Team>(&id);
    Violation::unless(found == expected, 64, || format!("team {id} has the summary {found:?} instead of {expected:?}"))
}

async fn check(_: Client, env: Env) {
    // A timer may set itself again.
    while (0..TEAMS).any(|id| env.store().has_pending::<Team>(&id)) {
        env.skip_ahead(DELAY_MAX);
        env.until_nothing_is_due().await;
    }
    for id in 0..TEAMS {
        let Team { mut users, timer, stray_timers, .. } = env.store().peek_state::<Team>(&id).unwrap_or_default();
        let mut committed = Vec::from_iter(env.store().peek_list::<u64>(&format!("user/{id}/")).into_values());
        users.sort_unstable();
        committed.sort_unstable();
        env.judge(Violation::unless(users == committed, 63, || {
            format!("team {id} has the users {users:?}, but the table has {committed:?}")
        }));
        env.judge(Violation::unless(timer.is_none() && stray_timers.is_empty(), 56, || {
            format!("team {id} still expects the timer {timer:?}, and got the unexpected ones {stray_timers:?}")
        }));
        env.judge(check_summary(&env, id));
    }
}
