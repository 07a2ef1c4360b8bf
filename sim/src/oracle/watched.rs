//! A provider around the provider of a node, which reports to the oracle what the node does.
//!
//! It forwards every method that `Provider::inner` does not delegate, or no seed would take that path. `tests/tidy/wrappers.rs` checks that.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use datad_gossip::{
    key::{Key, KeyError},
    provider::{
        Body, CachedResponse, Capacity, DataVersion, EarlyListing, Freshness, Lane, Miss, PendingResponse, Provider,
        ProviderError, RequestPlan, Scope, Scoped, ScrubThrottle, ServeError, Spooled, UpdateContext, UpdateError,
        Validation,
    },
};
use futures::stream::BoxStream;
use http::{Request, Response, request::Parts};

use super::Oracle;
#[cfg(feature = "sources")]
use crate::data::mirror::blocks_of;
use crate::{
    data::builtin::{ANY_AGE, MAX_AGE},
    machine::trap::Trap,
    model::{Moment, Violation},
};

/// The time after a failed fetch in which a node has to keep the last copies of that origin.
const OUTAGE_KNOWN: std::ops::Range<Duration> = Duration::from_millis(100)..Duration::from_secs(60);
/// The manual's rule for a silent origin.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// A node starts its clock just before it calls its provider.
const TIMER_SLACK: Duration = Duration::from_millis(10);

impl Oracle {
    /// A provider that passes everything on to `inner`, observed by this oracle. `trap` is that of the machine.
    #[must_use]
    pub fn watch(&self, machine: usize, trap: Trap, inner: Arc<dyn Provider>) -> Arc<dyn Provider> {
        Arc::new(Watched {
            oracle: self.clone(),
            machine,
            trap,
            inner,
            has_disposable_keys: self.truth().data.vouches,
            outages: Mutex::default(),
            scoped_key: Mutex::default(),
        })
    }
}

struct Watched {
    oracle: Oracle,
    machine: usize,
    trap: Trap,
    inner: Arc<dyn Provider>,
    has_disposable_keys: bool,
    /// When a fetch from each origin failed, unless the node has asked an origin again since.
    outages: Mutex<BTreeMap<String, Duration>>,
    /// The key of the latest call of `scoped`, because `Scoped::scope_of` has none.
    scoped_key: Mutex<Option<Key>>,
}

/// A request to the upstream. It ends when this is dropped.
struct RunningRequest<'a> {
    oracle: &'a Oracle,
    number: u64,
    is_error: bool,
}

impl<'a> RunningRequest<'a> {
    /// With `awaits_origin`, only an explicit validation timeout ends a wait before the origin has failed.
    fn begin(oracle: &'a Oracle, awaits_origin: bool) -> Self {
        let mut truth = oracle.truth();
        let config = &truth.config;
        let is_explicit = config.validation_timeout.is_some();
        let timeout = config.validation_timeout_or_default().min(config.request_timeout / 3);
        let allowed = if awaits_origin && !is_explicit { SILENCE_MAX } else { timeout };
        let deadline = truth.clock.now() + allowed.saturating_sub(TIMER_SLACK);
        Self { oracle, number: truth.origin_requests.begin(deadline), is_error: false }
    }
}

impl Drop for RunningRequest<'_> {
    fn drop(&mut self) {
        let mut truth = self.oracle.truth();
        let now = truth.clock.now();
        truth.origin_requests.end(self.number, now, self.is_error);
    }
}

impl Watched {
    fn outages(&self) -> MutexGuard<'_, BTreeMap<String, Duration>> {
        self.outages.lock().expect("nothing panics while it holds this lock")
    }

    /// Whether the node has recently found the key's origin down, and has had the time to act on that.
    fn knows_outage(&self, key: &Key) -> bool {
        let now = self.oracle.truth().clock.now();
        let failed = self.outages().get(&self.origin_of(key)).copied();
        failed.is_some_and(|at| (at + OUTAGE_KNOWN.start..at + OUTAGE_KNOWN.end).contains(&now))
    }

    fn inner_scoped(&self, key: &Key) -> &dyn Scoped {
        self.inner.scoped(key).expect("the provider has offered scopes for this key")
    }

    fn latest_scoped(&self) -> &dyn Scoped {
        let key = self.scoped_key.lock().expect("nothing panics while it holds this lock").clone();
        self.inner_scoped(&key.expect("the node has called `scoped`"))
    }

    /// Runs a request to the upstream about `key`, and notes whether it is a reason for stale responses.
    async fn timed<T>(
        &self,
        key: &Key,
        request: impl Future<Output = Result<T, UpdateError>>,
    ) -> Result<T, UpdateError> {
        let awaits_origin = self.awaits_checks(key) || self.inner.scoped(key).is_some();
        let mut running = RunningRequest::begin(&self.oracle, awaits_origin);
        self.reach_origin()?;
        let result = request.await;
        match &result {
            Ok(_) => {}
            Err(UpdateError::NotFound) => self.oracle.truth().origin_requests.absences += 1,
            Err(_) => running.is_error = true,
        }
        result
    }

    /// Runs a scoped update. It may overlap with other updates of the key, so the limits of those do not apply.
    async fn updated_in_part(
        &self,
        key: &Key,
        update: impl Future<Output = Result<DataVersion, UpdateError>>,
    ) -> Result<DataVersion, UpdateError> {
        self.reach_origin()?;
        let version = update.await?;
        {
            let truth = self.oracle.truth();
            truth.trace.note(format!("{} updates some references of {key}", truth.names[self.machine]));
        }
        self.trap.pass(Moment::Updated).await;
        Ok(version)
    }

    /// Fails while this machine has no route to the upstream. Doing it here covers every provider.
    fn reach_origin(&self) -> Result<(), UpdateError> {
        self.outages().clear();
        if self.oracle.truth().without_origin.contains(&self.machine) {
            self.oracle.truth().origin_requests.note_failure();
            return Err(UpdateError::Unavailable("no route to the origin".into()));
        }
        Ok(())
    }
}

#[async_trait]
impl Provider for Watched {
    fn inner(&self) -> Option<&dyn Provider> {
        Some(&*self.inner)
    }

    /// Scripts draw `updaters`, and the properties count on that one pool. Only a mirror keeps its lanes, so its
    /// script needs an updater for each key and block.
    fn lane(&self, key: &Key) -> Lane {
        if self.mount_of(key).is_some() { self.inner.lane(key) } else { Lane::Updaters }
    }

    /// The properties of other providers expect each response to come from a stored copy.
    fn passes_through(&self, key: &Key) -> bool {
        self.mount_of(key).is_some()
    }

    async fn has(&self, key: &Key) -> Result<bool, ProviderError> {
        self.inner.has(key).await
    }

    fn keys(&self) -> BoxStream<'_, Result<Key, ProviderError>> {
        self.inner.keys()
    }

    async fn update(&self, key: &Key, context: UpdateContext) -> Result<(), UpdateError> {
        if context.peers().is_empty() {
            self.reach_origin()?;
        }
        let reason = context.reason();
        let is_fetch = context.peers().is_empty();
        let mut guard = self.oracle.begin(self.machine, key, self.parent_of(key).as_ref(), &context);
        #[cfg(feature = "sources")]
        let blocks = blocks_of(&*self.inner, key).await;
        let update = self.inner.update(key, context);
        // Only a mirror's fetches feed the circuit breaker.
        let outcome =
            if is_fetch && self.mount_of(key).is_some() { self.timed(key, update).await } else { update.await };
        self.oracle.ended(&mut guard, reason, &outcome);
        #[cfg(feature = "sources")]
        if is_fetch && outcome.is_ok() && blocks != blocks_of(&*self.inner, key).await {
            // The node that replaces a file forgets its old blocks, as a client would.
            let truth = &mut *self.oracle.truth();
            let now = truth.clock.now();
            truth.forgotten.extend(blocks.into_iter().map(|block| (block, now)));
        }
        match &outcome {
            _ if !is_fetch => {}
            Err(UpdateError::Unavailable(_)) => {
                self.outages().insert(self.origin_of(key), self.oracle.truth().clock.now());
            }
            _ => self.outages().clear(),
        }
        if outcome.is_ok() {
            self.trap.pass(Moment::Updated).await;
        }
        outcome
    }

    async fn verify(&self, key: &Key, reading: &ScrubThrottle) -> Result<(), ServeError> {
        let verdict = self.inner.verify(key, reading).await;
        self.oracle.truth().note_check(self.machine, key);
        verdict
    }

    async fn remove(&self, key: &Key) -> Result<(), ProviderError> {
        if self.inner.is_disposable(key) {
            // Its provider vouches for it in place of the upstream.
            self.oracle.vouched(self.machine, key);
        }
        if key.as_str().ends_with("/%62lock/1.refill/0-1") {
            // The node that has refilled a file forgets its mark, as a client would.
            let truth = &mut *self.oracle.truth();
            let now = truth.clock.now();
            truth.forgotten.insert(key.clone(), now);
        }
        let knows_outage = self.knows_outage(key);
        self.trap.pass(Moment::Removing).await;
        let removal = self.oracle.removing(self.machine, key, knows_outage);
        let removed = self.inner.remove(key).await;
        let is_there = self.inner.has(key).await.unwrap_or(removed.is_err());
        if removed.is_ok() && is_there {
            let detail =
                format!("the provider reported that it removed {key} from machine {}, but still has it", self.machine);
            self.oracle.truth().blame(Err(Violation::safety(12, detail)));
        }
        if !is_there {
            removal.done();
        }
        self.trap.pass(Moment::Removed).await;
        removed
    }

    async fn serve(&self, key: &Key, request: Request<Body>) -> Result<Response<Body>, ServeError> {
        self.oracle.truth().note_use(self.machine, key);
        self.inner.serve(key, request).await
    }

    async fn capacity(&self) -> Result<Option<Capacity>, ProviderError> {
        let capacity = self.inner.capacity().await;
        if let Ok(Some(room)) = capacity {
            self.oracle.truth().told_of_room(self.machine, room);
        }
        capacity
    }

    fn is_disposable(&self, key: &Key) -> bool {
        self.has_disposable_keys && super::removal::has_disposable_name(key) || self.inner.is_disposable(key)
    }

    async fn is_at_origin(&self, key: &Key) -> Result<Option<bool>, UpdateError> {
        let said = self.timed(key, self.inner.is_at_origin(key)).await;
        if matches!(said, Ok(Some(true))) {
            self.oracle.vouched(self.machine, key);
        }
        said
    }

    async fn head_from_origin(&self, key: &Key, request: &Parts) -> Result<Option<Response<Body>>, UpdateError> {
        self.reach_origin()?;
        self.inner.head_from_origin(key, request).await
    }

    fn freshness(&self, key: &Key, request: &Parts, body: &[u8]) -> Freshness {
        if request.headers.get(MAX_AGE).is_some_and(|age| age == ANY_AGE) {
            return Freshness::Any;
        }
        self.inner.freshness(key, request, body)
    }

    async fn validate(&self, key: &Key) -> Result<Validation, UpdateError> {
        self.timed(key, self.inner.validate(key)).await
    }

    fn request_plan(&self, uri: &http::Uri) -> Result<RequestPlan<'_>, KeyError> {
        self.inner.request_plan(uri)
    }

    fn cached(&self, key: &Key, request: &Parts) -> Option<CachedResponse> {
        let response = self.inner.cached(key, request)?;
        self.oracle.truth().note_use(self.machine, key);
        Some(response)
    }

    fn scoped(&self, key: &Key) -> Option<&dyn Scoped> {
        self.inner.scoped(key)?;
        *self.scoped_key.lock().expect("nothing panics while it holds this lock") = Some(key.clone());
        Some(self)
    }

    async fn serve_part(&self, key: &Key, request: Request<Bytes>) -> Result<Option<Response<Body>>, ServeError> {
        // A repository's request is relayed to the origin.
        if self.inner.scoped(key).is_some() && self.oracle.truth().without_origin.contains(&self.machine) {
            return Ok(None);
        }
        self.inner.serve_part(key, request).await
    }

    fn begin_response(
        &self,
        key: &Key,
        request: &Request<Bytes>,
        awaited: PendingResponse,
    ) -> Result<Response<Body>, PendingResponse> {
        self.inner.begin_response(key, request, awaited)
    }

    async fn export(&self, key: &Key, request: Request<Body>) -> Result<Response<Body>, ServeError> {
        if request.headers().contains_key("sec-purpose") {
            self.oracle.exports_in_batch(self.machine, key);
        } else {
            self.oracle.exports(key);
        }
        self.inner.export(key, request).await
    }

    fn small_export(&self, key: &Key) -> Option<&'static str> {
        self.inner.small_export(key)
    }

    fn is_cacheable(&self, request: &Parts) -> bool {
        self.inner.is_cacheable(request)
    }
}

#[async_trait]
impl Scoped for Watched {
    fn scope_of(&self, request: &Parts, body: &[u8]) -> Scope {
        self.latest_scoped().scope_of(request, body)
    }

    fn spools(&self, request: &Parts) -> bool {
        self.latest_scoped().spools(request)
    }

    async fn spool(&self, request: &mut Parts, body: Body) -> Result<Spooled, ServeError> {
        self.latest_scoped().spool(request, body).await
    }

    fn is_listing(&self, request: &Parts, body: &[u8]) -> bool {
        self.latest_scoped().is_listing(request, body)
    }

    fn explain_refusal(&self, request: &Parts, reason: &str, age: Option<Duration>) -> String {
        self.latest_scoped().explain_refusal(request, reason, age)
    }

    fn main_names(&self) -> Option<Scope> {
        self.latest_scoped().main_names()
    }

    fn can_relay(&self, key: &Key, request: &Parts) -> bool {
        self.inner_scoped(key).can_relay(key, request)
    }

    async fn early_listing(&self, key: &Key, scope: &Scope) -> EarlyListing {
        self.inner_scoped(key).early_listing(key, scope).await
    }

    fn relays_first(&self, key: &Key, request: &Parts, body: &[u8]) -> bool {
        self.inner_scoped(key).relays_first(key, request, body)
    }

    async fn miss(&self, key: &Key, request: &Parts, body: &[u8]) -> Option<Miss> {
        self.inner_scoped(key).miss(key, request, body).await
    }

    async fn fetch_wants(
        &self,
        key: &Key,
        wants: &[String],
        context: &UpdateContext,
    ) -> Result<DataVersion, UpdateError> {
        self.updated_in_part(key, self.inner_scoped(key).fetch_wants(key, wants, context)).await
    }

    async fn lacking(&self, key: &Key, parts: &[String]) -> Vec<String> {
        self.inner_scoped(key).lacking(key, parts).await
    }

    async fn validate_scope(&self, key: &Key, scope: &Scope) -> Result<Validation, UpdateError> {
        self.timed(key, self.inner_scoped(key).validate_scope(key, scope)).await
    }

    async fn update_scope(
        &self,
        key: &Key,
        scope: &Scope,
        context: &UpdateContext,
    ) -> Result<DataVersion, UpdateError> {
        self.updated_in_part(key, self.inner_scoped(key).update_scope(key, scope, context)).await
    }

    fn fetches_parts(&self, key: &Key) -> bool {
        self.inner_scoped(key).fetches_parts(key)
    }

    async fn fetch_part(&self, key: &Key, part: &str, context: &UpdateContext) -> Result<DataVersion, UpdateError> {
        self.updated_in_part(key, self.inner_scoped(key).fetch_part(key, part, context)).await
    }

    async fn is_partial(&self, key: &Key) -> bool {
        self.inner_scoped(key).is_partial(key).await
    }

    fn skipped(&self, key: &Key) -> Option<String> {
        self.inner_scoped(key).skipped(key)
    }
}
