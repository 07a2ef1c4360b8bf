//! Clients that ask one node for the same at once, where another node has it: some requests are sent, and the
//! others share their responses.
//!
//! ```text
//!   the first two           are sent at once
//!   those who come then     wait until one of these has its response; one more is sent for all of them
//! ```
//!
//! For a moment, the last response also goes to those who come later, until this node learns of a change of the key
//! (`repeated`). The same holds for what this node has itself, if it is asked for it again and again.
//!
//! What must hold: no client gets a response that was requested before its own request arrived and before the last change
//! that this node knows; and no client waits for another one for long, whatever the holder does. Large responses are not
//! shared: they begin before they are complete.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
};

use http::{Extensions, HeaderMap, HeaderName, HeaderValue, Request, Response, header};
use http_body_util::BodyExt;
use tokio::{
    sync::{Semaphore, watch},
    time::{Instant, timeout},
};

use super::{
    cache_key::CacheKey,
    repeated::{Complete, Repeated},
};
use crate::{
    limits::Limits,
    provider::{self, Body, BodyError, Prefixed, set_aside},
};

/// For how many clients a request is, so that a holder knows how often its key is used.
const USES: HeaderName = HeaderName::from_static("x-datad-uses");
/// Equal requests that are sent at a time.
const AT_ONCE: usize = 2;
/// The length of a response that is shared, beside that of the part that is held back anyway.
const HELD_BACK: usize = 4;

/// The requests that are under way and could be shared, and the last responses.
#[derive(Debug, Default)]
pub(crate) struct Together {
    groups: Mutex<BTreeMap<CacheKey, Group>>,
    repeated: Mutex<Repeated>,
}

/// Whether a response may go to clients that come later.
pub(crate) trait Standing {
    /// How many changes of the key this node knows.
    fn changes(&self) -> u64;

    /// Whether it is as new as what clients have got before.
    fn stands(&self, fields: &HeaderMap, extensions: &Extensions) -> bool;
}

/// Equal requests.
#[derive(Debug)]
struct Group {
    clients: usize,
    /// Whether responses are too long.
    is_large: bool,
    turns: Arc<Semaphore>,
    /// The response of the next request to be sent, and how many clients wait for it besides the one that sends it.
    next: Option<watch::Receiver<Option<Complete>>>,
    waiting: usize,
}

impl Default for Group {
    fn default() -> Self {
        Self { clients: 0, is_large: false, turns: Arc::new(Semaphore::new(AT_ONCE)), next: None, waiting: 0 }
    }
}

enum Role {
    Alone,
    Sends(watch::Sender<Option<Complete>>, Arc<Semaphore>),
    Waits(watch::Receiver<Option<Complete>>),
}

/// A client of a group.
struct Client<'a> {
    all: &'a Together,
    same: CacheKey,
}

impl Drop for Client<'_> {
    fn drop(&mut self) {
        let mut groups = self.all.lock();
        let left = groups.get_mut(&self.same).map_or(1, |group| {
            group.clients -= 1;
            group.clients
        });
        if left == 0 {
            groups.remove(&self.same);
        }
    }
}

/// Takes from a request for how many clients it is.
pub(crate) fn uses_of(request: &mut Request<Body>) -> usize {
    let uses = request.headers_mut().remove(USES);
    uses.and_then(|uses| uses.to_str().ok()?.parse().ok()).unwrap_or(1)
}

impl Together {
    /// The last response to an equal request, if it was a moment ago and still is `standing`.
    pub(crate) fn repeat(&self, same: &CacheKey, standing: &impl Standing) -> Option<Response<Body>> {
        let (head, bytes) = self.repeated().get(same, standing.changes())?;
        standing.stands(&head.headers, &head.extensions).then(|| Response::from_parts(head, provider::full(bytes)))
    }

    /// The response to a request for what this node has. It may be repeated if there was an equal request a moment ago.
    ///
    /// # Errors
    /// Those of `sent`.
    pub(crate) async fn send_alone<E>(
        &self,
        limits: &Limits,
        same: &CacheKey,
        standing: &impl Standing,
        sent: impl Future<Output = Result<Response<Body>, E>>,
    ) -> Result<Response<Body>, E> {
        let (is_asked_again, changes) = (self.repeated().is_asked_again(same), standing.changes());
        let response = sent.await?;
        let may_repeat = is_asked_again && !limits.repeated_for.is_zero();
        if !may_repeat || !standing.stands(response.headers(), response.extensions()) {
            return Ok(response);
        }
        Ok(match complete(response, limits).await {
            Ok(complete) => {
                self.repeated().keep(same, &complete, changes, limits.repeated_for);
                Response::from_parts(complete.0, provider::full(complete.1))
            }
            Err(response) => response,
        })
    }

    /// The response to a request for what other nodes have: from `send`, or from an equal request that is sent later than now.
    /// `send` gets the field to add to the request, if it is for several clients.
    ///
    /// # Errors
    /// Those of `send`.
    pub(crate) async fn share<E, F: Future<Output = Result<Response<Body>, E>>>(
        &self,
        limits: &Limits,
        same: CacheKey,
        standing: &impl Standing,
        send: impl FnOnce(Option<(HeaderName, HeaderValue)>) -> F,
    ) -> Result<Response<Body>, E> {
        let role = self.enter(&same);
        let client = Client { all: self, same };
        match role {
            Role::Alone => send(None).await,
            Role::Waits(mut next) => {
                let waited = timeout(limits.hold_back_time, next.wait_for(Option::is_some)).await;
                let complete = waited.ok().and_then(Result::ok).and_then(|complete| complete.clone());
                match complete {
                    Some((head, bytes)) => Ok(Response::from_parts(head, provider::full(bytes))),
                    // The response is too long or too late, or the client has gone that sent the request.
                    None => send(None).await,
                }
            }
            Role::Sends(next, turns) => {
                // Without a turn, the request is sent all the same: the holder may hang.
                let turn = timeout(limits.hold_back_time, turns.acquire_owned()).await;
                // Clients that come from now on get a later response.
                let others = self.begin(&client.same) + self.repeated().take_uses(&client.same);
                let changes = standing.changes();
                let response = send((others > 0).then(|| (USES, HeaderValue::from(others + 1)))).await?;
                let read = complete(response, limits).await;
                drop(turn);
                match read {
                    Ok(complete) => {
                        if standing.stands(&complete.0.headers, &complete.0.extensions) {
                            self.repeated().keep(&client.same, &complete, changes, limits.repeated_for);
                        }
                        next.send_replace(Some(complete.clone()));
                        Ok(Response::from_parts(complete.0, provider::full(complete.1)))
                    }
                    Err(response) => {
                        if let Some(group) = self.lock().get_mut(&client.same) {
                            group.is_large = true;
                        }
                        Ok(response)
                    }
                }
            }
        }
    }

    fn enter(&self, same: &CacheKey) -> Role {
        let mut groups = self.lock();
        let group = match groups.get_mut(same) {
            Some(group) => group,
            None => groups.entry(same.clone()).or_default(),
        };
        group.clients += 1;
        match &group.next {
            _ if group.is_large => Role::Alone,
            // Unless the client has gone that was to send the request.
            Some(next) if next.has_changed().is_ok() => {
                group.waiting += 1;
                Role::Waits(next.clone())
            }
            _ => {
                let (sender, next) = watch::channel(None);
                (group.next, group.waiting) = (Some(next), 0);
                Role::Sends(sender, group.turns.clone())
            }
        }
    }

    /// The next request is sent now. Returns how many others wait for its response.
    fn begin(&self, same: &CacheKey) -> usize {
        let mut groups = self.lock();
        let Some(group) = groups.get_mut(same) else { return 0 };
        group.next = None;
        std::mem::take(&mut group.waiting)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<CacheKey, Group>> {
        self.groups.lock().expect("no panic under this lock")
    }

    fn repeated(&self) -> MutexGuard<'_, Repeated> {
        self.repeated.lock().expect("no panic under this lock")
    }
}

/// Reads a response to its end, unless it is long or slow.
async fn complete(response: Response<Body>, limits: &Limits) -> Result<Complete, Response<Body>> {
    let bytes_max = HELD_BACK * limits.hold_back_bytes;
    let announced =
        response.headers().get(header::CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
    if announced.is_some_and(|length: usize| length > bytes_max) {
        return Err(response);
    }
    let (head, mut body) = response.into_parts();
    let until = Instant::now() + limits.hold_back_time;
    let (mut start, mut length) = (std::collections::VecDeque::new(), 0);
    while length <= bytes_max {
        let Ok(frame) = tokio::time::timeout_at(until, body.frame()).await else { break };
        match frame {
            Some(Ok(frame)) => {
                if let Ok(data) = frame.into_data() {
                    length += data.len();
                    set_aside(&mut start, data);
                }
            }
            Some(Err(error)) => {
                let broken =
                    http_body_util::StreamBody::new(futures::stream::once(async { Err::<_, BodyError>(error) }));
                let rest = Some(provider::body(broken));
                return Err(Response::from_parts(head, provider::body(Prefixed { start, rest })));
            }
            None => {
                let bytes = if start.len() == 1 { start.pop_front() } else { None };
                let bytes = bytes.unwrap_or_else(|| start.make_contiguous().concat().into());
                return Ok((head, bytes));
            }
        }
    }
    let body = if start.is_empty() { body } else { provider::body(Prefixed { start, rest: Some(body) }) };
    Err(Response::from_parts(head, body))
}

#[cfg(test)]
mod tests {
    use std::{
        sync::atomic::{AtomicUsize, Ordering},
        time::Duration,
    };

    use futures::future::join_all;

    use super::*;

    impl Standing for AtomicUsize {
        fn changes(&self) -> u64 {
            self.load(Ordering::SeqCst) as u64
        }

        fn stands(&self, _: &HeaderMap, _: &Extensions) -> bool {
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
        async fn ask(&self, together: &Together, same: &str, length: usize) -> Result<(usize, usize), ()> {
            let limits = Limits::default();
            if let Some(response) = together.repeat(&CacheKey::of(same), &self.value) {
                return Self::read(response).await;
            }
            let response = together.share(&limits, CacheKey::of(same), &self.value, |uses| async move {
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
        let (holder, together) = (Holder::default(), Together::default());
        let asks = (0..200_u64).map(|number| {
            let (holder, together) = (&holder, &together);
            async move {
                tokio::time::sleep(Duration::from_millis(number)).await;
                // Each client has just seen the value change.
                let seen = holder.value.fetch_add(1, Ordering::SeqCst) + 1;
                let (value, length) = holder.ask(together, "a", 10).await.unwrap();
                assert!(value >= seen && length == 10, "{value} after {seen}");
            }
        });
        join_all(asks).await;
        let asked = holder.asked.load(Ordering::SeqCst);
        assert!(asked <= 30, "{asked} requests");
        assert_eq!(holder.uses.load(Ordering::SeqCst), 200);
        assert!(together.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn while_a_key_stays_as_it_is_its_holder_is_asked_once_a_second_and_told_of_all_clients() {
        let (holder, together) = (Holder::default(), Together::default());
        for _ in 0..300 {
            tokio::time::sleep(Duration::from_millis(10)).await;
            holder.ask(&together, "a", 10).await.unwrap();
        }
        let (asked, uses) = (holder.asked.load(Ordering::SeqCst), holder.uses.load(Ordering::SeqCst));
        assert!(asked <= 4 && uses >= 200, "{asked} requests for {uses} clients");
    }

    #[tokio::test(start_paused = true)]
    async fn large_responses_and_different_requests_are_not_shared() {
        let (holder, together) = (Holder::default(), Together::default());
        let large = HELD_BACK * Limits::default().hold_back_bytes + 1;
        let asks = (0..20).map(|number| holder.ask(&together, if number % 2 == 0 { "a" } else { "b" }, large));
        assert!(join_all(asks).await.into_iter().all(|read| read.unwrap().1 == large));
        assert_eq!(holder.asked.load(Ordering::SeqCst), 20);
    }

    #[tokio::test(start_paused = true)]
    async fn nobody_waits_long_for_the_requests_of_others_if_the_holder_hangs() {
        let (together, limits, patience) = (Together::default(), Limits::default(), Duration::from_secs(30));
        let standing = AtomicUsize::new(0);
        let began = Instant::now();
        let ask = || {
            together.share(&limits, CacheKey::of("a"), &standing, |_| async {
                tokio::time::sleep(patience).await;
                Err::<Response<Body>, ()>(())
            })
        };
        assert!(join_all((0..9).map(|_| ask())).await.iter().all(Result::is_err));
        assert!(began.elapsed() <= patience + 2 * limits.hold_back_time, "{:?}", began.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn when_the_client_goes_whose_request_is_for_all_the_others_send_their_own() {
        let (holder, together) = (Holder::default(), Together::default());
        let mut first: Vec<_> = (0..3).map(|_| Box::pin(holder.ask(&together, "a", 10))).collect();
        for ask in &mut first {
            assert!(futures::poll!(ask).is_pending());
        }
        let others = join_all((0..5).map(|_| holder.ask(&together, "a", 10)));
        let gone = async move {
            tokio::time::sleep(Duration::from_millis(1)).await;
            drop(first);
        };
        let (others, ()) = tokio::join!(others, gone);
        assert!(others.into_iter().all(|read| read.is_ok()));
        assert!(together.lock().is_empty());
    }
}
