//! Runs git's credential helpers, once at a time for each host, and reuses their results.
//!
//! A token is kept until it expires or a helper returns another one, so a helper may break while its token works.

mod call;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use http::HeaderValue;
use tokio::time::{Instant, timeout};

pub(crate) use self::call::{Call, Output, fill};
use crate::{provider::UpdateError, util::single_flight::SingleFlight};

/// A token without an expiry is renewed at this age, because some origins answer an expired one with 404.
const TTL: Duration = Duration::from_secs(60);
/// Other tokens are renewed this long before they expire, or after half of their lifetime.
const EXPIRY_MARGIN: Duration = Duration::from_secs(600);
/// The pause after a helper has failed, and between runs for rejected tokens.
const BACKOFF: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(30);

type Filled = Result<HeaderValue, UpdateError>;

#[derive(Default)]
pub(crate) struct Helpers {
    states: Mutex<BTreeMap<Call, State>>,
    runs: SingleFlight<Call, Filled>,
}

/// The results of one helper for one host.
#[derive(Default)]
struct State {
    token: Option<Token>,
    /// The error of the last run, and its time.
    failure: Option<(UpdateError, Instant)>,
    rejected_at: Option<Instant>,
}

struct Token {
    value: HeaderValue,
    renew_at: Instant,
    /// From then on, requests wait for the renewal.
    doubtful_at: Instant,
    expires_at: Option<Instant>,
}

/// What a request does.
enum Step {
    Return(Filled),
    /// Uses this token while the helper runs.
    Renew(HeaderValue),
    Wait,
}

impl Helpers {
    /// Returns the `Authorization` value for `call`. `fill` runs the helper if that is needed.
    pub(crate) async fn authorization<F>(self: &Arc<Self>, call: Call, fill: impl FnOnce(Call) -> F) -> Filled
    where
        F: Future<Output = Result<Output, UpdateError>> + Send + 'static,
    {
        let usable = match self.step(&call) {
            Step::Return(filled) => return filled,
            Step::Renew(value) if self.runs.is_running(&call) => return Ok(value),
            Step::Renew(value) => Some(value),
            Step::Wait => None,
        };
        let helpers = self.clone();
        let output = fill(call.clone());
        let run = tokio::spawn(async move { helpers.runs.join_running(&call, helpers.run(&call, output)).await });
        match usable {
            Some(value) => Ok(value),
            None => run.await.map_err(|error| UpdateError::Unavailable(error.to_string()))?,
        }
    }

    /// Makes the next request run the helper that returned `value`.
    pub(crate) fn reject(&self, value: &HeaderValue) {
        for state in self.states().values_mut() {
            state.reject(Instant::now(), value);
        }
    }

    async fn run(&self, call: &Call, output: impl Future<Output = Result<Output, UpdateError>>) -> Filled {
        if let Step::Return(filled) = self.step(call) {
            return filled;
        }
        let output = timeout(TIMEOUT, output).await.unwrap_or_else(|_| Err(call.failure("timed out")));
        let issued = output.and_then(|output| call.parse(&output));
        let mut states = self.states();
        let state = states.entry(call.clone()).or_default();
        if let (Err(error), None) = (&issued, &state.failure) {
            tracing::warn!(%error, "a credential helper fails; its last token is used while it is valid");
        }
        state.record(Instant::now(), issued)
    }

    fn step(&self, call: &Call) -> Step {
        self.states().get(call).map_or(Step::Wait, |state| state.step(Instant::now()))
    }

    fn states(&self) -> MutexGuard<'_, BTreeMap<Call, State>> {
        self.states.lock().expect("no panic under this lock")
    }
}

impl State {
    fn step(&self, now: Instant) -> Step {
        match (self.valid(now), &self.failure) {
            (_, Some((error, at))) if now < *at + BACKOFF => Step::Return(self.token_or(now, error)),
            (Some(token), _) if now < token.renew_at => Step::Return(Ok(token.value.clone())),
            (Some(token), _) if now < token.doubtful_at => Step::Renew(token.value.clone()),
            _ => Step::Wait,
        }
    }

    fn record(&mut self, now: Instant, issued: Result<(HeaderValue, Option<Duration>), UpdateError>) -> Filled {
        self.failure = issued.as_ref().err().map(|error| (error.clone(), now));
        let (value, lifetime) = match issued {
            Ok(issued) => issued,
            Err(error) => {
                if let Some(token) = &mut self.token {
                    token.doubtful_at = token.doubtful_at.max(now + TTL);
                }
                return self.token_or(now, &error);
            }
        };
        let renew_at = now + lifetime.map_or(TTL, |lifetime| lifetime - EXPIRY_MARGIN.min(lifetime / 2));
        let expires_at = lifetime.map(|lifetime| now + lifetime);
        let doubtful_at = expires_at.unwrap_or(renew_at + BACKOFF);
        self.token = Some(Token { value: value.clone(), renew_at, doubtful_at, expires_at });
        Ok(value)
    }

    /// Keeps the token, because it may only lack the right to one name.
    fn reject(&mut self, now: Instant, value: &HeaderValue) {
        let Some(token) = self.token.as_mut().filter(|token| token.value == value) else { return };
        if self.rejected_at.is_none_or(|at| now >= at + BACKOFF) {
            self.rejected_at = Some(now);
            token.renew_at = now;
            token.doubtful_at = now;
        }
    }

    fn valid(&self, now: Instant) -> Option<&Token> {
        self.token.as_ref().filter(|token| token.expires_at.is_none_or(|at| now < at))
    }

    fn token_or(&self, now: Instant, error: &UpdateError) -> Filled {
        self.valid(now).map(|token| token.value.clone()).ok_or_else(|| error.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    #[tokio::test]
    async fn a_token_outlives_its_helper_until_it_expires() {
        let broken = || Err(UpdateError::Unavailable("broken".to_owned()));
        let start = Instant::now();
        for lifetime in [None, Some(12 * HOUR)] {
            let mut state = State::default();
            state.record(start, Ok((HeaderValue::from_static("token"), lifetime))).unwrap();
            assert_eq!(matches!(state.step(start + HOUR), Step::Return(Ok(_))), lifetime.is_some());
            let late = start + 12 * HOUR - TTL;
            assert_eq!(state.record(late, broken()).unwrap(), "token");
            assert!(matches!(state.step(late), Step::Return(Ok(_))));
            assert!(matches!(state.step(late + BACKOFF), Step::Renew(_)));
            assert_eq!(state.record(start + 13 * HOUR, broken()).is_ok(), lifetime.is_none());
        }
    }
}
