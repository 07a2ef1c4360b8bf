//! The run of one request: which nodes it asks, what it waits for, and when it ends.
//!
//! Local holder first; then the better of two; where a request may be sent twice, a second holder
//! joins in when the first takes unusually long (Dean and Barroso, "The tail at scale", 2013) or
//! fails. If no node holds the key, the leader fetches it. If no holder can be reached, the request
//! waits and tries them again (`attempts.rs` decides), also through members that reach them
//! (`relay.rs`). What must hold: a request is at no node twice at once; no request outlives its
//! deadline, whatever its body does; a provider's answer is passed on as it is, whatever its
//! status.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use http::{HeaderValue, Request, Response, request::Parts};
use tokio::{sync::oneshot, time::Instant};
use tracing::debug;

use super::{
    attempt::{AttemptResult, attempt_at},
    better::{Whole, has_same_bytes, is_surpassed},
    failure::Failure,
    fetch_missing::{Renewed, renew},
    fetch_on_miss::{RETRY, Wanted, ensure},
    head_from_origin::preview,
    holders::{PAUSE, ranked, reachable, to_ask, until_reachable, waits_in_vain},
    prebuffer::prebuffer,
    replay::{Replay, repeats},
    resume::{Refetch, Resumable},
    served_by::{Found, ServedBy},
    stall_probe::{StallProbe, is_lost},
};
use crate::{
    core::{
        router::{Attempts, Step},
        updater::FETCH_MAX,
    },
    key::{Key, NodeName},
    net::wire::Ensured,
    provider::{AT_LEAST, AtLeast, Body, MissPolicy, SECOND_OPINION, ToHandler, version_in},
    route_error::{Attempt, AttemptError, RouteError, retry_after},
    runtime::Shared,
    util::fair_semaphore::Permit,
};

/// How often one request may have the origin asked for what the holders lack: again if the node that has it then is gone
/// before it answers.
const RENEWALS_MAX: u8 = 4;

/// How long an attempt waits for the retry budget before it asks again.
const COIN_PAUSE: Duration = Duration::from_millis(50);

/// The state of one running request.
pub(super) struct RequestAttempts {
    shared: Arc<Shared>,
    key: Key,
    parts: Parts,
    body: Replay,
    repeatable: bool,
    /// Whether another node may get it after one that refuses it.
    may_go_on: bool,
    /// Whether the request is for the rest of a response.
    is_rest: bool,
    started: Instant,
    deadline: Instant,
    attempts: Attempts,
    /// How often the origin was asked for what the holders lack.
    renewals: u8,
    /// Whether there is a second best response, and no better one can come: the retry budget is spent, or waiting is in vain.
    settles: bool,
    /// A response to use if no other holder has a better one.
    second_best: Option<(NodeName, Response<Body>)>,
    /// Receives a message, once, when the request begins to wait for a fetch.
    tells: Option<oneshot::Sender<Waiting>>,
    /// Held by a request that waits while a fetch makes progress.
    long_wait: Option<Permit<Key>>,
}

/// A request that waits for its key to be fetched, and what can be done about it meanwhile.
pub(super) struct Waiting {
    pub(super) meanwhile: MissPolicy,
    pub(super) request: Request<Bytes>,
}

/// An attempt that has ended.
struct Ended {
    node: NodeName,
    outcome: AttemptResult,
    /// Whether the retry budget paid for it.
    paid: bool,
}

/// The result of trying to start an attempt.
#[derive(PartialEq, Eq)]
enum Start {
    Done,
    /// The retry budget is spent; a new coin comes soon.
    NoCoin,
}

impl RequestAttempts {
    /// `broke_off` is the node whose response broke off, if `request` is for the rest of that.
    pub(super) async fn new(
        shared: Arc<Shared>,
        key: Key,
        request: Request<Body>,
        broke_off: Option<NodeName>,
    ) -> Result<Self, RouteError> {
        let (parts, body) = request.into_parts();
        let (repeatable, may_go_on) = repeats(shared.context.provider.as_deref(), &parts);
        let started = Instant::now();
        let deadline = started + shared.context.config.request_patience;
        let body = match tokio::time::timeout_at(deadline, Replay::new(body, may_go_on)).await {
            Ok(body) => body.map_err(|error| RouteError::Request(error.to_string()))?,
            Err(_) => return Err(RouteError::Request(format!("it did not end within {:?}", started.elapsed()))),
        };
        shared.routing.retry_budget.deposit();
        let is_rest = broke_off.is_some();
        let attempts = Attempts::new(shared.context.config.attempts, broke_off);
        let (second_best, tells, long_wait) = (None, None, None);
        Ok(Self {
            shared,
            key,
            parts,
            body,
            repeatable,
            may_go_on,
            is_rest,
            started,
            deadline,
            attempts,
            renewals: 0,
            settles: false,
            second_best,
            tells,
            long_wait,
        })
    }

    /// Has the request send a message when it begins to wait for a fetch that allows an early
    /// response.
    pub(super) fn telling(self, tells: oneshot::Sender<Waiting>) -> Self {
        Self { tells: Some(tells), ..self }
    }

    pub(super) async fn run(mut self) -> Result<Response<Body>, RouteError> {
        let found = match self.find_response().await {
            Err(error) => self.second_best.take().ok_or(error)?,
            Ok(found) => found,
        };
        Ok(self.conclude(found.0, found.1))
    }

    /// Each turn of this loop asks a node, makes one fetch, lets time pass, or ends the request.
    async fn find_response(&mut self) -> Result<(NodeName, Response<Body>), RouteError> {
        loop {
            let holders = to_ask(&self.shared, &self.key, &self.attempts, Duration::MAX);
            let step = if self.settles { Step::End } else { self.attempts.next(holders, self.body.is_there()) };
            match step {
                Step::Try(candidates) => {
                    let ranked = ranked(&self.shared, candidates);
                    if let Some(found) = self.ask_each(ranked).await? {
                        return Ok(found);
                    }
                }
                // No node has a better response, and another copy would not help either.
                _ if self.second_best.is_some() => match self.renew().await? {
                    Renewed::At(node) => {
                        if let Some(found) = self.ask_each(vec![node]).await? {
                            return Ok(found);
                        }
                    }
                    Renewed::NotHeld => self.second_best = None,
                    Renewed::Lacking => return Err(self.ended(false)),
                },
                Step::Ensure => {
                    if let Some(response) = preview(&self.shared, &self.key, &self.parts, self.deadline).await {
                        return Ok((self.shared.context.name.clone(), response));
                    }
                    let found = self.find_holders().await?;
                    if !found.is_empty()
                        && let Some(found) = self.ask_each(found).await?
                    {
                        return Ok(found);
                    }
                }
                Step::Wait(pause) => self.pause(pause).await?,
                Step::End => return Err(self.ended(false)),
            }
        }
    }

    /// Has the origin asked for what the holders lack.
    async fn renew(&mut self) -> Result<Renewed, RouteError> {
        let lacking = self.second_best.as_ref().and_then(|(_, response)| AtLeast::lacking(response.headers()));
        let Some(lacking) = lacking else { return Ok(Renewed::Lacking) };
        let is_demanded = self.parts.headers.contains_key(AT_LEAST);
        self.renewals += 1;
        let patience = self.deadline.saturating_duration_since(Instant::now());
        let holders = self.shared.lookup.holders_by_preference(&self.key);
        let renewed = match self.renewals {
            ..=RENEWALS_MAX => renew(&self.shared, &self.key, &lacking, holders, patience).await,
            _ => Err(self.ended(false)),
        };
        match renewed {
            Err(error) if !is_demanded => {
                debug!(key = %self.key, %lacking, %error, "the origin cannot be asked for it");
                return Ok(Renewed::Lacking);
            }
            Err(_) => self.second_best = None,
            Ok(_) => self.attempts = Attempts::new(self.shared.context.config.attempts, None),
        }
        self.settles = false;
        renewed
    }

    /// Lets `pause` pass, unless the deadline comes first.
    async fn pause(&mut self, pause: Duration) -> Result<(), RouteError> {
        tokio::time::sleep_until(self.deadline.min(Instant::now() + pause)).await;
        if Instant::now() >= self.deadline { Err(self.ended(true)) } else { Ok(()) }
    }

    /// Finds out whether an early response is possible while the key is fetched, and reports it.
    /// The request waits as long as a fetch may take, if that helps and not too many requests do
    /// so.
    fn begin_to_wait(&mut self) {
        let (Some(tells), Some(provider), Some(body)) =
            (self.tells.take(), &self.shared.context.provider, self.body.kept())
        else {
            return;
        };
        let mut meanwhile = provider.miss_policy(&self.key, &self.parts, body);
        if matches!(meanwhile, MissPolicy::Begin | MissPolicy::WaitOn | MissPolicy::Part { on: true }) {
            match self.shared.routing.long_waits.try_acquire(&self.key) {
                Some(place) => {
                    self.long_wait = Some(place);
                    self.deadline = self.started + FETCH_MAX;
                }
                None if matches!(meanwhile, MissPolicy::Part { .. }) => {}
                None => meanwhile = MissPolicy::Wait,
            }
        }
        if meanwhile != MissPolicy::Wait {
            let request = Request::from_parts(self.parts.clone(), body.clone());
            let _ = tells.send(Waiting { meanwhile, request });
        }
    }

    /// No node (other than those that were asked) has the key: has one fetch it. Empty if that node
    /// cannot be reached for now, or if a node that was asked can be reached again first.
    async fn find_holders(&mut self) -> Result<Vec<NodeName>, RouteError> {
        self.begin_to_wait();
        let found = self.make_a_holder().await;
        if self.long_wait.take().is_some() {
            self.deadline = Instant::now() + self.shared.context.config.request_patience;
        }
        found
    }

    async fn make_a_holder(&mut self) -> Result<Vec<NodeName>, RouteError> {
        let key = self.key.clone();
        loop {
            let (deadline, apart_from) = (self.deadline, self.attempts.tried());
            let wanted = Wanted { deadline, apart_from, ..Wanted::for_request(&key, 0) };
            let ensured = tokio::select! {
                ensured = ensure(&self.shared, &wanted) => ensured,
                holders = until_reachable(&self.shared, &key, self.attempts.unanswered()) => {
                    self.attempts.reachable_again(&holders);
                    return Ok(Vec::new());
                }
            };
            match ensured {
                Ok(Ensured::Ready(nodes)) => return Ok(self.attempts.ensured(nodes)),
                Ok(Ensured::NotFound) => return Err(RouteError::NotFound { key }),
                Ok(Ensured::Forbidden(reason)) => return Err(RouteError::Forbidden { key, reason }),
                Ok(Ensured::Failed { node, reason, retry_after_ms }) => {
                    debug!(%key, %node, %reason, "it could not be fetched");
                    self.attempts.failed(node, AttemptError::FetchFailed(reason));
                    let retry_after = Duration::from_millis(retry_after_ms.into());
                    return Err(RouteError::Failed { key, attempts: self.failures(false), retry_after });
                }
                Ok(Ensured::Later { node, reason, retry_after_ms }) => {
                    let retry_after = Duration::from_millis(retry_after_ms.into());
                    self.attempts.failed(node, AttemptError::Later { reason, after: retry_after });
                    return Err(RouteError::Failed { key, attempts: self.failures(false), retry_after });
                }
                Ok(Ensured::Pending) => return Err(RouteError::Pending { key, waited: self.started.elapsed() }),
                // Nodes disagree about the leader; soon they agree.
                Err(_) => self.pause(RETRY).await?,
            }
        }
    }

    fn failures(&mut self, timed_out: bool) -> Vec<Attempt> {
        std::mem::replace(&mut self.attempts, Attempts::new(0, None)).into_failures(timed_out)
    }

    /// The request has no response. `timed_out`: its deadline has passed.
    fn ended(&mut self, timed_out: bool) -> RouteError {
        // A node that has not answered may have what the client demands.
        let is_open = timed_out && self.parts.headers.contains_key(AT_LEAST);
        self.second_best.take_if(|(_, response)| is_open && AtLeast::lacking(response.headers()).is_some());
        let attempts = self.failures(timed_out);
        let retry_after = retry_after(&attempts);
        RouteError::Failed { key: self.key.clone(), attempts, retry_after }
    }

    /// Asks `candidates`, the next one when one fails or is slow, until one gives a response.
    /// `None` if none did.
    async fn ask_each(&mut self, candidates: Vec<NodeName>) -> Result<Option<(NodeName, Response<Body>)>, RouteError> {
        let mut waiting = VecDeque::from(candidates);
        let mut running = FuturesUnordered::new();
        let hedge_after = match self.shared.context.config.profile.hedge_after {
            // It takes as long as code of the program does.
            usual if ToHandler::is_in(&self.parts.extensions) => usual,
            usual => self.shared.routing.peer_stats.load().hedge_after(usual),
        };
        let (deadline, began) = (self.deadline, Instant::now());
        let mut start = self.start_next(&mut waiting, &running);
        while !running.is_empty() || start == Start::NoCoin {
            let is_in_vain = || waits_in_vain(&self.shared, &self.key, &self.attempts, began.elapsed());
            if self.second_best.is_some() && (running.is_empty() || waiting.is_empty() && is_in_vain()) {
                self.settles = true;
                return Ok(None);
            }
            let may_hedge = self.body.can_repeat() && self.repeatable;
            let awaits_link = waiting.is_empty() && !self.attempts.unanswered().is_empty();
            let pause = if awaits_link { hedge_after.min(PAUSE) } else { hedge_after };
            tokio::select! {
                Some(ended) = running.next() => {
                    let node = ended.node.clone();
                    if let Some(response) = self.take_in(ended).await? {
                        return Ok(Some((node, response)));
                    }
                    start = self.start_next(&mut waiting, &running);
                }
                () = tokio::time::sleep(pause), if may_hedge && !running.is_empty() => {
                    if waiting.is_empty() {
                        // Another node may have received the key meanwhile, or be reachable again.
                        self.attempts.reachable_again(&reachable(&self.shared, &self.key, self.attempts.unanswered()));
                        self.attempts.forgive_lacking();
                        let others = to_ask(&self.shared, &self.key, &self.attempts, began.elapsed());
                        waiting.extend(ranked(&self.shared, self.attempts.untried(others)));
                    }
                    start = self.start_next(&mut waiting, &running);
                }
                () = tokio::time::sleep(COIN_PAUSE), if running.is_empty() => {
                    start = self.start_next(&mut waiting, &running);
                }
                () = tokio::time::sleep_until(deadline) => return Err(self.ended(true)),
            }
        }
        Ok(None)
    }

    /// The response of an attempt, if it has one.
    async fn take_in(&mut self, ended: Ended) -> Result<Option<Response<Body>>, RouteError> {
        let Ended { node, outcome, paid } = ended;
        let is_lost = || is_lost(&self.shared, &self.key, &node, self.deadline);
        let failed = match outcome.map(|response| self.judged(response)) {
            Ok(response) if self.may_go_on && response.headers().contains_key(SECOND_OPINION) => {
                match prebuffer(response, &self.shared.context.limits, is_lost()).await {
                    Ok(response) => {
                        if self.second_best.as_ref().is_none_or(|(_, best)| is_surpassed(best, &response)) {
                            self.second_best = Some((node.clone(), response));
                        }
                        AttemptError::Refused("another holder may have a better answer".to_owned())
                    }
                    Err(error) => AttemptError::Unreachable(error.to_string()),
                }
            }
            Ok(response) if node == self.shared.context.name || !self.repeatable => return Ok(Some(response)),
            // A remote response is held back at first, so that a holder that dies now costs an
            // attempt, not the request.
            Ok(response) => match prebuffer(response, &self.shared.context.limits, is_lost()).await {
                Ok(response) => return Ok(Some(response)),
                Err(error) => AttemptError::Unreachable(error.to_string()),
            },
            Err(Failure::Node(error)) => error,
            Err(Failure::Request(reason)) => return Err(RouteError::Request(reason)),
            Err(Failure::NotSent(body, reason)) => {
                debug!(key = %self.key, %node, %reason, "not reached");
                if paid {
                    self.shared.routing.retry_budget.give_back();
                }
                self.body.put_back(body);
                self.attempts.not_sent(node, reason);
                return Ok(None);
            }
        };
        debug!(key = %self.key, %node, error = %failed, "attempt failed");
        if !self.repeatable && failed.may_have_acted() {
            // No other node gets it.
            self.body = Replay::Once(None);
        }
        self.attempts.failed(node, failed);
        Ok(None)
    }

    /// `response`, marked as incomplete if it is older than what a client of this node got last, or than what another
    /// holder has sent for this request. The rest of a response may have any age, but no other bytes than its beginning.
    fn judged(&self, mut response: Response<Body>) -> Response<Body> {
        if !self.repeatable || response.headers().contains_key(SECOND_OPINION) {
            return response;
        }
        response.extensions_mut().insert(Whole);
        let was_newer = |here| self.shared.routing.seen.is_older(&self.key, here);
        let is_old = version_in(response.headers()).is_some_and(was_newer)
            || self.second_best.as_ref().is_some_and(|(_, best)| is_surpassed(&response, best));
        let is_second_best = if self.is_rest { !has_same_bytes(&self.parts, &response) } else { is_old };
        if is_second_best {
            response.headers_mut().insert(SECOND_OPINION, HeaderValue::from_static("?1"));
        }
        response
    }

    fn start_next(
        &mut self,
        waiting: &mut VecDeque<NodeName>,
        running: &FuturesUnordered<BoxFuture<'static, Ended>>,
    ) -> Start {
        // A request that must not be sent twice goes on only if the first attempt never got it.
        let may = self.repeatable || running.is_empty();
        if !may || !self.attempts.may_start() || waiting.is_empty() || !self.body.is_there() {
            return Start::Done;
        }
        let paid = self.attempts.is_second(running.len());
        if paid && !self.shared.routing.retry_budget.withdraw(self.shared.context.uptime()) {
            debug!(key = %self.key, "no second attempt yet: too many of them already");
            return Start::NoCoin;
        }
        if let (Some(body), Some(node)) = (self.body.take(), waiting.pop_front()) {
            self.shared.routing.counts.began(self.attempts.nature(&node, running.len()));
            self.attempts.started(node.clone());
            let request = Request::from_parts(self.parts.clone(), body);
            let may_repeat = self.repeatable && self.body.can_repeat();
            let (shared, key) = (self.shared.clone(), self.key.clone());
            let attempt = async move {
                let outcome = attempt_at(&shared, &node, &key, request, may_repeat).await;
                Ended { node, outcome, paid }
            };
            running.push(attempt.boxed());
        }
        Start::Done
    }

    fn conclude(self, node: NodeName, mut response: Response<Body>) -> Response<Body> {
        let is_old = response.headers_mut().remove(SECOND_OPINION).is_some();
        let found = Found::of(is_old, self.attempts.has_ensured());
        let answered = ServedBy { node: node.clone(), found };
        // The caller passes a rest on only if it fits the beginning, and resumes it if need be.
        if !self.is_rest {
            if let Some(version) = version_in(response.headers()) {
                self.shared.routing.seen.note(&self.key, version, self.repeatable);
            }
            let stall_probe = StallProbe::after(&self.shared, &self.key, &node);
            response = Resumable::wrap(&self.parts, response, refetch(self.shared, self.key, node), stall_probe);
        }
        response.extensions_mut().insert(answered);
        response
    }
}

/// Requests the rest of a response of which `node` sent the beginning. The node that broke off last
/// is asked last.
pub(super) fn refetch(shared: Arc<Shared>, key: Key, node: NodeName) -> Refetch {
    let last = Arc::new(Mutex::new(node));
    Box::new(move |request| {
        let (shared, key, last) = (shared.clone(), key.clone(), last.clone());
        async move {
            let broke_off = last.lock().expect("no panic under this lock").clone();
            let response = send(shared, key, request, Some(broke_off)).await?;
            if let Some(answered) = response.extensions().get::<ServedBy>() {
                *last.lock().expect("no panic under this lock") = answered.node.clone();
            }
            Ok(response)
        }
        .boxed()
    })
}

/// `broke_off` is the node whose response broke off, if `request` is for the rest of that.
fn send(
    shared: Arc<Shared>,
    key: Key,
    request: Request<Body>,
    broke_off: Option<NodeName>,
) -> BoxFuture<'static, Result<Response<Body>, RouteError>> {
    async move { RequestAttempts::new(shared, key, request, broke_off).await?.run().await }.boxed()
}
