//! A cluster without a network: peers are other providers in the same process.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use async_trait::async_trait;
use futures::stream;
use http::{Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};

use crate::{
    key::{Key, NodeName},
    provider::{Body, BoxError, PeerFetch, Provider, body},
};

/// Peer providers by name. Any other name is an unreachable node.
pub(crate) struct Peers {
    providers: BTreeMap<NodeName, Arc<dyn Provider>>,
    requests: BTreeMap<NodeName, AtomicUsize>,
    /// Whether every response fails halfway.
    are_dying: bool,
}

impl Peers {
    pub(crate) fn new(peers: impl IntoIterator<Item = (&'static str, Arc<dyn Provider>)>) -> Arc<Self> {
        let named = |(name, peer)| (NodeName::new(name).expect("a test uses valid names"), peer);
        let providers: BTreeMap<NodeName, Arc<dyn Provider>> = peers.into_iter().map(named).collect();
        let requests = providers.keys().map(|name| (name.clone(), AtomicUsize::new(0))).collect();
        Arc::new(Self { providers, requests, are_dying: false })
    }

    /// Creates a peer whose responses all fail halfway.
    pub(super) fn dying(name: &'static str, provider: Arc<dyn Provider>) -> Arc<Self> {
        let peers = Arc::into_inner(Self::new([(name, provider)])).expect("nobody has it yet");
        Arc::new(Self { are_dying: true, ..peers })
    }

    /// Returns the total number of requests.
    pub(crate) fn requests(&self) -> usize {
        self.requests.values().map(|requests| requests.load(Ordering::Relaxed)).sum()
    }

    /// Returns the number of requests per peer.
    #[cfg(test)]
    pub(crate) fn requests_each(&self) -> Vec<usize> {
        self.requests.values().map(|requests| requests.load(Ordering::Relaxed)).collect()
    }
}

#[async_trait]
impl PeerFetch for Peers {
    async fn fetch(&self, peer: &NodeName, key: &Key, request: Request<Body>) -> Result<Response<Body>, BoxError> {
        let provider = self.providers.get(peer).ok_or("no such peer")?;
        self.requests[peer].fetch_add(1, Ordering::Relaxed);
        let response = provider.export(key, request).await?;
        if !self.are_dying {
            return Ok(response);
        }
        let (parts, whole) = response.into_parts();
        let mut half = whole.collect().await?.to_bytes();
        half.truncate(half.len() / 2);
        let frames = [Ok(Frame::data(half)), Err("the peer has died")];
        Ok(Response::from_parts(parts, body(StreamBody::new(stream::iter(frames)))))
    }
}
