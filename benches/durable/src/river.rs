//! Messages from transactions against the jobs of River, on one PostgreSQL. Each adds 1 to one of 10,000 accounts, exactly once.
//!
//! Both are sent through sqlx. A River job updates its row and completes in one transaction.

use std::time::{Duration, Instant};

use datad_gossip::{
    Client,
    durable_actors::{MessageStatement, PreparedMessage, SentMessage},
};
use futures::future::try_join_all;
use riverqueue::{
    Job, JobArgs, QueueConfig, WorkContext, WorkOutcome, Workers,
    migrate::PostgresMigrator,
    sqlx::{
        self, PgPool, Postgres, Transaction,
        postgres::{PgConnectOptions, PgPoolOptions},
    },
};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::{Account, ROUNDS, on_postgres, postgres};

const ACCOUNTS: u64 = 10_000;
const MESSAGES: u64 = 20_000;
const SENDERS: u64 = 16;
/// River's defaults would limit it to ten fetches a second.
const FETCH_COOLDOWN: Duration = Duration::from_millis(1);
const WORKERS: usize = 256;
const WORKER_CONNECTIONS: u32 = 32;

#[derive(Clone, Debug, Serialize, Deserialize, JobArgs)]
#[river(kind = "deposit")]
struct Deposit {
    account: i64,
}

enum System {
    Ours(Client),
    /// The channel counts the jobs that have not completed.
    River(riverqueue::Client, watch::Sender<u64>),
}

pub(crate) async fn compare() -> anyhow::Result<()> {
    let server = postgres::Postgres::start();
    let options = PgConnectOptions::new().socket(server.path()).username("test").database("postgres");
    let pool = PgPoolOptions::new().max_connections(SENDERS as u32).connect_with(options.clone()).await?;
    let create =
        "CREATE TABLE accounts (id bigint PRIMARY KEY, balance bigint); CREATE TABLE orders (id bigserial PRIMARY KEY);
        INSERT INTO accounts SELECT generate_series(0, 9999), 0; ANALYZE accounts";
    sqlx::raw_sql(create).execute(&pool).await?;
    PostgresMigrator::new(pool.clone()).migrate_up().await?;

    let cluster = on_postgres(1, &server).await?;
    cluster.node(0).ready().await?;
    let open = watch::Sender::new(0);
    let workers = PgPoolOptions::new().max_connections(WORKER_CONNECTIONS).connect_with(options).await?;
    let river = river_client(workers, open.clone())?;
    let mut running = river.start()?;
    let systems = [System::Ours(cluster.client(0)), System::River(river, open)];

    for (name, senders, per_transaction) in [("one commit", 1, MESSAGES), ("a commit each", SENDERS, 1)] {
        for _ in 0..ROUNDS {
            let ours = rate(&systems[0], &pool, senders, per_transaction).await?;
            let theirs = rate(&systems[1], &pool, senders, per_transaction).await?;
            println!("{name}: durable actors {ours:.0}/s, River {theirs:.0}/s, ratio {:.2}", ours / theirs);
        }
    }
    let expected = (2 * ROUNDS * MESSAGES / ACCOUNTS).cast_signed();
    let balance: i64 = sqlx::query_scalar("SELECT balance FROM accounts WHERE id = 7").fetch_one(&pool).await?;
    anyhow::ensure!([balance, cluster.client(0).durable::<Account>(&7).ask(0).await?] == [expected; 2]);
    Ok(running.stop().await?)
}

fn river_client(pool: PgPool, open: watch::Sender<u64>) -> anyhow::Result<riverqueue::Client> {
    let mut workers = Workers::new();
    let shared = pool.clone();
    workers.add_fn(move |context, job| deposit(shared.clone(), open.clone(), context, job))?;
    let builder = riverqueue::Client::builder(pool).workers(workers).fetch_cooldown(FETCH_COOLDOWN);
    Ok(builder.queue("default", QueueConfig::new(WORKERS)).build()?)
}

async fn deposit(
    pool: PgPool,
    open: watch::Sender<u64>,
    context: WorkContext,
    job: Job<Deposit>,
) -> Result<WorkOutcome, riverqueue::Error> {
    let mut transaction = riverqueue::database::begin_postgres(&pool).await?;
    let update = sqlx::query("UPDATE accounts SET balance = balance + 1 WHERE id = $1").bind(job.args.account);
    update.execute(&mut *transaction).await?;
    context.job_complete_tx(&mut transaction).await?;
    transaction.commit().await?;
    open.send_modify(|open| *open -= 1);
    Ok(WorkOutcome::Complete)
}

/// Returns the messages a second, from the first commit until the last effect is saved.
async fn rate(system: &System, pool: &PgPool, senders: u64, per_transaction: u64) -> anyhow::Result<f64> {
    sqlx::raw_sql("DELETE FROM river_job").execute(pool).await?;
    sqlx::raw_sql("VACUUM ANALYZE").execute(pool).await?;
    if let System::River(_, open) = system {
        open.send_replace(MESSAGES);
    }
    let send = async |sender: u64| {
        let mut first_commit = None;
        for first in (sender * per_transaction..MESSAGES).step_by((senders * per_transaction) as usize) {
            let mut transaction = pool.begin().await?;
            sqlx::query("INSERT INTO orders DEFAULT VALUES").execute(&mut *transaction).await?;
            let mut sent = Vec::new();
            for number in first..first + per_transaction {
                sent.extend(system.send(&mut transaction, number % ACCOUNTS).await?);
            }
            transaction.commit().await?;
            first_commit.get_or_insert_with(Instant::now);
            if let System::Ours(client) = system {
                sent.iter().for_each(|message| client.hint(message));
            }
        }
        anyhow::Ok(first_commit)
    };
    let began = try_join_all((0..senders).map(send)).await?.into_iter().flatten().min().expect("one has committed");
    system.until_done(pool).await?;
    Ok(MESSAGES as f64 / began.elapsed().as_secs_f64())
}

impl System {
    async fn send(
        &self,
        transaction: &mut Transaction<'_, Postgres>,
        account: u64,
    ) -> anyhow::Result<Option<SentMessage>> {
        if let Self::River(client, _) = self {
            client.insert(Deposit { account: account.cast_signed() }).tx(transaction).await?;
            return Ok(None);
        }
        let MessageStatement { sql, parameters, sent, .. } =
            PreparedMessage::new::<Account>(&account, 1)?.postgres_statement();
        let query = parameters.into_iter().fold(sqlx::query(sql), |query, text| query.bind(text));
        query.execute(&mut **transaction).await?;
        Ok(Some(sent))
    }

    async fn until_done(&self, pool: &PgPool) -> anyhow::Result<()> {
        if let Self::River(_, open) = self {
            open.subscribe().wait_for(|open| *open == 0).await?;
            return Ok(());
        }
        while sqlx::query_scalar("SELECT EXISTS (SELECT FROM datad_messages)").fetch_one(pool).await? {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }
}
