//! Writes the items of a run to the pack cache as pages ask for them, and pauses git in between.
//!
//! A task reads git's output, so that the time limit also applies while a client is not reading.

use std::{
    pin::pin,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use futures::FutureExt;
use http::Response;
use tokio::{
    sync::{Notify, mpsc},
    time::timeout,
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;

use super::list::{Item, Items, List, Plan};
use crate::{
    provider::Body,
    providers::git::browse::{
        command::{TIMEOUT, timed_out},
        error::{BrowseError, Result},
        repo::{Repo, streamed},
    },
    util::body::guarded,
};

/// How long git waits for the request of another page.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// The size of a chunk. Each costs a page one read of the disk.
const CHUNK_BYTES: usize = 128 << 10;
/// How long git may be silent before the items so far are published.
const FLUSH_DELAY: Duration = Duration::from_millis(20);
/// A paused run also serves a page up to this many pages ahead, because other holders may have served the pages in between.
const GAP_PAGES_MAX: usize = 3;

/// What the writer of a run and its pages share. It is an extension of the cached response.
#[derive(Debug)]
pub(super) struct Run {
    plan: Plan,
    state: Mutex<State>,
    /// Signals that a page needs an item.
    needed: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// Where each published chunk starts.
    chunks: Vec<Position>,
    /// Where they end.
    end: Position,
    /// The highest item that a page is waiting for, and the highest end of a page.
    needed: usize,
    page_end: usize,
    outcome: Option<Outcome>,
    is_detached: bool,
}

/// The start of a chunk.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Position {
    pub(super) item: usize,
    pub(super) offset: u64,
}

/// Why a run has ended.
#[derive(Debug, Clone)]
pub(super) enum Outcome {
    /// The list has no further items.
    Complete,
    Stopped,
    Failed(BrowseError),
}

impl Run {
    /// Starts a run. Dropping the response stops git.
    pub(super) fn start(repo: Arc<Repo>, list: Arc<dyn List>, plan: Plan) -> Response<Body> {
        let end = Position { item: plan.items.start, offset: 0 };
        let run = Arc::new(Self { plan, state: Mutex::new(State { end, ..State::default() }), needed: Notify::new() });
        let (sender, chunks) = mpsc::channel(2);
        let writer = RunWriter { run: run.clone(), sender, chunk: Vec::new(), next: end.item };
        let task = AbortOnDropHandle::new(tokio::spawn(writer.write(repo, list)));
        let mut response = Response::new(guarded(streamed(ReceiverStream::new(chunks)), task));
        response.extensions_mut().insert(run);
        response
    }

    /// Returns whether the run has `item`, or will make it soon.
    pub(super) fn reaches(&self, item: usize, page_size: usize) -> bool {
        let state = self.state();
        let end = match state.outcome {
            Some(_) => state.end.item,
            None if self.plan.waits => self.plan.items.end.max(state.page_end) + GAP_PAGES_MAX * page_size + 1,
            None => self.plan.items.end,
        };
        item < end
    }

    /// Returns the start of the chunk that has `item`, or else the end of the published ones.
    pub(super) fn position_before(&self, item: usize) -> Position {
        let state = self.state();
        if item >= state.end.item {
            return state.end;
        }
        state.chunks[state.chunks.partition_point(|chunk| chunk.item <= item) - 1]
    }

    /// Asks for `item`, as part of a page that ends at `page_end`.
    pub(super) fn request(&self, item: usize, page_end: usize) {
        let mut state = self.state();
        state.needed = state.needed.max(item);
        state.page_end = state.page_end.max(page_end);
        self.needed.notify_one();
    }

    pub(super) fn outcome(&self) -> Option<Outcome> {
        self.state().outcome.clone()
    }

    /// Marks the run as one that may outlive its pages. Returns `true` the first time.
    pub(super) fn detach(&self) -> bool {
        !std::mem::replace(&mut self.state().is_detached, true)
    }

    /// Waits until a page needs an item that is not published. Cancel safe.
    async fn until_needed(&self) {
        while !self.is_needed() {
            self.needed.notified().await;
        }
    }

    fn is_needed(&self) -> bool {
        let state = self.state();
        state.needed >= state.end.item
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic under this lock")
    }
}

struct RunWriter {
    run: Arc<Run>,
    sender: mpsc::Sender<Result<Bytes>>,
    /// The items that are not published yet.
    chunk: Vec<u8>,
    /// The number of the next item.
    next: usize,
}

impl RunWriter {
    async fn write(mut self, repo: Arc<Repo>, list: Arc<dyn List>) {
        let result = self.write_items(&repo, &*list).await;
        // Items before a limit are valid. After any other failure, the request should fail over.
        if matches!(result, Ok(_) | Err(BrowseError::Limit(_) | BrowseError::TimedOut(_))) {
            self.flush().await;
        }
        self.run.state().outcome = Some(result.clone().unwrap_or_else(Outcome::Failed));
        if let Err(error) = result {
            // This keeps the run out of the cache.
            let _ = self.sender.send(Err(error)).await;
        }
    }

    async fn write_items(&mut self, repo: &Arc<Repo>, list: &dyn List) -> Result<Outcome> {
        let run = self.run.clone();
        let mut items = list.start(repo, &run.plan).await?;
        let mut end = run.plan.items.end;
        let mut bytes_max = run.plan.bytes_max;
        loop {
            let extended = timeout(TIMEOUT, self.extend(&mut *items, end, bytes_max)).await;
            if let Some(outcome) = extended.map_err(|_| timed_out())?? {
                return Ok(outcome);
            }
            let Some(job) = items.job() else { return Ok(Outcome::Stopped) };
            if !run.plan.waits {
                // Release git's permit before the page ends, or the client's next request would have a lower priority.
                job.kill();
            }
            self.flush().await;
            if !run.plan.waits || !job.pause(IDLE_TIMEOUT, run.until_needed()).await? {
                job.stop().await?;
                return Ok(Outcome::Stopped);
            }
            end = run.state().page_end;
            bytes_max = list.page_bytes_max();
        }
    }

    /// Makes the items before `end`, or `bytes_max` of them, and publishes all but the last chunk. Returns the outcome if git has no more.
    async fn extend(&mut self, items: &mut dyn Items, end: usize, bytes_max: usize) -> Result<Option<Outcome>> {
        let mut bytes = 0;
        while self.next < end && bytes < bytes_max {
            let Some(item) = self.next_item(items, end).await? else {
                let is_empty = self.next == self.run.plan.items.start;
                return Ok(Some(if is_empty { Outcome::Complete } else { Outcome::Stopped }));
            };
            item.encode(&mut self.chunk);
            bytes += item.json.len();
            self.next += 1;
            if item.is_last {
                return Ok(Some(Outcome::Complete));
            }
            let ends_page = self.next == self.run.state().page_end;
            if self.next < end && (ends_page || self.chunk.len() >= CHUNK_BYTES) {
                self.flush().await;
            }
        }
        Ok(None)
    }

    async fn next_item(&mut self, items: &mut dyn Items, end: usize) -> Result<Option<Item>> {
        let mut item = pin!(items.next(end - self.next));
        if let Some(ready) = item.as_mut().now_or_never() {
            return ready;
        }
        if let Ok(ready) = timeout(FLUSH_DELAY, &mut item).await {
            return ready;
        }
        self.flush().await;
        item.await
    }

    /// Publishes the chunk. Cancel safe.
    async fn flush(&mut self) {
        if self.chunk.is_empty() {
            return;
        }
        // If all pages have left, this task is being aborted.
        let Ok(slot) = self.sender.reserve().await else { return };
        let chunk = std::mem::take(&mut self.chunk).into_boxed_slice();
        let mut state = self.run.state();
        let start = state.end;
        state.chunks.push(start);
        state.end = Position { item: self.next, offset: start.offset + chunk.len() as u64 };
        slot.send(Ok(chunk.into()));
    }
}
