//! A web server with ranges, whose responses a test can stall. It also passes for an S3 bucket named `files`.
//!
//! A file's name selects a quirk: `weak-etag`, `no-ranges`, `ignores-range` or `ignores-if-match`. For `slow-headers`, only
//! range requests get a response. Ranges of `*.parquet` need no `If-Match`.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    ops::Range,
    sync::{Arc, Mutex},
};

use axum::{Router, body::Body, response::Response};
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::request::Parts;
use tokio::{net::TcpListener, sync::watch};
use tokio_util::task::AbortOnDropHandle;

use super::noise;

const CHUNK_BYTES: usize = 64 << 10;

pub(super) struct Origin {
    pub(super) url: String,
    state: Arc<Mutex<State>>,
    _server: AbortOnDropHandle<()>,
}

#[derive(Default)]
struct State {
    /// The `ETag` and content of each file.
    files: BTreeMap<String, (String, Bytes)>,
    redirects: BTreeMap<String, String>,
    versions: u64,
    requests: usize,
    /// The ranges that were served.
    ranges: Vec<(String, Range<usize>)>,
    stalled: watch::Sender<Range<usize>>,
    is_down: bool,
}

impl Origin {
    pub(super) async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (url, state) = (format!("http://{}", listener.local_addr().unwrap()), Arc::<Mutex<State>>::default());
        let shared = state.clone();
        let router = Router::new().fallback(async move |head: Parts| {
            if head.uri.path().ends_with("/slow-headers") && !head.headers.contains_key("range") {
                std::future::pending::<()>().await;
            }
            shared.lock().unwrap().respond(&head)
        });
        let server = tokio::spawn(async { axum::serve(listener, router).await.unwrap() });
        Self { url, state, _server: AbortOnDropHandle::new(server) }
    }

    /// Creates a new version of `file`, and returns its content.
    pub(super) fn put(&self, file: &str, size: usize) -> Bytes {
        let mut state = self.state.lock().unwrap();
        state.versions += 1;
        let etag = format!("{}\"v/{}\"", if file == "weak-etag" { "W/" } else { "" }, state.versions);
        let content = Bytes::from(noise(state.versions, size));
        state.files.insert(file.to_owned(), (etag, content.clone()));
        content
    }

    pub(super) fn delete(&self, file: &str) {
        self.state.lock().unwrap().files.remove(file);
    }

    pub(super) fn requests(&self) -> usize {
        self.state.lock().unwrap().requests
    }

    /// Redirects requests for `name` to a signed link for `file`.
    pub(super) fn redirect(&self, name: &str, file: &str) {
        self.state.lock().unwrap().redirects.insert(name.to_owned(), file.to_owned());
    }

    /// Makes each response wait when it reaches one of these offsets.
    pub(super) fn stall(&self, offsets: Range<usize>) {
        self.state.lock().unwrap().stalled.send_replace(offsets);
    }

    pub(super) fn resume(&self) {
        self.stall(0..0);
    }

    pub(super) fn set_down(&self, is_down: bool) {
        self.state.lock().unwrap().is_down = is_down;
    }

    /// Returns the ranges of `file` that were served, by their start.
    pub(super) fn ranges(&self, file: &str) -> Vec<Range<usize>> {
        let all = self.state.lock().unwrap().ranges.clone();
        let mut ranges: Vec<_> = all.into_iter().filter(|(name, _)| name == file).map(|(_, range)| range).collect();
        ranges.sort_by_key(|range| range.start);
        ranges
    }
}

impl State {
    fn respond(&mut self, request: &Parts) -> Response {
        self.requests += 1;
        let header = |name: &str| request.headers.get(name).map(|value| value.to_str().unwrap());
        let status = |code: u16| Response::builder().status(code).body(Body::empty()).unwrap();
        let file = request.uri.path().rsplit('/').next().unwrap();
        if let Some(target) = self.redirects.get(file).filter(|_| request.uri.query().is_none()) {
            let redirect = Response::builder().status(302).header("location", format!("/cdn/{target}?signature=1"));
            return redirect.body(Body::empty()).unwrap();
        }
        let Some((etag, content)) = self.files.get(file).cloned() else { return status(404) };
        if self.is_down {
            return status(500);
        }
        let mut response = Response::builder().header("etag", &etag).header("content-type", "application/x-model");
        response = response.header("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT");
        response = response.header("accept-ranges", if file == "no-ranges" { "none" } else { "bytes" });
        let mut range = 0..content.len();
        if let Some(requested) = header("range").filter(|_| file != "ignores-range") {
            let is_first = header("if-match").is_none() && file.ends_with(".parquet");
            if header("if-match") != Some(&etag) && !is_first && !matches!(file, "ignores-if-match" | "slow-headers") {
                return status(412);
            }
            let (first, last) = requested.strip_prefix("bytes=").unwrap().split_once('-').unwrap();
            range = match first.parse() {
                Ok(first) => first..last.parse().map_or(range.end, |last: usize| range.end.min(last + 1)),
                Err(_) => range.end - last.parse::<usize>().unwrap()..range.end,
            };
            if range.is_empty() {
                return status(416);
            }
            let served = format!("bytes {}-{}/{}", range.start, range.end - 1, content.len());
            response = response.status(206).header("content-range", served);
            self.ranges.push((file.to_owned(), range.clone()));
        }
        response.header("content-length", range.len()).body(self.body(content, range)).unwrap()
    }

    fn body(&self, content: Bytes, range: Range<usize>) -> Body {
        let (stalled, end) = (self.stalled.subscribe(), range.end);
        Body::from_stream(stream::iter(range.step_by(CHUNK_BYTES)).then(move |offset| {
            let (mut stalled, chunk) = (stalled.clone(), content.slice(offset..end.min(offset + CHUNK_BYTES)));
            async move {
                let _ = stalled.wait_for(|stalled| !stalled.contains(&offset)).await;
                Ok::<_, Infallible>(chunk)
            }
        }))
    }
}
