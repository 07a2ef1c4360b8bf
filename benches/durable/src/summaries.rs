//! The rate of saves with a summary, against the same type without one.

use datad_gossip::{
    Durable,
    config::NodeConfig,
    durable_actors::{Context, PostgresStore, SqliteStore, Store, Summary},
    testing::Cluster,
};
use serde::{Deserialize, Serialize};

use crate::{ROUNDS, postgres::Postgres, rate};

const ACTORS: u64 = 10_000;

#[derive(Default, Serialize, Deserialize)]
struct Subscription<const HAS_SUMMARY: bool> {
    status: String,
    period_end: i64,
    paid: i64,
}

impl<const HAS_SUMMARY: bool> Subscription<HAS_SUMMARY> {
    fn summary(&self) -> Summary {
        Summary::of(&serde_json::json!({ "status": self.status, "ends": self.period_end }))
    }
}

impl<const HAS_SUMMARY: bool> Durable for Subscription<HAS_SUMMARY> {
    const NAME: &str = if HAS_SUMMARY { "with" } else { "without" };
    const SUMMARY: Option<fn(&Self) -> Summary> = if HAS_SUMMARY { Some(Self::summary) } else { None };
    type Id = u64;
    type Request = i64;
    type Reply = i64;

    async fn handle(&mut self, amount: i64, _: &Context) -> anyhow::Result<i64> {
        self.status = "active".to_owned();
        self.period_end += 30 * 86_400;
        self.paid += amount;
        Ok(self.paid)
    }
}

pub(crate) async fn compare() -> anyhow::Result<()> {
    let server = Postgres::start();
    compare_on("PostgreSQL", PostgresStore::connect(&server.url()).await?).await?;
    compare_on("SQLite", SqliteStore::open(server.path().join("states.db")).await?).await
}

async fn compare_on(name: &str, store: impl Store + Clone) -> anyhow::Result<()> {
    let cluster = Cluster::with_config(1, NodeConfig::default(), move |_, node| {
        node.durable::<Subscription<true>>(store.clone()).durable::<Subscription<false>>(store.clone())
    })
    .await?;
    // The first round creates the rows.
    for round in 0..=2 * ROUNDS {
        let with = rate_of::<true>(&cluster).await?;
        let without = rate_of::<false>(&cluster).await?;
        if round > 0 {
            println!("{name}: with a summary {with:.0}/s, without {without:.0}/s, cost {:.2}", without / with);
        }
    }
    Ok(())
}

async fn rate_of<const HAS_SUMMARY: bool>(cluster: &Cluster) -> anyhow::Result<f64> {
    let client = cluster.client(0);
    let pay = move |_, id| {
        let subscription = client.durable::<Subscription<HAS_SUMMARY>>(&id);
        async move { Ok(subscription.ask(1).await?) }
    };
    rate(ACTORS, pay).await
}
