//! Which errors that `?` passes on are refusals.

use anyhow::{Context as _, anyhow};
use datad_gossip::{
    CallError::{Handler, Refused},
    actor, durable,
    durable_actors::{Context, MemoryStore},
};
use serde::{Deserialize, Serialize};

#[derive(Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[error("it is not active")]
struct Inactive;

fn outage() -> std::io::Result<()> {
    Err(std::io::Error::other("the database is down"))
}

#[derive(Default, Serialize, Deserialize)]
struct Plan;

#[actor(name = "plan", id = ())]
impl Plan {
    async fn check(&self) -> anyhow::Result<Result<(), Inactive>> {
        Err(Inactive)?
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Subscription(u8);

#[durable(name = "subscription", id = ())]
impl Subscription {
    async fn upgrade(&mut self, context: &Context, way: u8) -> anyhow::Result<Result<u8, Inactive>> {
        self.0 += 1;
        match way {
            0 => Err(Inactive)?,
            1 => Err(Inactive).context("cannot upgrade")?,
            2 => Plan::at(context.client(), &()).check().await?,
            3 => outage().context(Inactive)?,
            4 => Err(anyhow::Error::msg(Inactive))?,
            _ => {}
        }
        Ok(Ok(self.0))
    }

    async fn rename(&self) -> anyhow::Result<Result<(), String>> {
        Err(anyhow!("the database is down".to_owned()))
    }
}

#[tokio::test]
async fn only_the_refusal_itself_counts() {
    let store = MemoryStore::default();
    let cluster = super::start(1, move |node| node.durable::<Subscription>(store.clone()).in_memory::<Plan>()).await;
    let subscription = Subscription::at(&cluster.client(0), &());
    for way in 0..3 {
        assert_eq!(subscription.upgrade(way).await, Err(Refused(Inactive)), "{way}");
    }
    for way in 3..5 {
        assert!(matches!(subscription.upgrade(way).await, Err(Handler(_))), "{way}");
    }
    assert!(matches!(subscription.rename().await, Err(Handler(_))));
    assert_eq!(subscription.upgrade(5).await, Ok(1));
}
