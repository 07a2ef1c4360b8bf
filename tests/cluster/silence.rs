//! A holder that is killed closes no connection: it falls silent, as behind a link that is cut.

use std::{
    convert::Infallible,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use datad_gossip::{
    key::Key,
    provider::{self, Body, Provider, ProviderError, ServeError, UpdateContext, UpdateError},
    providers::Memory,
};
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use http::{Request, Response, StatusCode};
use http_body::Frame;
use http_body_util::StreamBody;

use crate::common::{
    Cluster, Member,
    cut::{Cuts, WallClock},
    fetch, key,
};

/// Data in memory. Its responses come in two parts, and have no tag by which another holder could continue them.
struct Fading {
    memory: Memory,
    number: usize,
    cuts: Cuts,
    /// The addresses of all nodes. The holder that takes them is cut off from those between its two parts.
    doomed: Arc<Mutex<Option<Vec<SocketAddr>>>>,
}

#[async_trait]
impl Provider for Fading {
    async fn has(&self, key: &Key) -> Result<bool, ProviderError> {
        self.memory.has(key).await
    }

    fn keys(&self) -> BoxStream<'_, Result<Key, ProviderError>> {
        self.memory.keys()
    }

    async fn update(&self, key: &Key, context: UpdateContext) -> Result<(), UpdateError> {
        self.memory.update(key, context).await
    }

    async fn remove(&self, key: &Key) -> Result<(), ProviderError> {
        self.memory.remove(key).await
    }

    async fn export(&self, key: &Key, request: Request<Body>) -> Result<Response<Body>, ServeError> {
        self.memory.export(key, request).await
    }

    async fn serve(&self, _key: &Key, _request: Request<Body>) -> Result<Response<Body>, ServeError> {
        let (doomed, cuts, number) = (self.doomed.lock().unwrap().take(), self.cuts.clone(), self.number);
        let rest = async move {
            if let Some(all) = doomed {
                // The first part is on its way meanwhile.
                tokio::time::sleep(Duration::from_millis(50)).await;
                cuts.between(&[all[number]], &all);
            }
            "and the rest"
        };
        let parts = stream::iter(["a part "]).chain(stream::once(rest));
        let frames = parts.map(|part| Ok::<_, Infallible>(Frame::data(Bytes::from(part))));
        Ok(Response::new(provider::body(StreamBody::new(Box::pin(frames)))))
    }
}

#[tokio::test]
async fn a_holder_that_falls_silent_within_a_short_response_costs_the_client_nothing() {
    let (mut cluster, doomed) = (Cluster::start(0).await, Arc::new(Mutex::default()));
    for number in 0..3 {
        let (text, memory) = (format!("n{number}"), cluster.upstream.memory());
        let provider = Fading { memory: memory.clone(), number, cuts: cluster.cuts.clone(), doomed: doomed.clone() };
        let node = cluster.builder(&text).provider(Arc::new(provider)).start().await.unwrap();
        cluster.members.insert(text, Member { node, memory, clock: WallClock::default() });
    }
    cluster.until_whole().await;
    cluster.upstream.put("k", "value");
    cluster.any().pin(&key("k"), Some(2)).await.unwrap();
    cluster.until_replicated("k", 2).await;
    let owners = cluster.any().locate(&key("k")).owners;
    let outsider = cluster.members.keys().find(|text| owners.iter().all(|owner| owner.as_str() != *text)).unwrap();
    *doomed.lock().unwrap() = Some(cluster.members.keys().map(|text| cluster.address(text)).collect());
    let answer = fetch(&cluster.client(outsider), "k").await.unwrap();
    assert_eq!(answer, (StatusCode::OK, "a part and the rest".to_owned()));
    assert!(doomed.lock().unwrap().is_none());
}
