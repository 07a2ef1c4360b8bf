//! A node that has seeds does not act for its cluster before it has met a member.

use std::time::Duration;

use datad_gossip::{Cache, CallError, ClusterKey, Credentials, actor, testing::Cluster};
use serde::{Deserialize, Serialize};

use crate::{common::name, counter::patient};

#[derive(Default, Serialize, Deserialize)]
struct Seat;

#[actor(name = "seat", id = ())]
impl Seat {
    async fn sell(&self) {}
}

#[tokio::test]
async fn a_node_with_a_wrong_key_neither_invalidates_nor_starts_an_actor() {
    let cluster = Cluster::with_config(1, patient(), |_, node| node.in_memory::<Seat>()).await.unwrap();
    let cache = Cache::<u8, u8>::builder("numbers").loader(|key, _| async move { anyhow::Ok(Some(key)) });
    let node = cluster.builder(name("stranger")).credentials(Credentials::ClusterKey(ClusterKey::generate()));
    let node = node.configure(|config| config.request_timeout = Duration::from_secs(2));
    let node = node.in_memory::<Seat>().cache(&cache).start().await.unwrap();
    let seat = Seat::at(&node.client(), &());
    cache.get(&1).await.unwrap();
    let (invalidated, sold) = tokio::join!(cache.invalidate(&1), seat.sell());
    assert!(invalidated.unwrap_err().to_string().contains("check the seeds and the cluster key"));
    assert!(matches!(&sold, Err(CallError::NotApplied(text)) if text.contains("cluster key")), "{sold:?}");
    assert_eq!(cache.usage().entries, 0);
    assert_eq!(cache.get(&1).await.unwrap().as_deref(), Some(&1));
}
