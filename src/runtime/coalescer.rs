//! Coalesces identical concurrent requests for a remote key, and caches their response for a second.
//!
//! Two identical requests are sent at a time. Those that arrive in between share the next one.
//!
//! Invariants: a client never gets a response that was requested both before its own request arrived and before the last change
//! of the key that this node knows of. A client waits only briefly for another client's request. Large or slow responses are
//! streamed and not shared.
//!
//! **Only non-holders cache responses**, for one second or until they learn of a change. This shields holders from
//! bursts, but the cache can briefly lag behind an update. A holder calls its provider directly.

use std::{
    pin::pin,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use headers::{ContentLength, HeaderMapExt};
use http::{HeaderName, HeaderValue, Request, Response, response::Parts};
use http_body_util::StreamBody;
use tokio::time::{Instant, timeout};

use super::cache_key::CacheKey;
use crate::{
    limits::Limits,
    provider::{self, Body, header_names::USES},
    util::{body::BufferedBody, memory, single_flight::SingleFlight, ttl_map::TtlMap},
};

/// Identical requests in flight.
const CONCURRENCY: usize = 2;
/// The largest shared response, as a multiple of [`Limits::hold_back_bytes`].
const SIZE_FACTOR: usize = 4;
/// The size of the response cache, and the approximate overhead of an entry.
const CACHE_BYTES: usize = 16 << 20;
const ENTRY_BYTES: usize = 1_000;
/// How long requests skip coalescing after a response that could not be shared.
const PASS_TTL: Duration = Duration::from_secs(1);

/// The requests in flight, and their latest responses.
#[derive(Debug)]
pub(crate) struct RequestCoalescer {
    flights: SingleFlight<CacheKey, Option<(Parts, Bytes)>>,
    cache: Mutex<TtlMap<CacheKey, Cached, Instant>>,
}

/// Decides whether a response may be reused for later requests.
pub(crate) trait CacheValidator {
    /// Returns a counter that grows with each change of the key that this node learns of.
    fn changes(&self) -> u64;

    /// Returns whether the response is at least as new as those that clients have received.
    fn is_fresh(&self, response: &Parts) -> bool;
}

#[derive(Debug)]
enum Cached {
    Response {
        head: Parts,
        body: Bytes,
        /// [`CacheValidator::changes`] before the request was sent.
        changes: u64,
        expires: Instant,
        /// Hits that the holder has not been told of.
        hits: usize,
    },
    /// The response is too large or too slow to share ("hit-for-pass").
    Pass,
}

/// Removes the header that counts the clients of a request, and returns the count.
pub(crate) fn uses_of(request: &mut Request<Body>) -> usize {
    let uses = request.headers_mut().remove(USES);
    uses.and_then(|uses| uses.to_str().ok()?.parse().ok()).unwrap_or(1)
}

impl Default for RequestCoalescer {
    fn default() -> Self {
        Self {
            flights: SingleFlight::with_concurrency(CONCURRENCY),
            cache: Mutex::new(TtlMap::new(memory::scaled(CACHE_BYTES))),
        }
    }
}

impl RequestCoalescer {
    /// Returns the cached response to an identical request, if it is still valid.
    pub(crate) fn cached(&self, key: &CacheKey, validator: &impl CacheValidator) -> Option<Response<Body>> {
        let mut cache = locked(&self.cache);
        let now = Instant::now();
        let Cached::Response { head, body, changes, expires, hits } = cache.get_mut(key, now)? else { return None };
        (now < *expires && *changes == validator.changes() && validator.is_fresh(head)).then(|| {
            *hits += 1;
            Response::from_parts(head.clone(), provider::full(body.clone()))
        })
    }

    /// Returns the response of `send`, or of an identical request that is sent after this call. `send` receives a header to add
    /// if its request stands for several clients.
    ///
    /// # Errors
    /// Those of `send`. Errors are not shared.
    pub(crate) async fn share<E, F: Future<Output = Result<Response<Body>, E>>>(
        &self,
        limits: &Limits,
        key: &CacheKey,
        validator: &impl CacheValidator,
        send: impl FnOnce(Option<(HeaderName, HeaderValue)>) -> F,
    ) -> Result<Response<Body>, E> {
        if matches!(locked(&self.cache).get(key, Instant::now()), Some(Cached::Pass)) {
            return send(None).await;
        }
        let unsent = Mutex::new(Some(send));
        let mut unshared = None;
        let shared = {
            let unsent = &unsent;
            let unshared = &mut unshared;
            let mut flight = pin!(self.flights.join_next_counted(key, move |clients| async move {
                let send = locked(unsent).take()?;
                let uses = clients + self.take_hits(key);
                let changes = validator.changes();
                let buffered = match send((uses > 1).then(|| (USES, uses.into()))).await {
                    Ok(response) => self.store(limits, key, validator, changes, response).await.map_err(Ok),
                    Err(error) => Err(Err(error)),
                };
                buffered.map_err(|outcome| *unshared = Some(outcome)).ok()
            }));
            match timeout(limits.hold_back_time, &mut flight).await {
                Ok(shared) => shared,
                // The holder may hang. Only the client whose own request is in flight keeps waiting.
                Err(_) if locked(unsent).is_none() => flight.await,
                Err(_) => None,
            }
        };
        let unsent = locked(&unsent).take();
        match (shared, unsent) {
            (Some((head, body)), _) => Ok(Response::from_parts(head, provider::full(body))),
            (None, Some(send)) => send(None).await,
            (None, None) => unshared.expect("a request that was sent has an outcome"),
        }
    }

    fn take_hits(&self, key: &CacheKey) -> usize {
        match locked(&self.cache).get_mut(key, Instant::now()) {
            Some(Cached::Response { hits, .. }) => std::mem::take(hits),
            _ => 0,
        }
    }

    /// Buffers and caches `response`, or hands it back if it cannot be shared.
    async fn store(
        &self,
        limits: &Limits,
        key: &CacheKey,
        validator: &impl CacheValidator,
        changes: u64,
        response: Response<Body>,
    ) -> Result<(Parts, Bytes), Response<Body>> {
        let (head, body) = response.into_parts();
        let buffered = buffer(&head, body, limits).await;
        let mut cache = locked(&self.cache);
        let now = Instant::now();
        let overhead = 2 * key.bytes() + ENTRY_BYTES;
        match buffered {
            Ok(body) => {
                if validator.is_fresh(&head) {
                    let expires = now + limits.repeated_for;
                    let entry = Cached::Response { head: head.clone(), body: body.clone(), changes, expires, hits: 0 };
                    // The entry outlives its response, so that the next request can report the hits.
                    cache.insert_weighted(key.clone(), entry, overhead + body.len(), now, 2 * limits.repeated_for);
                }
                Ok((head, body))
            }
            Err(body) => {
                cache.insert_weighted(key.clone(), Cached::Pass, overhead, now, PASS_TTL);
                Err(Response::from_parts(head, body))
            }
        }
    }
}

/// Reads a body to its end, or hands it back if it is large, slow or broken.
async fn buffer(head: &Parts, body: Body, limits: &Limits) -> Result<Bytes, Body> {
    let bytes_max = SIZE_FACTOR * limits.hold_back_bytes;
    if head.headers.typed_get().is_some_and(|ContentLength(bytes)| bytes > bytes_max as u64) {
        return Err(body);
    }
    let mut body = BufferedBody::new(body);
    match timeout(limits.hold_back_time, body.fill(bytes_max)).await {
        Ok(Err(error)) => Err(provider::body(StreamBody::new(futures::stream::iter([Err(error)])))),
        _ => body.into_bytes(),
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no panic under this lock")
}

#[cfg(test)]
mod tests {
    use std::{
        sync::atomic::{AtomicUsize, Ordering},
        time::Duration,
    };

    use futures::future::join_all;
    use http_body_util::BodyExt;

    use super::*;

    impl CacheValidator for AtomicUsize {
        fn changes(&self) -> u64 {
            self.load(Ordering::SeqCst) as u64
        }

        fn is_fresh(&self, _: &Parts) -> bool {
            true
        }
    }

    /// What a holder has, and how often it was asked.
    #[derive(Default)]
    struct Holder {
        asked: AtomicUsize,
        uses: AtomicUsize,
        value: AtomicUsize,
    }

    impl Holder {
        async fn ask(&self, coalescer: &RequestCoalescer, name: &str, length: usize) -> Result<(usize, usize), ()> {
            let limits = Limits::default();
            let key = CacheKey::of(name);
            if let Some(response) = coalescer.cached(&key, &self.value) {
                return Self::read(response).await;
            }
            let response = coalescer.share(&limits, &key, &self.value, |uses| async move {
                self.asked.fetch_add(1, Ordering::SeqCst);
                let mut request = Request::new(provider::empty());
                request.headers_mut().extend(uses);
                self.uses.fetch_add(uses_of(&mut request), Ordering::SeqCst);
                tokio::time::sleep(Duration::from_millis(10)).await;
                let value = self.value.load(Ordering::SeqCst).to_string();
                tokio::time::sleep(Duration::from_millis(10)).await;
                Ok(Response::builder().header("value", value).body(provider::full(vec![0; length])).unwrap())
            });
            Self::read(response.await?).await
        }

        async fn read(response: Response<Body>) -> Result<(usize, usize), ()> {
            let value = response.headers()["value"].to_str().unwrap().parse().unwrap();
            Ok((value, response.into_body().collect().await.unwrap().to_bytes().len()))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_crowd_costs_a_few_requests_and_nobody_gets_what_was_there_before_they_asked() {
        let holder = Holder::default();
        let coalescer = RequestCoalescer::default();
        let asks = (0..200_u64).map(|number| {
            let holder = &holder;
            let coalescer = &coalescer;
            async move {
                tokio::time::sleep(Duration::from_millis(number)).await;
                // Each client has just seen the value change.
                let seen = holder.value.fetch_add(1, Ordering::SeqCst) + 1;
                let (value, length) = holder.ask(coalescer, "a", 10).await.unwrap();
                assert!(value >= seen && length == 10, "{value} after {seen}");
            }
        });
        join_all(asks).await;
        let asked = holder.asked.load(Ordering::SeqCst);
        assert!(asked <= 30, "{asked} requests");
        assert_eq!(holder.uses.load(Ordering::SeqCst), 200);
        assert!(!coalescer.flights.is_running(&CacheKey::of("a")));
    }

    #[tokio::test(start_paused = true)]
    async fn while_a_key_stays_as_it_is_its_holder_is_asked_once_a_second_and_told_of_all_clients() {
        let holder = Holder::default();
        let coalescer = RequestCoalescer::default();
        for _ in 0..300 {
            tokio::time::sleep(Duration::from_millis(10)).await;
            holder.ask(&coalescer, "a", 10).await.unwrap();
        }
        let asked = holder.asked.load(Ordering::SeqCst);
        let uses = holder.uses.load(Ordering::SeqCst);
        assert!(asked <= 4 && uses >= 200, "{asked} requests for {uses} clients");
    }

    #[tokio::test(start_paused = true)]
    async fn large_responses_and_different_requests_are_not_shared() {
        let holder = Holder::default();
        let coalescer = RequestCoalescer::default();
        let large = SIZE_FACTOR * Limits::default().hold_back_bytes + 1;
        let asks = (0..20).map(|number| holder.ask(&coalescer, if number % 2 == 0 { "a" } else { "b" }, large));
        assert!(join_all(asks).await.into_iter().all(|read| read.unwrap().1 == large));
        assert_eq!(holder.asked.load(Ordering::SeqCst), 20);
    }

    #[tokio::test(start_paused = true)]
    async fn nobody_waits_long_for_the_requests_of_others_if_the_holder_hangs() {
        let coalescer = RequestCoalescer::default();
        let limits = Limits::default();
        let delay = Duration::from_secs(30);
        let validator = AtomicUsize::new(0);
        let key = CacheKey::of("a");
        let began = Instant::now();
        let ask = || {
            coalescer.share(&limits, &key, &validator, |_| async {
                tokio::time::sleep(delay).await;
                Err::<Response<Body>, ()>(())
            })
        };
        assert!(join_all((0..9).map(|_| ask())).await.iter().all(Result::is_err));
        assert!(began.elapsed() <= delay + 2 * limits.hold_back_time, "{:?}", began.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn when_the_client_goes_whose_request_is_for_all_the_others_send_their_own() {
        let holder = Holder::default();
        let coalescer = RequestCoalescer::default();
        let mut first: Vec<_> = (0..3).map(|_| Box::pin(holder.ask(&coalescer, "a", 10))).collect();
        for ask in &mut first {
            assert!(futures::poll!(ask).is_pending());
        }
        let others = join_all((0..5).map(|_| holder.ask(&coalescer, "a", 10)));
        let gone = async move {
            tokio::time::sleep(Duration::from_millis(1)).await;
            drop(first);
        };
        let (others, ()) = tokio::join!(others, gone);
        assert!(others.into_iter().all(|read| read.is_ok()));
        assert!(!coalescer.flights.is_running(&CacheKey::of("a")));
    }
}
