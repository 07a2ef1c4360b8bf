//! Keeps the clients of an index waiting for as long as it arrives from the origin.
//!
//! An index is checked, rewritten and filtered as a whole, so no byte of it can be sent early. But clients give up after 15 to
//! 30 s without one. So the response begins with spaces, where the format allows them:
//!
//! ```text
//!   client        entry node                          fetching node        origin
//!    |-- GET ------->|-- the request ------------------->|<-- slowly ---------|
//!    |               |-- DownloadState, each second ---->|                    |
//!    |<-- 200 -------|   after 10 s, if bytes still arrive                    |
//!    |<-- spaces ----|-- the request again, unconditional                     |
//!    |<-- the index -|<-- the stored copy ---------------|<-- the last byte --|
//! ```
//!
//! Invariants:
//! - What follows the spaces is the body of an ordinary response, under the deny rules of that moment.
//! - A response that has begun cannot be marked as stale or become an error, so it is aborted instead. The retry gets the held index.
//! - Padding starts only while the origin sends bytes. If it is silent, clients get the held index with their first attempt.
//! - A request that is queued behind other downloads waits while those make progress. It gets no padding: the index may not exist.
//!
//! A lower tier is a client like any other. It sees a slow download, and so keeps its own clients waiting.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{FutureExt, StreamExt, TryStreamExt, future::BoxFuture, stream};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, Version, header, request::Parts};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use tokio::time::{Instant, sleep, timeout};
use tracing::{Instrument, debug, warn};

use super::{
    download_watch::{DownloadWatch, Seen, Stage},
    exchange::{Exchange, Reply},
    frontend::MirrorFrontend,
    outage::driver::{UNAVAILABLE, staleness},
    rules::Lifetime,
};
use crate::{
    key::Key,
    provider::{
        Body, BodyError, CacheOutcome, MountError, RunningDownload, ServedBy, VALIDATION, Waited, body, expiry,
        header_names::{MOVED_TO, SEC_PURPOSE},
        tier::{LowerTier, OriginCall, report_age},
    },
    route_error::RouteError,
    util::header::header_value,
};

/// How often a waiting request asks for the state of the download, and how often its client gets padding.
const INTERVAL: Duration = Duration::from_secs(1);
/// A download that has been idle for this long has failed, by the rule of the circuit breaker.
const IDLE_MAX: Duration = Duration::from_secs(20);
/// Sent once per interval. One byte would not do: cargo gives up below 10 bytes a second, and other users of libcurl set higher limits.
static PADDING: [u8; 1 << 10] = [b' '; 1 << 10];

/// The inputs of [`decide`] for a request that waits for a download.
#[derive(Debug, Clone, Copy)]
struct Facts {
    stage: Stage,
    waited: Duration,
    /// The time since the download was last looked at.
    since_query: Duration,
    /// Whether the key has a copy that may be served as stale.
    has_last_answer: bool,
    /// An explicit validation timeout, if it may still lead to a fallback.
    timeout: Option<Duration>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// Nothing has arrived since the last query.
    Wait,
    /// The request may outlast its timeout.
    Extend,
    Begin,
    /// Serve the held copy: the previous download has failed, which aborted its responses, and this one may end the same way.
    ServeHeld,
    /// A download has stalled or broken off during this request, which gets no more time.
    GiveUp,
}

/// Decides what a running download means for a request. Pure.
fn decide(facts: Facts, download: &RunningDownload) -> Step {
    if let Some(failed) = download.since_failure() {
        if facts.has_last_answer && facts.stage != Stage::Unpadded {
            return Step::ServeHeld;
        }
        if failed < facts.waited {
            return Step::GiveUp;
        }
    }
    if download.idle() >= IDLE_MAX {
        return Step::GiveUp;
    }
    if download.idle() > facts.since_query {
        return Step::Wait;
    }
    // The origin may have taken its time for the headers, too.
    let is_long = facts.waited.max(download.age()) >= RunningDownload::LONG;
    let may_fall_back = facts.timeout.is_some_and(|timeout| facts.waited <= timeout + INTERVAL);
    let may_begin = facts.stage == Stage::MayBegin && download.content_type.is_some();
    if may_begin && is_long && !may_fall_back { Step::Begin } else { Step::Extend }
}

/// The end of a wait.
enum Ended {
    Replied(Reply),
    Due(Seen),
}

impl MirrorFrontend {
    /// Responds to a GET for mutable metadata.
    pub(super) async fn read_index(&self, key: &Key, mut request: Parts) -> Reply {
        let arrived = Instant::now();
        let is_paddable = self.engine.preset.allows_leading_spaces(self.engine.site.resource(key).path);
        let stage = if is_paddable && accepts_early_response(&request) { Stage::MayBegin } else { Stage::Unpadded };
        match self.wait(key, &mut request, arrived, stage).await {
            Ended::Replied(reply) => reply,
            Ended::Due(seen) => Ok(self.clone().begin(key.clone(), request, arrived, seen)),
        }
    }

    /// Sends a request, and retries it if it has timed out while its download was making progress. Once the response
    /// has begun, it also retries if the deny rules have changed during the attempt.
    async fn wait(&self, key: &Key, request: &mut Parts, arrived: Instant, stage: Stage) -> Ended {
        let rules = || self.engine.site.cluster().map(|cluster| cluster.deny_rules()).unwrap_or_default();
        loop {
            let watch = DownloadWatch::new(arrived, stage);
            let applied = (stage == Stage::Begun).then(rules);
            let reply = tokio::select! {
                biased;
                reply = self.read(key, request, &[], Some(&watch)) => reply,
                () = watch.due.notified() => return Ended::Due(std::mem::take(&mut watch.seen())),
            };
            let is_content = reply.as_ref().is_ok_and(|response| response.status() == StatusCode::OK);
            let has_old_rules = is_content && applied.is_some_and(|applied| !Arc::ptr_eq(&applied, &rules()));
            let needs_more_time = is_timeout(&reply) && watch.seen().is_extended;
            if !has_old_rules && !needs_more_time {
                return Ended::Replied(reply);
            }
            prepare_repetition(request, arrived);
        }
    }

    /// Begins a response with padding, and continues it with the index.
    fn begin(self, key: Key, mut request: Parts, arrived: Instant, seen: Seen) -> Response<Body> {
        debug!(%key, "responding while the index is still arriving");
        let mut headers = HeaderMap::new();
        headers.extend(seen.content_type.clone().map(|value| (header::CONTENT_TYPE, value)));
        // Neither its `ETag` nor its lifetime is known yet.
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
        // Otherwise nginx would hold back the padding.
        headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
        report_age(&request, &mut headers, seen.head_start);
        let node = self.engine.site.cluster().map(|cluster| cluster.node().clone());
        prepare_repetition(&mut request, arrived);
        request.headers.remove(header::ACCEPT_ENCODING);
        let rest = async move {
            let Ended::Replied(reply) = self.wait(&key, &mut request, arrived, Stage::Begun).await else {
                unreachable!("a response begins only once");
            };
            let is_tier = LowerTier::of(&request).is_some();
            continuation(reply, seen.content_type.as_ref(), is_tier).map_err(|reason| {
                warn!(%key, reason, "aborting a response that has begun before its index had arrived");
                BodyError::new(reason)
            })
        };
        let mut response = Response::new(OriginCall::for_part().scope_body(padded(rest.in_current_span().boxed())));
        *response.headers_mut() = headers;
        if let Some(node) = node {
            response.extensions_mut().insert(ServedBy { node, outcome: CacheOutcome::Miss });
        }
        response
    }
}

impl Exchange<'_> {
    /// Runs the `routed` request for `key`, and tells `watch` about the download that it waits for.
    pub(super) async fn watching(
        &self,
        watch: &DownloadWatch,
        key: &Key,
        conditions: &[HeaderName],
        routed: impl Future<Output = Reply> + Unpin,
    ) -> Reply {
        let broken_off = async {
            sleep(INTERVAL).await;
            Box::pin(self.follow_download(watch, key)).await;
        };
        let reply = tokio::select! {
            biased;
            reply = routed => reply,
            () = broken_off => Box::pin(self.last_answer(key, conditions)).await,
        };
        let content_type = reply.as_ref().ok().and_then(|response| response.headers().get(header::CONTENT_TYPE));
        let mut seen = watch.seen();
        seen.content_type = seen.content_type.take().or_else(|| content_type.cloned());
        drop(seen);
        reply
    }

    /// Queries the download of `key` until the request should get the held copy instead.
    async fn follow_download(&self, watch: &DownloadWatch, key: &Key) {
        let mut queried = Instant::now() - INTERVAL;
        loop {
            let previous = std::mem::replace(&mut queried, Instant::now());
            // A fallback may probe an artifact, which the client does not wait for.
            if self.policy.is_mutable(key)
                && let Some(download) = self.cluster.download(key).await
            {
                let facts = self.facts(watch, key, previous.elapsed());
                let mut seen = watch.seen();
                match decide(facts, &download) {
                    Step::Wait => {}
                    Step::Extend => seen.is_extended = true,
                    Step::GiveUp => seen.is_extended = false,
                    Step::ServeHeld => return,
                    Step::Begin => {
                        let announced = download.content_type.as_ref().and_then(|text| header_value(text).ok());
                        seen.content_type = seen.content_type.take().or(announced);
                        seen.head_start = download.age().saturating_sub(facts.waited);
                        watch.due.notify_one();
                    }
                }
            }
            sleep(INTERVAL).await;
        }
    }

    fn facts(&self, watch: &DownloadWatch, key: &Key, since_query: Duration) -> Facts {
        let origin = self.cluster.origin_state(key);
        let is_held = self.cluster.is_held(key);
        Facts {
            stage: watch.stage,
            waited: watch.arrived.elapsed(),
            since_query,
            has_last_answer: is_held && !self.refuses_stale(),
            // For a held key, the validation timeout no longer applies once the origin's headers have arrived.
            timeout: (origin.has_timeout && !is_held).then_some(origin.validation_timeout),
        }
    }

    /// Serves the held copy of `key` as stale.
    async fn last_answer(&self, key: &Key, conditions: &[HeaderName]) -> Reply {
        let mut response = self.route_listed(key, Lifetime::Forever, &Method::GET, conditions).await?;
        response.headers_mut().insert(VALIDATION, UNAVAILABLE);
        expiry::set_max_age(response.headers_mut(), Duration::ZERO);
        Ok(response)
    }
}

/// Returns whether the response may begin before the index is complete. An HTTP/1.0 client would take an aborted
/// response for a complete one. A prefetch relies on `Cache-Status`, and an `If-Match` request on the status code.
fn accepts_early_response(request: &Parts) -> bool {
    request.version >= Version::HTTP_11
        && !request.headers.contains_key(SEC_PURPOSE)
        && !request.headers.contains_key(header::IF_MATCH)
}

/// Prepares a retry: it accepts whatever was fresh when the request `arrived`, and is unconditional, so that it gets a body.
fn prepare_repetition(request: &mut Parts, arrived: Instant) {
    request.extensions.insert(Waited(arrived));
    for name in [header::IF_NONE_MATCH, header::IF_MODIFIED_SINCE] {
        request.headers.remove(name);
    }
}

fn is_timeout(reply: &Reply) -> bool {
    match reply {
        Ok(response) => response.status() == StatusCode::GATEWAY_TIMEOUT,
        Err(error) => matches!(error, MountError::Route(RouteError::Pending { .. })),
    }
}

/// Returns the body of `reply`, unless the headers that have been sent would misrepresent it.
fn continuation(reply: Reply, content_type: Option<&HeaderValue>, is_tier: bool) -> Result<Body, String> {
    let (head, content) = reply.map_err(|error| error.to_string())?.into_parts();
    if head.status != StatusCode::OK {
        return Err(format!("the response has turned out to be {}", head.status));
    }
    if staleness(&head.headers).is_some() {
        return Err("the download has failed, and the held index is stale".to_owned());
    }
    // A lower tier applies its deny rules to the name that a package has moved to.
    let lacks_header =
        head.headers.contains_key(header::CONTENT_ENCODING) || is_tier && head.headers.contains_key(MOVED_TO);
    if lacks_header || head.headers.get(header::CONTENT_TYPE) != content_type {
        return Err("the index needs other headers than were sent".to_owned());
    }
    Ok(content)
}

/// Sends padding until `rest` is ready, and then its body.
fn padded(rest: BoxFuture<'static, Result<Body, BodyError>>) -> Body {
    let padding = || stream::iter([Ok(Bytes::from_static(&PADDING))]);
    let parts = stream::try_unfold(Some(rest), move |rest| async move {
        let Some(mut rest) = rest else { return Ok::<_, BodyError>(None) };
        match timeout(INTERVAL, &mut rest).await {
            Ok(content) => Ok(Some((content?.into_data_stream().right_stream(), None))),
            Err(_) => Ok(Some((padding().left_stream(), Some(rest)))),
        }
    });
    body(StreamBody::new(padding().chain(parts.try_flatten()).map_ok(Frame::data)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    const WAITING: Facts = Facts {
        stage: Stage::MayBegin,
        waited: seconds(10),
        since_query: INTERVAL,
        has_last_answer: true,
        timeout: None,
    };

    fn download(age: u64, idle: u64, since_failure: Option<u64>) -> RunningDownload {
        RunningDownload::new(String::new(), seconds(age), seconds(idle), since_failure.map(seconds))
    }

    #[test]
    fn a_response_begins_when_the_wait_or_the_download_is_long_and_bytes_still_arrive() {
        let early = Facts { waited: seconds(1), ..WAITING };
        assert_eq!(decide(early, &download(9, 0, None)), Step::Extend);
        assert_eq!(decide(early, &download(10, 0, None)), Step::Begin);
        assert_eq!(decide(WAITING, &download(2, 0, None)), Step::Begin);
        assert_eq!(decide(WAITING, &download(10, 2, None)), Step::Wait);
        assert_eq!(decide(WAITING, &download(30, 20, None)), Step::GiveUp);
        for stage in [Stage::Unpadded, Stage::Begun] {
            assert_eq!(decide(Facts { stage, ..WAITING }, &download(10, 0, None)), Step::Extend);
        }
    }

    #[test]
    fn a_queued_request_waits_without_a_response_while_the_downloads_ahead_make_progress() {
        assert_eq!(decide(WAITING, &RunningDownload::ahead(seconds(0))), Step::Extend);
        assert_eq!(decide(WAITING, &RunningDownload::ahead(seconds(20))), Step::GiveUp);
    }

    #[test]
    fn a_response_does_not_begin_before_an_explicit_timeout() {
        let facts = Facts { timeout: Some(seconds(12)), ..WAITING };
        assert_eq!(decide(facts, &download(30, 0, None)), Step::Extend);
        assert_eq!(decide(Facts { waited: seconds(14), ..facts }, &download(30, 0, None)), Step::Begin);
    }

    #[test]
    fn after_a_broken_download_a_request_gets_the_held_copy_or_one_more_download() {
        assert_eq!(decide(WAITING, &download(5, 0, Some(30))), Step::ServeHeld);
        assert_eq!(decide(Facts { stage: Stage::Unpadded, ..WAITING }, &download(5, 0, Some(30))), Step::Extend);
        let cold = Facts { has_last_answer: false, ..WAITING };
        assert_eq!(decide(cold, &download(5, 0, Some(30))), Step::Begin);
        assert_eq!(decide(cold, &download(5, 0, Some(6))), Step::GiveUp);
    }
}
