//! Unusual blocks that must compile and work.

use datad_gossip::{CallError::Refused, durable, durable_actors::MemoryStore};
use serde::{Deserialize, Serialize};

use crate::durable::host;

/// Its methods have the names of ours.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Rival<T>(T);

#[durable(name = NAME, id = String, handle = Caller)]
impl Rival<u8> {
    async fn at(&self) -> u8 {
        1
    }

    async fn ask(&self) -> u8 {
        2
    }

    async fn handle(&self, request: u8, context: u8, reply: u8, value: u8) -> u8 {
        request + context + reply + value
    }

    async fn clone(&self) -> Self {
        Self(self.helper())
    }

    async fn migrate(&self, mut other: Option<Self>) -> std::result::Result<(), Box<Self>> {
        other.take().map_or(Ok(()), |other| Err(Box::new(other)))
    }

    async fn send(&self) -> Result<Vec<Result<u8, u8>>, anyhow::Error> {
        Ok(vec![Err(1)])
    }

    #[cfg(any())]
    async fn once(&self, missing: Missing) -> Missing {
        missing
    }

    #[cfg(not(any()))]
    async fn once(&self) -> u8 {
        3
    }

    fn helper(&self) -> u8 {
        self.0 + 4
    }
}

const NAME: &str = "rival";

#[tokio::test]
async fn the_names_of_the_user_win() {
    let cluster = host::<Rival<u8>>(MemoryStore::default()).await;
    let rival = Caller::from(cluster.client(0).durable(&"id".to_owned()));
    assert_eq!(rival.at().await, Ok(1));
    assert_eq!(rival.ask().await, Ok(2));
    assert_eq!(rival.once().once("key").await, Ok(3));
    assert_eq!(rival.clone().await, Ok(Rival(4)));
    assert_eq!(rival.handle(1, 2, 3, 4).await, Ok(10));
    assert_eq!(rival.migrate(Some(Rival(5))).await, Err(Refused(Box::new(Rival(5)))));
    assert_eq!(rival.send().await, Ok(vec![Err(1)]));
    assert!(rival.inspect().await.unwrap().is_durable);
}
