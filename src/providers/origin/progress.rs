//! Waits for an upstream tier for as long as it is [working](Progress) on a request.
//!
//! The request's [idle timeout](SilenceClock) does not expire during that time. Another timeout may still end the
//! request: the upstream's request timeout, that of a proxy, or this node's read timeout. The request is then retried,
//! and joins the upstream's running check or fetch.

use std::{
    convert::Infallible,
    future::pending,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use http::{HeaderMap, Response, StatusCode};
use tokio::time::{Instant, sleep};
use url::Url;

use super::hosts::KnownHosts;
use crate::provider::{
    Body, UpdateError,
    silence::SilenceClock,
    tier::{HostKind, Progress, is_marked},
};

/// The first query has 5 s for its answer before the request fails.
const FIRST_QUERY: Duration = Duration::from_secs(15);
/// The request fails this much later than at the upstream.
const QUERY_INTERVAL: Duration = Duration::from_secs(1);
const REPEAT_PAUSE: Duration = Duration::from_millis(100);
/// The time limit for retries. It is only a safeguard: checks, updates and clients give up long before.
const REPEAT_WITHIN: Duration = Duration::from_secs(3_600);

type Sent = Result<Response<Body>, UpdateError>;

/// The wait for one response.
pub(super) struct UpstreamWait<'a> {
    hosts: &'a KnownHosts,
    url: &'a Url,
    clock: &'a SilenceClock,
    began: Instant,
    /// The upstream's latest progress report. Each retry needs a new report that it is working.
    reported: Mutex<Option<Progress>>,
}

impl<'a> UpstreamWait<'a> {
    pub(super) fn new(hosts: &'a KnownHosts, url: &'a Url, clock: &'a SilenceClock) -> Self {
        Self { hosts, url, clock, began: Instant::now(), reported: Mutex::default() }
    }

    /// Retries `send` while it only times out at an upstream that is still working. Returns the first other result.
    pub(super) async fn repeat<F: Future<Output = Sent>>(&self, send: impl Fn() -> F) -> Sent {
        loop {
            let sent = send().await;
            if !is_unfinished(&sent, *self.reported()) || self.began.elapsed() >= REPEAT_WITHIN {
                return sent;
            }
            drop(sent);
            self.reported().take_if(|progress| *progress == Progress::Working);
            sleep(REPEAT_PAUSE).await;
        }
    }

    /// Polls the upstream's progress with `query`, and adjusts the idle timeout by the answers. Run it beside [`Self::repeat`].
    pub(super) async fn follow<F>(&self, query: impl Fn() -> F) -> Infallible
    where
        F: Future<Output = Result<HeaderMap, UpdateError>>,
    {
        self.clock.reaches(FIRST_QUERY).await;
        while self.hosts.kind_of(self.url) != Some(HostKind::Plain) {
            let answer = query().await;
            let progress = answer.as_ref().ok().and_then(Progress::of);
            *self.reported() = progress;
            match progress {
                Some(Progress::Working) => self.clock.note_silent_since(Instant::now()),
                Some(Progress::Failed) => {
                    self.clock.note_silent_since(self.began);
                    break;
                }
                None if answer.is_ok_and(|headers| !is_marked(&headers)) => break,
                None => {}
            }
            sleep(QUERY_INTERVAL).await;
        }
        pending().await
    }

    fn reported(&self) -> MutexGuard<'_, Option<Progress>> {
        self.reported.lock().expect("no panic under this lock")
    }
}

/// Returns whether a request has only run out of time, given what the upstream has `reported` about it.
fn is_unfinished<B, E>(sent: &Result<Response<B>, E>, reported: Option<Progress>) -> bool {
    match sent {
        Ok(response) if is_marked(response.headers()) => {
            response.status() == StatusCode::GATEWAY_TIMEOUT && reported != Some(Progress::Failed)
        }
        Ok(response) => response.status().is_server_error() && reported == Some(Progress::Working),
        Err(_) => reported == Some(Progress::Working),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::provider::header_names::TIER;

    #[test]
    fn a_request_is_repeated_only_while_an_upstream_is_working() {
        let plain = |status: u16| Ok(Response::builder().status(status).body(()).unwrap());
        let marked = |status: u16| Ok(Response::builder().status(status).header(TIER, "1").body(()).unwrap());
        let reports = [None, Some(Progress::Working), Some(Progress::Failed)];
        for (sent, expected) in [
            (marked(504), [true, true, false]),
            (marked(502), [false; 3]),
            (plain(504), [false, true, false]),
            (plain(404), [false; 3]),
            (Err(()), [false, true, false]),
        ] {
            assert_eq!(reports.map(|reported| is_unfinished(&sent, reported)), expected, "{sent:?}");
        }
    }
}
