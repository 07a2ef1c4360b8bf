//! The context of a provider call that may contact the origin.
//!
//! Like a tracing span, it is task-local. The node sets it and the HTTP clients read it, so the providers in between, including
//! an application's wrappers, need not pass it on.

use std::{
    any::Any,
    cell::RefCell,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use headers::{CacheControl, HeaderMapExt};
use http::{HeaderMap, HeaderValue, header};
use http_body::{Frame, SizeHint};
use tokio_util::sync::CancellationToken;

use super::chain::{CDN_LOOP, Chain};
use crate::provider::{
    body::{self, Body},
    freshness::FRESH,
    handover::Slot,
    header_names::{AGE_MS, VALIDATION},
    silence::SilenceClock,
};

tokio::task_local! {
    static CURRENT: RefCell<OriginCall>;
}

/// One update, validation or pass-through.
#[derive(Debug, Clone, Default)]
pub(crate) struct OriginCall {
    chain: Chain,
    max_age: Option<Duration>,
    is_bypass: bool,
    upstream: UpstreamAge,
    query: Option<LongQuery>,
    handover: Option<Slot>,
    responded: Option<CancellationToken>,
    clock: SilenceClock,
    hedging: Hedging,
}

/// Whether a download that falls silent gets a second attempt.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Hedging {
    #[default]
    Off,
    Allowed,
    /// The call is one of the two attempts.
    Attempt,
}

/// A request extension: the query for the origin, if it does not fit into the key.
#[derive(Debug, Clone)]
pub(crate) struct LongQuery(pub(crate) String);

/// What an upstream tier has reported. The default stands for a real origin, which is always current.
#[derive(Debug, Clone, Default)]
pub(crate) struct UpstreamAge {
    pub(crate) age: Duration,
    /// The value of [`VALIDATION`], if the upstream could not validate its copy.
    pub(crate) stale: Option<HeaderValue>,
}

impl OriginCall {
    pub(crate) fn new(chain: Chain, max_age: Option<Duration>) -> Self {
        Self { chain, max_age, ..Self::default() }
    }

    /// Returns the context for a part of the current call, whose age is observed by itself.
    pub(crate) fn for_part() -> Self {
        let call = CURRENT.try_with(|call| call.borrow().clone()).unwrap_or_default();
        Self { upstream: UpstreamAge::default(), ..call }
    }

    /// Adds what only a client's request knows.
    pub(crate) fn for_request(self, request: &http::request::Parts) -> Self {
        Self { query: request.extensions.get().cloned(), ..self }
    }

    pub(crate) fn with_handover(self, handover: Option<Slot>) -> Self {
        Self { handover, ..self }
    }

    pub(crate) fn with_responded(self, responded: CancellationToken) -> Self {
        Self { responded: Some(responded), ..self }
    }

    pub(crate) fn with_clock(self, clock: SilenceClock) -> Self {
        Self { clock, ..self }
    }

    /// Marks a call whose downloads other requests share, so that a silent one gets a second attempt.
    pub(crate) fn hedged(self) -> Self {
        Self { hedging: Hedging::Allowed, ..self }
    }

    pub(crate) fn may_hedge() -> bool {
        CURRENT.try_with(|call| call.borrow().hedging == Hedging::Allowed).unwrap_or(false)
    }

    /// Returns whether the current call is an [attempt](Self::attempt).
    pub(crate) fn is_attempt() -> bool {
        CURRENT.try_with(|call| call.borrow().hedging == Hedging::Attempt).unwrap_or(false)
    }

    /// Runs one attempt of a hedged download as a part of the current call. It reports to `clock`.
    pub(crate) async fn attempt<T>(clock: SilenceClock, work: impl Future<Output = T>) -> T {
        let (output, upstream) = Self { clock, hedging: Hedging::Attempt, ..Self::for_part() }.run(work).await;
        Self::add_upstream(upstream);
        output
    }

    /// Returns the clock to which the HTTP client reports its waits.
    pub(crate) fn clock() -> SilenceClock {
        CURRENT.try_with(|call| call.borrow().clock.clone()).unwrap_or_default()
    }

    /// Returns whether the current call is known to have sent no request through the node's HTTP client.
    pub(crate) fn has_sent_nothing() -> bool {
        CURRENT.try_with(|call| !call.borrow().clock.has_waited()).unwrap_or(false)
    }

    pub(crate) fn long_query() -> Option<String> {
        Some(CURRENT.try_with(|call| call.borrow().query.clone()).ok()??.0)
    }

    /// Returns the token to cancel when the origin starts a long response to a validation. The validation timeout then no longer applies.
    pub(crate) fn responded() -> CancellationToken {
        CURRENT.try_with(|call| call.borrow().responded.clone()).ok().flatten().unwrap_or_default()
    }

    /// Offers `download` to the update that the current validation causes.
    pub(crate) fn offer(download: impl Any + Send) {
        if let Some(slot) = Self::handover() {
            slot.replace(Some(Box::new(download)));
        }
    }

    /// Takes what was offered to the current update.
    pub(crate) fn take_offer<T: Any>() -> Option<Box<T>> {
        Self::handover()?.replace(None)?.downcast().ok()
    }

    fn handover() -> Option<Slot> {
        CURRENT.try_with(|call| call.borrow().handover.clone()).ok()?
    }

    /// Marks a call whose response is not stored.
    pub(crate) fn bypassing(self) -> Self {
        Self { is_bypass: true, ..self }
    }

    /// Returns whether the current call accepts nothing that is cached.
    pub(crate) fn is_refresh() -> bool {
        CURRENT.try_with(|call| call.borrow().max_age == Some(Duration::ZERO)).unwrap_or(false)
    }

    /// Makes the current call accept nothing that is cached, and forgets the responses that it has had.
    pub(crate) fn restart_as_refresh() {
        let _ = CURRENT.try_with(|call| {
            let mut call = call.borrow_mut();
            call.max_age = Some(Duration::ZERO);
            call.upstream = UpstreamAge::default();
        });
    }

    pub(crate) fn is_bypass() -> bool {
        CURRENT.try_with(|call| call.borrow().is_bypass).unwrap_or(false)
    }

    /// Runs `work` in this context. Also returns the age of the oldest response that it received.
    pub(crate) async fn run<T>(self, work: impl Future<Output = T>) -> (T, UpstreamAge) {
        CURRENT.scope(RefCell::new(self), async { (work.await, Self::upstream_age()) }).await
    }

    /// Reads `body` in this context, because it may resume its download.
    pub(crate) fn scope_body(self, body: Body) -> Body {
        body::body(ScopedBody { call: self, body })
    }

    /// Adds the headers of the current call to a request. `default_max_age` applies if the call has none.
    pub(crate) fn annotate(request: &mut HeaderMap, default_max_age: Option<Duration>) {
        let call = CURRENT.try_with(|call| call.borrow().clone()).unwrap_or_default();
        request.insert(CDN_LOOP, call.chain.to_value());
        if let Some(max_age) = call.max_age.or(default_max_age) {
            request.typed_insert(CacheControl::new().with_max_age(Duration::from_secs(max_age.as_secs())));
        }
    }

    /// Records the age of a response. If it comes from a tier, this removes `Age`, which would count twice.
    pub(crate) fn observe(response: &mut HeaderMap) {
        let observed = UpstreamAge::of(response);
        if response.contains_key(AGE_MS) {
            response.remove(header::AGE);
        }
        Self::add_upstream(observed);
    }

    fn add_upstream(observed: UpstreamAge) {
        let _ = CURRENT.try_with(|call| {
            let upstream = &mut call.borrow_mut().upstream;
            upstream.age = upstream.age.max(observed.age);
            upstream.stale = observed.stale.or(upstream.stale.take());
        });
    }

    /// Continues with a response that an earlier call has received.
    pub(crate) fn resume(upstream: UpstreamAge) {
        let _ = CURRENT.try_with(|call| call.borrow_mut().upstream = upstream);
    }

    /// Returns what the current call has observed so far.
    pub(crate) fn upstream_age() -> UpstreamAge {
        CURRENT.try_with(|call| call.borrow().upstream.clone()).unwrap_or_default()
    }
}

struct ScopedBody {
    call: OriginCall,
    body: Body,
}

impl http_body::Body for ScopedBody {
    type Data = Bytes;
    type Error = <Body as http_body::Body>::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        CURRENT.sync_scope(RefCell::new(self.call.clone()), || Pin::new(&mut self.body).poll_frame(context))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Returns whether data of this `age` was confirmed by the origin during a request that has `waited` so long.
pub(crate) fn is_confirmed_within(age: Duration, waited: Duration) -> bool {
    /// The resolution of the time in a version, and of an upstream tier's age.
    const CLOCK_TICK: Duration = Duration::from_millis(1);
    age <= waited + CLOCK_TICK
}

impl UpstreamAge {
    /// Reads what [`Self::mark`] has written.
    pub(crate) fn of(response: &HeaderMap) -> Self {
        let age = response.get(AGE_MS).and_then(|age| age.to_str().ok()?.parse().ok());
        let stale = response.get(VALIDATION).filter(|state| *state != FRESH).cloned();
        Self { age: Duration::from_millis(age.unwrap_or(0)), stale }
    }

    /// Returns whether the real origin has confirmed the response during a request that has `waited` so long.
    pub(crate) fn is_current(&self, waited: Duration) -> bool {
        self.stale.is_none() && is_confirmed_within(self.age, waited)
    }

    /// Gives a response without a version the age and the staleness of the upstream's.
    pub(crate) fn mark(&self, response: &mut HeaderMap) {
        response.extend(self.stale.clone().map(|reason| (VALIDATION, reason)));
        if !self.age.is_zero() {
            response.insert(AGE_MS, u64::try_from(self.age.as_millis()).unwrap_or(u64::MAX).into());
        }
    }
}
