//! A forget that overtakes the copy of a newer version.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use datad_gossip::{
    config::RefreshPolicy,
    key::Key,
    provider::{Body, DataVersion, Provider, ProviderError, ServeError, UpdateContext, UpdateError},
    providers::Memory,
};
use futures::stream::BoxStream;
use http::{Request, Response};
use tokio::sync::watch;

use crate::common::{Cluster, Member, cut::WallClock, eventually, key, quick};

/// Data in memory. While the gate is closed, a copy waits before it asks its peers.
struct Gated {
    memory: Memory,
    /// Each copy that waits has a receiver.
    is_open: watch::Sender<bool>,
}

#[async_trait]
impl Provider for Gated {
    async fn has(&self, key: &Key) -> Result<bool, ProviderError> {
        self.memory.has(key).await
    }

    fn keys(&self) -> BoxStream<'_, Result<Key, ProviderError>> {
        self.memory.keys()
    }

    async fn update(&self, key: &Key, context: UpdateContext) -> Result<(), UpdateError> {
        if !context.peers().is_empty() {
            self.is_open.subscribe().wait_for(|is_open| *is_open).await.unwrap();
        }
        self.memory.update(key, context).await
    }

    async fn version(&self, key: &Key) -> Result<Option<DataVersion>, ProviderError> {
        self.memory.version(key).await
    }

    async fn remove(&self, key: &Key) -> Result<(), ProviderError> {
        self.memory.remove(key).await
    }

    async fn serve(&self, key: &Key, request: Request<Body>) -> Result<Response<Body>, ServeError> {
        self.memory.serve(key, request).await
    }
}

#[tokio::test]
async fn no_refresh_fails_because_its_key_is_forgotten_meanwhile() {
    let mut config = quick();
    config.refresh = [(String::new(), RefreshPolicy::every(Duration::from_millis(300)))].into();
    let (mut cluster, is_open) = (Cluster::with_config(0, config).await, watch::Sender::new(true));
    for text in ["n1", "n2"] {
        let memory = cluster.upstream.memory();
        let provider = Gated { memory: memory.clone(), is_open: is_open.clone() };
        let node = cluster.builder(text).provider(Arc::new(provider)).start().await.unwrap();
        cluster.members.insert(text.to_owned(), Member { node, memory, clock: WallClock::default() });
    }
    cluster.until_whole().await;
    let client = cluster.any();
    cluster.upstream.put("k", "old");
    client.pin(&key("k"), Some(2)).await.unwrap();
    cluster.until_replicated("k", 2).await;
    is_open.send_replace(false);
    cluster.upstream.put("k", "new");
    eventually("a holder is about to copy the new version", || async { is_open.receiver_count() == 1 }).await;

    client.forget(&key("k")).await.unwrap();
    let copies = || cluster.members.values().filter(|member| member.memory.held() > 0).count();
    eventually("its peer has removed the key", || async { copies() < 2 }).await;
    is_open.send_replace(true);
    eventually("both have removed the key", || async { copies() == 0 }).await;
    let events = client.history(&key("k")).await.events;
    assert_eq!(events.iter().filter(|event| event.event == "forgotten").count(), 2, "{events:#?}");
    assert!(events.iter().all(|event| !event.event.ends_with("failed")), "{events:#?}");
}
