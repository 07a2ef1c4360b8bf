//! Deposits to one account in a local PostgreSQL: through a durable actor on three nodes, and with one `UPDATE` each.

use std::time::{Duration, Instant};

use datad_gossip::{
    Durable,
    config::NodeConfig,
    durable_actors::{
        Context, PostgresStore,
        deadpool_postgres::{Manager, Pool, tokio_postgres::NoTls},
    },
    testing::Cluster,
};
use tokio::task::JoinSet;

use crate::postgres::Postgres;

const CALLERS: usize = 32;
const TURN: Duration = Duration::from_secs(3);

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Account {
    balance: i64,
}

impl Durable for Account {
    const NAME: &str = "account";
    type Id = u64;
    type Request = i64;
    type Reply = i64;

    async fn handle(&mut self, amount: i64, _: &Context) -> anyhow::Result<i64> {
        self.balance += amount;
        Ok(self.balance)
    }
}

pub(crate) async fn compare() -> anyhow::Result<()> {
    let server = Postgres::start();
    let store = PostgresStore::connect(&server.url()).await?;
    let cluster =
        Cluster::with_config(3, NodeConfig::default(), move |_, node| node.durable::<Account>(store.clone())).await?;
    let pool = Pool::builder(Manager::new(server.url().parse()?, NoTls)).max_size(CALLERS).build()?;
    pool.get()
        .await?
        .batch_execute("CREATE TABLE accounts (id int PRIMARY KEY, balance bigint); INSERT INTO accounts VALUES (7, 0)")
        .await?;
    let clients = cluster.clients();
    let ask = move |caller: usize| {
        let account = clients[caller % clients.len()].durable::<Account>(&7);
        async move { Ok(account.ask(1).await?) }
    };
    let update = move |_| update(pool.clone());
    for _ in 0..5 {
        let ours = rate(ask.clone()).await?;
        let theirs = rate(update.clone()).await?;
        println!("durable actor {ours:.0}/s, UPDATE {theirs:.0}/s, ratio {:.1}", ours / theirs);
    }
    Ok(())
}

async fn update(pool: Pool) -> anyhow::Result<i64> {
    let connection = pool.get().await?;
    let statement =
        connection.prepare_cached("UPDATE accounts SET balance = balance + 1 WHERE id = 7 RETURNING balance").await?;
    Ok(connection.query_one(&statement, &[]).await?.get(0))
}

async fn rate<F>(deposit: impl Fn(usize) -> F + Clone + Send + 'static) -> anyhow::Result<f64>
where
    F: Future<Output = anyhow::Result<i64>> + Send,
{
    let began = Instant::now();
    let mut callers = JoinSet::new();
    for caller in 0..CALLERS {
        let deposit = deposit.clone();
        callers.spawn(async move {
            let mut calls = 0.0;
            while began.elapsed() < TURN {
                deposit(caller).await?;
                calls += 1.0;
            }
            anyhow::Ok(calls)
        });
    }
    Ok(callers.join_all().await.into_iter().sum::<anyhow::Result<f64>>()? / began.elapsed().as_secs_f64())
}
