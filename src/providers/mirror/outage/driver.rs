//! Performs the steps that [`decide`] asks for, while the request for the current answer runs. It has no policy.

use std::{future::pending, pin::pin, sync::OnceLock, time::Duration};

use async_trait::async_trait;
use futures::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Method, Response, header};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::decide::{Current, Facts, Held, Kind, Missing, Probe, SlowProbe, Step, Validation, decide};
use crate::{
    key::Key,
    provider::{DELETED, FRESH, MountError, OriginProbe, OriginVerdict, Report, ServedBy, VALIDATION, expiry},
    providers::mirror::{
        config::IndexFallback,
        exchange::{Exchange, is_failure},
        rules::Lifetime,
    },
    route_error::RouteError,
};

const TIMEOUT: HeaderValue = HeaderValue::from_static("timeout");
pub(in crate::providers::mirror) const UNAVAILABLE: HeaderValue = HeaderValue::from_static("unavailable");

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

    /// Returns the key of the index or the pointer, unless that is the requested one.
    fn index_key(&self) -> Option<&Key> {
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
    Judged(OriginVerdict),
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
        // Something older would be refused, while the current answer may still be of use.
        let is_ruled_out = matches!(fallback.kind(), Kind::Earlier | Kind::Steered) && self.refuses_stale();
        let mut facts = Facts {
            kind: fallback.kind(),
            current: Current::Pending,
            validation: fallback
                .index()
                .map_or(Validation::Unknown, |index| validation_of(index, self.began.elapsed())),
            held: if is_ruled_out { Held::NothingBetter } else { Held::Unknown },
            probe: Probe::Unknown,
            is_origin_failing: origin.is_failing || self.recent_failure(self.key).is_some(),
            has_timeout: origin.has_timeout,
        };
        'steps: loop {
            let step = decide(facts);
            if step == Step::Current
                && let Some(answer) = answer
            {
                return answer;
            }
            let mut work = pin!(self.perform(facts, fallback, missing.clone(), origin.wait));
            let finding = loop {
                tokio::select! {
                    biased;
                    outcome = &mut current, if answer.is_none() => {
                        facts.current = classify(&outcome, is_for_content, self.silence.is_cancelled());
                        answer = Some(outcome);
                    }
                    () = self.silence.cancelled(), if matches!(facts.current, Current::Pending | Current::Overdue) => {
                        facts.current = Current::Silent;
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
                    facts.validation = stale.as_ref().map_or(Validation::Passed, validation_by_cause);
                    cause = stale;
                }
                Finding::Judged(OriginVerdict::Failed) => facts.validation = Validation::Failed,
                Finding::Judged(OriginVerdict::Answered | OriginVerdict::Unknown) => {
                    facts.validation = Validation::Passed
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
            Step::Current if facts.current != Current::Pending => pending().await,
            Step::Current => {
                sleep(wait).await;
                Finding::Overdue
            }
            Step::Search => Finding::Searched(fallback.search().await),
            Step::Validate => Finding::Validated(fallback.validate().await),
            Step::AwaitVerdict => {
                let key = fallback.index_key().unwrap_or(self.key).clone();
                Finding::Judged(self.cluster.origin_verdict(&key).await)
            }
            Step::Probe(slow) => {
                let (key, kind) = missing.expect("only a known part is probed");
                let index = fallback.index_key().unwrap_or(self.key).clone();
                tokio::select! {
                    biased;
                    probe = Box::pin(self.probe(&key, kind)) => Finding::Probed(probe),
                    true = self.passes_when_slow(slow, &index) => Finding::Probed(Probe::Passed),
                }
            }
            Step::FallBack => Finding::Served(fallback.serve().await.filter(|outcome| !is_failure(outcome))),
        }
    }

    async fn passes_when_slow(&self, slow: SlowProbe, index: &Key) -> bool {
        let overdue = sleep(self.cluster.origin_state(index).validation_timeout);
        let passes = match slow {
            SlowProbe::Passes => true,
            SlowProbe::FollowsValidation => self.cluster.origin_verdict(index).await == OriginVerdict::Answered,
            SlowProbe::IsAwaited => false,
        };
        overdue.await;
        passes
    }

    async fn probe(&self, key: &Key, kind: Missing) -> Probe {
        let mut request = self.request.clone();
        request.method = Method::GET;
        request.extensions.insert(OriginProbe);
        let silence = &CancellationToken::new();
        let exchange = Exchange { request: &request, stale: &OnceLock::new(), silence, ..self.clone() };
        let reply = if kind == Missing::Large {
            exchange.route_stored(key, Lifetime::Forever, &Method::HEAD, &[]).await
        } else {
            exchange.respond_as(key).await
        };
        // The fetch is queued or slow. Silence would have ended the request sooner.
        if matches!(reply, Err(MountError::Route(RouteError::Pending { .. }))) {
            return Probe::Passed;
        }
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
        if !self.refuses_stale() {
            self.cluster.report(self.key, Report::FellBack(facts.kind));
        }
        let _ = self.stale.set(cause.unwrap_or(if is_overdue { TIMEOUT } else { UNAVAILABLE }));
        if let (Ok(response), Kind::Earlier | Kind::Steered) = (&mut outcome, facts.kind) {
            expiry::set_max_age(response.headers_mut(), Duration::ZERO);
        }
        outcome
    }

    /// Returns whether clients may be led to older versions than the origin's last answer names.
    pub(crate) fn may_serve_older(&self) -> bool {
        self.site.fallback == IndexFallback::Held || self.cluster.origin_state(self.key).is_offline
    }

    /// Chooses among large `missing` files: one that a client has failed to get, or else the first.
    pub(crate) fn to_probe(&self, missing: &[Key]) -> Option<(Key, Missing)> {
        match missing.iter().find(|key| self.recent_failure(key).as_ref() == Some(key)) {
            Some(wanted) => Some((wanted.clone(), Missing::Wanted)),
            None => Some((missing.first()?.clone(), Missing::Large)),
        }
    }
}

fn classify<B>(outcome: &Outcome<B>, is_content: bool, is_silent: bool) -> Current {
    let is_from_origin =
        |response: &Response<B>| response.extensions().get::<ServedBy>().is_some_and(|by| by.outcome.is_from_origin());
    match outcome {
        Ok(response) if is_content && is_from_origin(response) => Current::Delivered,
        Ok(_) => Current::Cached,
        Err(MountError::Route(RouteError::Pending { .. })) if !is_silent => Current::Unfinished,
        Err(_) if is_failure(outcome) => Current::Failed,
        Err(MountError::Route(RouteError::NotFound { .. })) => Current::Absent,
        Err(_) => Current::Refused,
    }
}

/// Returns what `index` shows about the origin. The request has `waited` so long for it.
fn validation_of(index: &HeaderMap, waited: Duration) -> Validation {
    match index.get(VALIDATION) {
        Some(state) if state != FRESH => validation_by_cause(state),
        Some(_) if index.get(header::AGE).is_none_or(|age| age == "0") => Validation::Passed,
        // The age counts from the start of a slow check, which has only just been answered.
        Some(_) if waited.as_secs() > 0 => Validation::Passed,
        _ => Validation::Unknown,
    }
}

fn validation_by_cause(cause: &HeaderValue) -> Validation {
    if cause == TIMEOUT {
        Validation::Overdue
    } else if cause == DELETED {
        Validation::Deleted
    } else {
        Validation::Failed
    }
}

/// Returns why a response is stale.
pub(in crate::providers::mirror) fn staleness(headers: &HeaderMap) -> Option<HeaderValue> {
    headers.get(VALIDATION).filter(|state| *state != FRESH).cloned()
}
