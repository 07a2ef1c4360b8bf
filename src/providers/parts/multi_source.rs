//! Downloads a large blob from several holders in parallel.
//!
//! ```text
//!   holder 1:  part 0, part 2 ...          in order
//!   holder 2:  part 1, part 3 ...   --->   0, 1, 2, 3 ...  --> hash, disk
//! ```
//!
//! Each holder has a few requests in flight, so faster ones serve more parts. An idle holder also gets a hedged request
//! for the part that blocks the stream. If it wins, the slow holder is dropped. This is BitTorrent's endgame mode
//! (Cohen, "Incentives Build Robustness in BitTorrent", 2003), applied throughout.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use bytes::Bytes;
use futures::{Stream, future::BoxFuture, stream};
use tokio::task::{AbortHandle, JoinSet};

use crate::{fs::PIECE_BYTES, key::NodeName, provider::UpdateError};

/// A blob of at least this size is read from several holders.
pub(crate) const BYTES_MIN: u64 = 16 * PART_BYTES;
/// The size of one request: a multiple of the checksummed piece size.
const PART_BYTES: u64 = 8 * PIECE_BYTES;
/// The maximum number of holders to read from.
const HOLDERS_MAX: usize = 4;
/// Concurrent requests per holder, to hide the round trip.
const REQUESTS_PER_HOLDER: usize = 2;
/// The size of the reorder buffer, in parts per holder.
const READ_AHEAD_PARTS: u64 = 4;
/// The maximum number of concurrent requests for one part.
const REQUESTS_PER_PART: usize = 2;

/// Fetches a range from a holder.
pub(crate) type FetchRange =
    Arc<dyn Fn(NodeName, Range<u64>) -> BoxFuture<'static, Result<Bytes, UpdateError>> + Send + Sync>;

/// Streams a blob in order. `fetch` must verify each range. Fails with the last error once all holders have failed.
pub(crate) fn read(
    holders: Vec<NodeName>,
    size: u64,
    fetch: FetchRange,
) -> impl Stream<Item = Result<Bytes, UpdateError>> + Send + Unpin {
    let plan = Plan::new(holders.len().min(HOLDERS_MAX), size.div_ceil(PART_BYTES));
    let download =
        Download { holders, size, fetch, plan, in_flight: JoinSet::new(), aborts: BTreeMap::new(), error: None };
    Box::pin(stream::try_unfold(download, |mut download| async move {
        Ok(download.next().await?.map(|bytes| (bytes, download)))
    }))
}

struct Download {
    holders: Vec<NodeName>,
    size: u64,
    fetch: FetchRange,
    plan: Plan,
    in_flight: JoinSet<(Request, Result<Bytes, UpdateError>)>,
    aborts: BTreeMap<Request, AbortHandle>,
    /// The most recent failure.
    error: Option<UpdateError>,
}

impl Download {
    async fn next(&mut self) -> Result<Option<Bytes>, UpdateError> {
        loop {
            while let Some(request) = self.plan.next() {
                let begin = request.part * PART_BYTES;
                let requested =
                    (self.fetch)(self.holders[request.holder].clone(), begin..self.size.min(begin + PART_BYTES));
                self.aborts.insert(request, self.in_flight.spawn(async move { (request, requested.await) }));
            }
            if let Some(bytes) = self.plan.take() {
                return Ok(Some(bytes));
            }
            if self.plan.is_over() {
                return Ok(None);
            }
            let (request, outcome) = match self.in_flight.join_next().await {
                Some(Ok(ended)) => ended,
                // It was aborted.
                Some(Err(_)) => continue,
                None => {
                    let nobody = || UpdateError::Unavailable("all holders failed".to_owned());
                    return Err(self.error.take().unwrap_or_else(nobody));
                }
            };
            self.aborts.remove(&request);
            match outcome {
                Ok(bytes) => {
                    for obsolete in self.plan.arrived(request, bytes) {
                        self.aborts.remove(&obsolete).iter().for_each(AbortHandle::abort);
                    }
                }
                Err(error) => {
                    tracing::debug!(holder = %self.holders[request.holder], %error, "holder failed; using the others");
                    self.plan.failed(request.holder);
                    self.error = Some(error);
                }
            }
        }
    }
}

/// A request for one part to one holder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Request {
    part: u64,
    holder: usize,
    /// Whether another holder already has a request for this part.
    is_hedge: bool,
}

/// Which part to request from which holder. Pure.
#[derive(Debug)]
struct Plan {
    /// The total number of parts.
    parts: u64,
    /// The next part to yield.
    first: u64,
    /// The first part that has not been requested.
    new: u64,
    /// Parts to retry.
    retries: BTreeSet<u64>,
    /// Holders that have not failed.
    holders: BTreeSet<usize>,
    in_flight: BTreeSet<Request>,
    arrived: BTreeMap<u64, Bytes>,
}

impl Plan {
    fn new(holders: usize, parts: u64) -> Self {
        let (retries, in_flight, arrived) = Default::default();
        Self { parts, first: 0, new: 0, retries, holders: (0..holders).collect(), in_flight, arrived }
    }

    /// Chooses the next request and records it as in flight.
    fn next(&mut self) -> Option<Request> {
        let busy = |holder: &usize| self.in_flight.iter().filter(|request| request.holder == *holder).count();
        let (count, holder) = self.holders.iter().map(|holder| (busy(holder), *holder)).min()?;
        let (part, is_hedge) = if count >= REQUESTS_PER_HOLDER {
            return None;
        } else if let Some(part) = self.retries.pop_first() {
            (part, false)
        } else if self.new < self.parts.min(self.first + READ_AHEAD_PARTS * self.holders.len() as u64) {
            self.new += 1;
            (self.new - 1, false)
        } else if count == 0 && (1..REQUESTS_PER_PART).contains(&self.requested(self.first)) {
            (self.first, true)
        } else {
            return None;
        };
        let request = Request { part, holder, is_hedge };
        self.in_flight.insert(request);
        Some(request)
    }

    /// Removes the requests that match `ends`.
    fn end(&mut self, ends: impl Fn(&Request) -> bool) -> Vec<Request> {
        let ended = self.in_flight.iter().filter(|request| ends(request)).copied().collect();
        self.in_flight.retain(|request| !ends(request));
        ended
    }

    /// Counts the requests in flight for this part.
    fn requested(&self, part: u64) -> usize {
        self.in_flight.iter().filter(|request| request.part == part).count()
    }

    /// Records that a part has arrived. Returns the requests that are obsolete now.
    fn arrived(&mut self, Request { part, is_hedge, .. }: Request, bytes: Bytes) -> Vec<Request> {
        let mut obsolete: Vec<Request> = self.end(|request| request.part == part);
        self.retries.remove(&part);
        if part >= self.first {
            self.arrived.insert(part, bytes);
        }
        if let Some(slow) = obsolete.iter().find(|request| is_hedge && !request.is_hedge).map(|slow| slow.holder) {
            obsolete.extend(self.in_flight.iter().filter(|request| request.holder == slow));
            self.failed(slow);
        }
        obsolete
    }

    /// Drops a failed or slow holder and requeues its parts.
    fn failed(&mut self, holder: usize) {
        self.holders.remove(&holder);
        let lost = self.end(|request| request.holder == holder);
        let missing =
            |part: &u64| *part >= self.first && !self.arrived.contains_key(part) && self.requested(*part) == 0;
        let missing: Vec<u64> = lost.iter().map(|request| request.part).filter(missing).collect();
        self.retries.extend(missing);
    }

    /// Returns the next part in order, if it is there.
    fn take(&mut self) -> Option<Bytes> {
        let bytes = self.arrived.remove(&self.first)?;
        self.first += 1;
        Some(bytes)
    }

    fn is_over(&self) -> bool {
        self.first == self.parts
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::atomic::{AtomicU64, Ordering},
        time::Duration,
    };

    use futures::{FutureExt, TryStreamExt};
    use proptest::prelude::*;
    use tokio::time::Instant;

    use super::*;

    fn names(count: usize) -> Vec<NodeName> {
        (0..count).map(|number| NodeName::new(format!("n{number}")).unwrap()).collect()
    }

    /// Reads `parts` parts. `pace`: the bytes that each holder sends in a second; 0: it never answers. Returns how long
    /// that took, and the bytes that each has sent.
    async fn reads(parts: u64, pace: &[u64]) -> (Duration, Vec<u64>) {
        let pace: Arc<[u64]> = pace.into();
        let sent: Arc<[AtomicU64]> = pace.iter().map(|_| AtomicU64::new(0)).collect();
        let free: Arc<[tokio::sync::Mutex<()>]> = pace.iter().map(|_| tokio::sync::Mutex::default()).collect();
        let size = parts * PART_BYTES - 7;
        let counted = sent.clone();
        let fetch: FetchRange = Arc::new(move |holder, range| {
            let number: usize = holder.as_str()[1..].parse().unwrap();
            let pace = pace.clone();
            let sent = counted.clone();
            let free = free.clone();
            async move {
                if pace[number] == 0 {
                    return std::future::pending().await;
                }
                let bytes = range.end - range.start;
                let _one_after_another = free[number].lock().await;
                tokio::time::sleep(Duration::from_secs_f64(bytes as f64 / pace[number] as f64)).await;
                sent[number].fetch_add(bytes, Ordering::Relaxed);
                Ok(Bytes::copy_from_slice(&range.start.to_be_bytes()))
            }
            .boxed()
        });
        let begun = Instant::now();
        let read: Vec<Bytes> = read(names(sent.len()), size, fetch).try_collect().await.unwrap();
        let expected: Vec<Bytes> =
            (0..parts).map(|part| Bytes::copy_from_slice(&(part * PART_BYTES).to_be_bytes())).collect();
        assert_eq!(read, expected, "all parts, in order");
        (begun.elapsed(), sent.iter().map(|sent| sent.load(Ordering::Relaxed)).collect())
    }

    #[tokio::test(start_paused = true)]
    async fn three_holders_are_almost_three_times_as_fast_as_one() {
        let pace = 20 << 20;
        let (one, _) = reads(1_024, &[pace]).await;
        let (three, sent) = reads(1_024, &[pace; 3]).await;
        assert!(one.as_secs_f64() / three.as_secs_f64() > 2.9, "{one:?}, {three:?}");
        assert!(sent.iter().sum::<u64>() <= 1_026 * PART_BYTES, "{sent:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_holder_that_is_slow_or_hangs_delays_the_others_little() {
        let pace = 20 << 20;
        let (both, _) = reads(256, &[pace; 2]).await;
        for other in [0, pace / 100] {
            let (took, _) = reads(256, &[pace, other, pace]).await;
            assert!(took < both + both / 10, "{took:?}, {both:?} without the slow one");
        }
    }

    #[tokio::test]
    async fn parts_of_a_holder_that_fails_come_from_the_others_and_the_last_failure_is_reported() {
        let fetch = |is_good: fn(&str) -> bool| -> FetchRange {
            Arc::new(move |holder, range| {
                let respond = if is_good(holder.as_str()) || range.start == 0 {
                    Ok(Bytes::from_static(b"x"))
                } else {
                    Err(UpdateError::Unavailable(holder.to_string()))
                };
                std::future::ready(respond).boxed()
            })
        };
        let read = async |fetch| read(names(3), 40 * PART_BYTES, fetch).try_collect::<Vec<Bytes>>().await;
        assert_eq!(read(fetch(|name| name == "n1")).await.unwrap().len(), 40);
        assert!(matches!(read(fetch(|_| false)).await, Err(UpdateError::Unavailable(_))));
    }

    proptest! {
        #[test]
        fn every_part_arrives_whatever_the_order_of_answers_and_failures(
            steps in proptest::collection::vec((any::<prop::sample::Index>(), 0..10u8), 300),
        ) {
            let mut plan = Plan::new(4, 30);
            let mut taken = 0;
            let mut in_flight = Vec::new();
            for (which, outcome) in steps {
                while plan.take().is_some() {
                    taken += 1;
                }
                while let Some(request) = plan.next() {
                    prop_assert!(plan.requested(request.part) <= REQUESTS_PER_PART && request.part < 30);
                    in_flight.push(request);
                }
                if plan.is_over() {
                    break;
                }
                let request: Request = in_flight.remove(which.index(in_flight.len()));
                if outcome == 0 && plan.holders.len() > 1 {
                    plan.failed(request.holder);
                    in_flight.retain(|other| other.holder != request.holder);
                } else {
                    let obsolete = plan.arrived(request, Bytes::new());
                    in_flight.retain(|other| !obsolete.contains(other));
                }
            }
            prop_assert_eq!(taken, 30);
        }
    }
}
