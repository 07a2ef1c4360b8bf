//! Requests that take several holders to answer, on real nodes.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use headers::{ContentLength, ContentRange, ETag, HeaderMapExt};
use http::{HeaderName, Request, Response, StatusCode, header};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};

use super::{route, route::refetch};
use crate::{
    key::{Key, NodeName},
    net::identity::{ClusterKey, Credentials},
    node::{
        Node,
        fixtures::{config, nodes},
    },
    provider::{self, Body, Provider, ProviderError, SECOND_OPINION, ServeError, UpdateContext, UpdateError, VERSION},
};

const TIMEOUT: Duration = Duration::from_secs(20);
/// More than the bytes of a response that are held back.
const PART: u64 = 300 << 10;
const WHOLE: u64 = 10 * PART;

/// Breaks off each response after a part.
struct Breaking;

#[async_trait]
impl Provider for Breaking {
    async fn has(&self, _key: &Key) -> Result<bool, ProviderError> {
        Ok(true)
    }

    fn keys(&self) -> BoxStream<'_, Result<Key, ProviderError>> {
        stream::iter([Ok(Key::new("k").unwrap())]).boxed()
    }

    async fn update(&self, _key: &Key, _context: UpdateContext) -> Result<(), UpdateError> {
        Ok(())
    }

    async fn remove(&self, _key: &Key) -> Result<(), ProviderError> {
        Ok(())
    }

    async fn serve(&self, _key: &Key, request: Request<Body>) -> Result<Response<Body>, ServeError> {
        let range = request.headers().get(header::RANGE).and_then(|range| range.to_str().ok());
        let from = range.and_then(|range| range.strip_prefix("bytes=")?.split('-').next()?.parse().ok());
        let part = stream::once(async { Ok(Frame::data(Bytes::from(vec![7; PART as usize]))) });
        // A reset may overtake what was sent before it.
        let gone = stream::once(async {
            tokio::time::sleep(Duration::from_millis(100)).await;
            Err(std::io::Error::other("gone"))
        });
        let mut response = Response::new(provider::body(StreamBody::new(Box::pin(part.chain(gone)))));
        response.headers_mut().typed_insert("\"v\"".parse::<ETag>().unwrap());
        response.headers_mut().typed_insert(ContentLength(WHOLE - from.unwrap_or(0)));
        if let Some(from) = from {
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
            response.headers_mut().typed_insert(ContentRange::bytes(from..WHOLE, WHOLE).unwrap());
        }
        Ok(response)
    }
}

#[tokio::test]
async fn a_response_that_breaks_off_again_and_again_is_not_resumed_for_ever() {
    let secret = Credentials::ClusterKey(ClusterKey::generate());
    let mut config = config(1);
    let holder = Node::builder(NodeName::new("holder").unwrap()).config(config.clone()).provider(Arc::new(Breaking));
    let holder = holder.credentials(secret.clone()).start().await.unwrap();
    config.seeds = vec![holder.address().to_string()];
    let asker = Node::builder(NodeName::new("asker").unwrap()).config(config).credentials(secret);
    let asker = asker.start().await.unwrap();
    let met = |view: &crate::core::membership::View| view.ring().nodes().len() == 1;
    tokio::time::timeout(TIMEOUT, asker.client().view_when(met)).await.unwrap();
    let request = Request::get("/k").body(provider::empty()).unwrap();
    let response = route(asker.shared(), &Key::new("k").unwrap(), request).await.unwrap();
    assert_eq!(response.headers().typed_get(), Some(ContentLength(WHOLE)));
    let mut body = response.into_body();
    let mut read = 0;
    let mut broken = false;
    let reading = async {
        while let Some(frame) = body.frame().await {
            match frame {
                Ok(frame) => read += frame.data_ref().map_or(0, Bytes::len) as u64,
                Err(_) => broken = true,
            }
        }
    };
    tokio::time::timeout(TIMEOUT, reading).await.unwrap();
    assert!(broken && read <= 4 * PART, "{read} bytes, so it was resumed more than three times");
}

/// Answers with this text and field.
struct Holder(&'static str, HeaderName, &'static str);

const OLD: Holder = Holder("old", VERSION, "1.0-00000001");
const NEW: Holder = Holder("new", VERSION, "2.0-00000002");
const LACKING: Holder = Holder("lacking", SECOND_OPINION, "?1");

#[async_trait]
impl Provider for Holder {
    async fn has(&self, _key: &Key) -> Result<bool, ProviderError> {
        Ok(true)
    }

    fn keys(&self) -> BoxStream<'_, Result<Key, ProviderError>> {
        stream::iter([Ok(Key::new("k").unwrap())]).boxed()
    }

    async fn update(&self, _key: &Key, _context: UpdateContext) -> Result<(), UpdateError> {
        Ok(())
    }

    async fn remove(&self, _key: &Key) -> Result<(), ProviderError> {
        Ok(())
    }

    async fn serve(&self, _key: &Key, _request: Request<Body>) -> Result<Response<Body>, ServeError> {
        let response = Response::builder().header(&self.1, self.2).header(header::ETAG, format!("{:?}", self.0));
        Ok(response.body(provider::full(self.0)).unwrap())
    }
}

/// Nodes that all hold `key`. A client of the first one has got the version `seen`.
async fn holding(key: &Key, holders: [Holder; 3], seen: &str) -> [Node; 3] {
    let nodes = nodes(config(3), holders).await;
    let all_hold_it = async {
        while nodes[0].client().nodes_for_key(key).len() < 3 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, all_hold_it).await.unwrap();
    nodes[0].shared().routing.seen.note(key, seen.parse().unwrap(), true);
    nodes
}

#[tokio::test]
async fn other_holders_are_asked_before_an_incomplete_or_older_response_is_passed_on() {
    // By a clock that was ahead, a client got the old data after the new data was fetched.
    let old_but_later = "3.0-00000001";
    for (holders, seen, expected) in [
        ([LACKING, LACKING, LACKING], NEW.2, "lacking"),
        ([LACKING, LACKING, NEW], NEW.2, "new"),
        ([OLD, LACKING, NEW], NEW.2, "new"),
        ([OLD, OLD, OLD], NEW.2, "old"),
        ([NEW, OLD, OLD], old_but_later, "new"),
    ] {
        let key = Key::new("k").unwrap();
        let nodes = holding(&key, holders, seen).await;
        let request = Request::get("/k").body(provider::empty()).unwrap();
        let response = route(nodes[0].shared(), &key, request).await.unwrap();
        assert!(!response.headers().contains_key(SECOND_OPINION));
        assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), expected);
    }
}

#[tokio::test]
async fn the_rest_of_a_response_comes_from_a_holder_of_the_same_bytes_and_lets_no_later_response_be_older() {
    for (holders, seen, begun, expected) in [
        ([OLD, OLD, NEW], OLD.2, "new", "new"),
        ([OLD, NEW, NEW], NEW.2, "old", "old"),
        ([OLD, OLD, OLD], NEW.2, "new", "old"),
    ] {
        let key = Key::new("k").unwrap();
        let nodes = holding(&key, holders, seen).await;
        let shared = nodes[0].shared();
        let request = Request::get("/k").header(header::IF_RANGE, format!("{begun:?}")).body(provider::empty());
        let mut rest = refetch(shared.clone(), key.clone(), NodeName::new("n1").unwrap());
        let response = rest(request.unwrap()).await.unwrap();
        assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), expected);
        assert_eq!(shared.routing.seen.is_older(&key, OLD.2.parse().unwrap()), seen == NEW.2);
    }
}
