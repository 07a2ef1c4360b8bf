//! Performs the steps that [`decide`] asks for, while the request for the current answer runs. It has no policy.

use std::{future::pending, pin::pin, sync::OnceLock, time::Duration};

use async_trait::async_trait;
use futures::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Method, Response, header};
use tokio::time::{sleep, timeout};

use super::decide::{Current, Facts, Held, Kind, Missing, Probe, Step, Validation, decide};
use crate::{
    key::Key,
    provider::{FRESH, MountError, Report, ServedBy, VALIDATION, expiry},
    providers::mirror::{
        exchange::{Exchange, is_failure},
        rules::Lifetime,
    },
    route_error::RouteError,
};

const TIMEOUT: HeaderValue = HeaderValue::from_static("timeout");
const UNAVAILABLE: HeaderValue = HeaderValue::from_static("unavailable");

pub(crate) type Outcome<B> = Result<Response<B>, MountError>;

/// The result of a search.
pub(crate) struct Better {
    pub(crate) missing: Option<(Key, Missing)>,
}

/// Something that a client may get instead of the current answer.
#[async_trait]
pub(crate) trait Fallback<B: Send>: Send {
    fn kind(&self) -> Kind;

    /// Returns the headers of the index or the pointer, if it has been read.
    fn index(&self) -> Option<&HeaderMap> {
        None
    }

    /// Returns whether the current answer is content, rather than a reference to it.
    fn is_for_content(&self) -> bool {
        true
    }

    /// Looks for something that the cluster holds more of.
    async fn search(&mut self) -> Option<Better> {
        None
    }

    /// Validates the index, and returns why it is stale.
    async fn validate(&mut self) -> Option<HeaderValue> {
        None
    }

    async fn serve(&mut self) -> Option<Outcome<B>>;
}

/// A fallback of [`Kind::Equal`].
pub(crate) struct Equal<'a, B>(pub(crate) BoxFuture<'a, Option<Outcome<B>>>);

#[async_trait]
impl<B: Send> Fallback<B> for Equal<'_, B> {
    fn kind(&self) -> Kind {
        Kind::Equal
    }

    async fn serve(&mut self) -> Option<Outcome<B>> {
        self.0.as_mut().await
    }
}

/// The result of a step.
enum Finding<B> {
    Overdue,
    Searched(Option<Better>),
    Validated(Option<HeaderValue>),
    Probed(Probe),
    Served(Option<Outcome<B>>),
}

impl Exchange<'_> {
    /// Returns the `current` answer or the fallback. A fetch that is abandoned continues in the background.
    pub(crate) async fn with_fallback<B: Send>(
        &self,
        mut current: BoxFuture<'_, Outcome<B>>,
        fallback: &mut dyn Fallback<B>,
    ) -> Outcome<B> {
        let origin = self.cluster.origin_state(self.key);
        let is_for_content = fallback.is_for_content();
        let mut cause = fallback.index().and_then(staleness);
        let mut missing = None;
        let mut answer = None;
        let mut facts = Facts {
            kind: fallback.kind(),
            current: Current::Pending,
            validation: fallback.index().map_or(Validation::Unknown, validation_of),
            held: Held::Unknown,
            probe: Probe::Unknown,
            is_origin_failing: origin.is_failing || self.recent_failure(self.key).is_some(),
        };
        'steps: loop {
            let step = decide(facts);
            if step == Step::Current
                && let Some(answer) = answer
            {
                if facts.current == Current::Delivered {
                    self.cluster.report(self.key, Report::Delivered);
                }
                return answer;
            }
            let mut work = pin!(self.perform(facts, fallback, missing.clone(), origin.wait));
            let finding = loop {
                tokio::select! {
                    biased;
                    outcome = &mut current, if answer.is_none() => {
                        facts.current = classify(&outcome, is_for_content);
                        answer = Some(outcome);
                    }
                    finding = &mut work => break finding,
                }
                if step == Step::Current || decide(facts) != step {
                    continue 'steps;
                }
            };
            match finding {
                Finding::Overdue => facts.current = Current::Overdue,
                Finding::Searched(None) | Finding::Served(None) => facts.held = Held::NothingBetter,
                Finding::Searched(Some(better)) => {
                    missing = better.missing;
                    facts.held = Held::Better(missing.as_ref().map(|(_, kind)| *kind));
                }
                Finding::Validated(stale) => {
                    facts.validation = if stale.is_some() { Validation::Failed } else { Validation::Passed };
                    cause = stale;
                }
                Finding::Probed(probe) => facts.probe = probe,
                Finding::Served(Some(outcome)) => return self.mark(outcome, facts, cause),
            }
        }
    }

    async fn perform<B: Send>(
        &self,
        facts: Facts,
        fallback: &mut dyn Fallback<B>,
        missing: Option<(Key, Missing)>,
        wait: Duration,
    ) -> Finding<B> {
        match decide(facts) {
            Step::Current if facts.current == Current::Overdue => pending().await,
            Step::Current => {
                sleep(wait).await;
                Finding::Overdue
            }
            Step::Search => Finding::Searched(fallback.search().await),
            Step::Validate => Finding::Validated(fallback.validate().await),
            Step::Probe => {
                let (key, kind) = missing.expect("only a known part is probed");
                let probe = timeout(wait, Box::pin(self.probe(&key, kind))).await.unwrap_or(Probe::TimedOut);
                if probe == Probe::TimedOut {
                    self.cluster.report(&key, Report::TimedOut);
                }
                Finding::Probed(probe)
            }
            Step::FallBack => Finding::Served(fallback.serve().await.filter(|outcome| !is_failure(outcome))),
        }
    }

    async fn probe(&self, key: &Key, kind: Missing) -> Probe {
        let reply = if kind == Missing::Large {
            self.route_stored(key, Lifetime::Forever, &Method::HEAD, &[]).await
        } else {
            let mut request = self.request.clone();
            request.method = Method::GET;
            Exchange { request: &request, stale: &OnceLock::new(), ..self.clone() }.respond_as(key).await
        };
        if is_failure(&reply) {
            return Probe::Failed;
        }
        self.site.failures.remove_if(&self.policy.owner(key), |(failed, _)| failed == key);
        if reply.is_ok() { Probe::Passed } else { Probe::Refused }
    }

    /// Marks a fallback as stale, and keeps an older one out of the client's cache.
    fn mark<B>(&self, mut outcome: Outcome<B>, facts: Facts, cause: Option<HeaderValue>) -> Outcome<B> {
        let is_overdue = facts.current == Current::Overdue;
        if is_overdue {
            self.cluster.report(self.key, Report::TimedOut);
        }
        let _ = self.stale.set(cause.unwrap_or(if is_overdue { TIMEOUT } else { UNAVAILABLE }));
        if let (Ok(response), Kind::Earlier | Kind::Steered) = (&mut outcome, facts.kind) {
            expiry::set_max_age(response.headers_mut(), Duration::ZERO);
        }
        outcome
    }

    /// Chooses among large `missing` files: one that a client has failed to get, or else the first.
    pub(crate) fn to_probe(&self, missing: &[Key]) -> Option<(Key, Missing)> {
        match missing.iter().find(|key| self.recent_failure(key).as_ref() == Some(key)) {
            Some(wanted) => Some((wanted.clone(), Missing::Wanted)),
            None => Some((missing.first()?.clone(), Missing::Large)),
        }
    }
}

fn classify<B>(outcome: &Outcome<B>, is_content: bool) -> Current {
    let is_from_origin =
        |response: &Response<B>| response.extensions().get::<ServedBy>().is_some_and(|by| by.outcome.is_from_origin());
    match outcome {
        Ok(response) if is_content && is_from_origin(response) => Current::Delivered,
        Ok(_) => Current::Cached,
        Err(_) if is_failure(outcome) => Current::Failed,
        Err(MountError::Route(RouteError::NotFound { .. })) => Current::Absent,
        Err(_) => Current::Refused,
    }
}

fn validation_of(index: &HeaderMap) -> Validation {
    match index.get(VALIDATION) {
        Some(state) if state != FRESH => Validation::Failed,
        Some(_) if index.get(header::AGE).is_none_or(|age| age == "0") => Validation::Passed,
        _ => Validation::Unknown,
    }
}

/// Returns why a response is stale.
pub(super) fn staleness(headers: &HeaderMap) -> Option<HeaderValue> {
    headers.get(VALIDATION).filter(|state| *state != FRESH).cloned()
}
