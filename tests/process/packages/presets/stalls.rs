//! A shared download that falls silent gets one second attempt, which all its clients share.

use std::{
    convert::Infallible,
    future::pending,
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::{Router, body::Body, response::Response};
use bytes::Bytes;
use futures::{StreamExt, future::join_all, stream};
use http::request::Parts;
use http_body_util::BodyExt;
use tokio::time::{Instant, sleep};

use super::nodes::Nodes;
use crate::{
    memory::noise,
    packages::{get, mock::response},
};

const HANG: u64 = 3_600;
/// The bytes before a pause in a body.
const SENT: usize = 1_000;

/// How the origin answers one GET. Its pauses are in seconds.
#[derive(Debug, Clone, Copy)]
enum Reply {
    Prompt,
    PausesBeforeHeaders(u64),
    PausesInBody(u64),
    Refuses(u16),
    OtherBytes,
    /// Another version, or the status 412 for a conditional request.
    Replaced,
    /// The same content under an `ETag` that no other response has.
    Retagged,
}

const REPLACEMENT: &str = "a new version";

/// What the origin offers for resuming a download.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Offers {
    Ranges,
    TagOnly,
    Nothing,
}

/// An origin with one file.
#[derive(Clone)]
struct Origin {
    content: Bytes,
    offers: Offers,
    /// The replies to the first requests. Further ones are prompt.
    replies: Vec<Reply>,
    /// The `Range` of each download.
    ranges: Arc<Mutex<Vec<String>>>,
}

impl Origin {
    fn new(bytes: usize, offers: Offers, replies: &[Reply]) -> Self {
        Self { content: noise(1, bytes).into(), offers, replies: replies.to_vec(), ranges: Arc::default() }
    }

    fn router(&self) -> Router {
        let origin = self.clone();
        Router::new().fallback(move |request: Parts| origin.clone().respond(request))
    }

    fn ranges(&self) -> Vec<String> {
        self.ranges.lock().unwrap().clone()
    }

    async fn respond(self, request: Parts) -> Response {
        // Probes and checks do not count as downloads. A probe hangs, because an answer would clear the failure of a cold file.
        if request.method == "HEAD" {
            return pending().await;
        }
        if request.headers.contains_key("if-none-match") {
            return response(304, &[("etag", "\"1\"")], "");
        }
        let range = request.headers.get("range").map_or("", |range| range.to_str().unwrap());
        let reply = self.replies.get(self.ranges().len()).copied().unwrap_or(Reply::Prompt);
        self.ranges.lock().unwrap().push(range.to_owned());
        let size = self.content.len();
        let bounds = range.strip_prefix("bytes=").filter(|_| self.offers == Offers::Ranges);
        let (first, last) = bounds.map_or(("0", ""), |bounds| bounds.split_once('-').unwrap());
        let first = first.parse().unwrap();
        let last = last.parse().unwrap_or(size - 1);
        let mut content = self.content.slice(first..=last);
        let length = content.len().to_string();
        let content_range = format!("bytes {first}-{last}/{size}");
        let mut headers = vec![("content-length", &*length)];
        headers.extend((self.offers != Offers::Nothing).then_some(("etag", "\"1\"")));
        headers.extend((self.offers == Offers::Ranges).then_some(("accept-ranges", "bytes")));
        headers.extend(bounds.map(|_| ("content-range", &*content_range)));
        let body = match reply {
            Reply::Prompt => content.into(),
            Reply::PausesBeforeHeaders(seconds) => {
                sleep(Duration::from_secs(seconds)).await;
                content.into()
            }
            Reply::PausesInBody(seconds) => {
                let start = content.split_to(SENT);
                let rest = stream::once(sleep(Duration::from_secs(seconds))).map(move |()| content.clone());
                Body::from_stream(stream::iter([start]).chain(rest).map(Ok::<_, Infallible>))
            }
            Reply::Refuses(status) => return response(status, &[], ""),
            Reply::OtherBytes => noise(2, size).into(),
            Reply::Retagged => {
                let tag = format!("\"request {}\"", self.ranges().len());
                return response(200, &[("etag", &tag)], self.content.clone());
            }
            Reply::Replaced if bounds.is_some() => return response(412, &[], ""),
            Reply::Replaced => return response(200, &[("etag", "\"2\"")], REPLACEMENT),
        };
        response(if bounds.is_some() { 206 } else { 200 }, &headers, body)
    }

    /// Has two clients at each node read the cold file. Returns the seconds by which the paused clock has advanced.
    async fn serve_all(&self, nodes: usize) -> u64 {
        let cluster = Nodes::start(nodes, &self.router(), "files=URL").await;
        let began = Instant::now();
        for found in join_all(cluster.nodes.iter().chain(&cluster.nodes).map(|node| get(node, "/files/a"))).await {
            assert!(found.status == 200 && found.body == self.content, "{:?}: {}", self.replies, found.status);
        }
        began.elapsed().as_secs()
    }
}

#[tokio::test(start_paused = true)]
async fn a_download_that_stalls_once_ends_after_20_s() {
    for (offers, stall, second) in [
        (Offers::Ranges, Reply::PausesBeforeHeaders(HANG), ""),
        (Offers::Ranges, Reply::PausesInBody(HANG), "bytes=1000-"),
        (Offers::TagOnly, Reply::PausesInBody(HANG), "bytes=1000-"),
        (Offers::Nothing, Reply::PausesInBody(HANG), ""),
    ] {
        let origin = Origin::new(3 * SENT, offers, &[stall]);
        assert_eq!(origin.serve_all(1).await, 20, "{offers:?} {stall:?}");
        assert_eq!(origin.ranges(), ["", second], "{offers:?} {stall:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stalled_download_starts_over_if_its_second_attempt_finds_a_new_version() {
    for offers in [Offers::Ranges, Offers::TagOnly, Offers::Nothing] {
        let replies = [[Reply::PausesInBody(HANG)].as_slice(), &[Reply::Replaced; 5]].concat();
        let origin = Origin::new(3 * SENT, offers, &replies);
        let cluster = Nodes::start(1, &origin.router(), "files=URL").await;
        let began = Instant::now();
        let early = async {
            let request = http::Request::get("/files/a").body(Default::default()).unwrap();
            cluster.nodes[0].begin(request).await.into_body().collect().await.map(|body| body.to_bytes())
        };
        let late = async {
            sleep(Duration::from_secs(22)).await;
            let found = get(&cluster.nodes[0], "/files/a").await;
            (found.body, began.elapsed().as_secs())
        };
        let (early, late) = tokio::join!(early, late);
        assert!(early.is_err(), "{offers:?}: the client of the old version got {early:?}");
        assert_eq!(late, (REPLACEMENT.into(), 22), "{offers:?}, by the paused clock");
    }
}

#[tokio::test(start_paused = true)]
async fn a_paused_download_goes_on_at_an_origin_whose_tag_differs_for_each_request() {
    for offers in [Offers::TagOnly, Offers::Nothing] {
        let replies = [[Reply::PausesInBody(30)].as_slice(), &[Reply::Retagged; 5]].concat();
        assert_eq!(Origin::new(3 * SENT, offers, &replies).serve_all(1).await, 30, "{offers:?}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "it takes much CPU time; tests/long runs it"]
async fn the_first_attempt_goes_on_beside_a_second_that_fails() {
    for (offers, replies, seconds, requests) in [
        (Offers::Ranges, [Reply::PausesInBody(19), Reply::Prompt], 19, 1),
        (Offers::Ranges, [Reply::PausesBeforeHeaders(52), Reply::PausesBeforeHeaders(HANG)], 52, 2),
        (Offers::Ranges, [Reply::PausesBeforeHeaders(52), Reply::Refuses(429)], 52, 2),
        (Offers::Ranges, [Reply::PausesInBody(52), Reply::PausesBeforeHeaders(HANG)], 52, 2),
        (Offers::Ranges, [Reply::PausesInBody(52), Reply::Refuses(503)], 52, 2),
        (Offers::Nothing, [Reply::PausesInBody(52), Reply::OtherBytes], 52, 2),
    ] {
        let origin = Origin::new(3 * SENT, offers, &replies);
        assert_eq!((origin.serve_all(1).await, origin.ranges().len()), (seconds, requests), "{replies:?}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "it takes much CPU time; tests/long runs it"]
async fn the_clients_of_all_nodes_share_the_second_attempt_of_a_file_or_a_block() {
    let file = Origin::new(3 * SENT, Offers::Ranges, &[Reply::PausesInBody(HANG)]);
    assert_eq!((file.serve_all(3).await, file.ranges().len()), (20, 2));
    // The first request finds that the file has two blocks.
    let split = Origin::new(2 << 20, Offers::Ranges, &[Reply::Prompt, Reply::PausesInBody(HANG)]);
    assert!((20..23).contains(&split.serve_all(3).await), "by the paused clock");
    assert_eq!(split.ranges().len(), 4, "{:?}", split.ranges());
}
