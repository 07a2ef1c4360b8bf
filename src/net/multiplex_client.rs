//! Sends many calls to a peer's actors and caches over one stream.
//!
//! A call that waits then takes only memory, where a stream of its own would count towards QUIC's limit. Calls that are made
//! together also share a frame. The stream is opened by the first call, and closed when there are none.
//!
//! Large messages do not delay small ones: large requests have a multiplexer of their own, and large replies a
//! [second stream](super::multiplex_pair). There, a reply may overtake the earlier ones of its call, which are then dropped.

use std::{
    collections::VecDeque,
    fmt,
    sync::{Arc, Mutex, MutexGuard},
    task::Waker,
    time::Duration,
};

use bytes::Bytes;
use foldhash::fast::FixedState;
use futures::future::try_join;
use hashbrown::HashMap;
use tokio::time::timeout;

use super::{
    batching::{Batching, is_frame_full, start_together},
    errors::CallError,
    graceful_close::has_answered_all,
    headers::HeaderList,
    wire::{
        Rejection, StreamHeader,
        multiplex::{CallId, Command, PairId, Part, ServiceCall},
    },
};
use crate::{
    encoding::value,
    provider::{Inbox, Replies, ReplyPart},
    util::codec::{self, CodecError, FRAME_BYTES_MAX},
};

/// While calls wait, a frame is sent this often. Its acknowledgement ends QUIC's backoff after an outage.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
const REPLY_BYTES_MAX: usize = 2 * value::BYTES_MAX;

/// Outgoing calls of one connection.
pub(super) struct Multiplexer {
    streams: Streams,
    state: Mutex<State>,
    batching: Batching,
}

/// How many streams carry the replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Streams {
    One,
    Pair,
}

/// One stream of a pair.
#[derive(Clone, Copy)]
enum Lane {
    Main,
    Large,
}

#[derive(Default)]
struct State {
    last_pair: PairId,
    last_id: CallId,
    /// The last call that may have left this node.
    last_sent: CallId,
    commands: VecDeque<Command>,
    waiting: HashMap<CallId, Waiter, FixedState>,
    has_stream: bool,
    /// The number of replies in the latest frame. Their callers may be about to call again.
    last_replies: usize,
}

struct Waiter {
    inbox: Arc<Inbox<CallError>>,
    /// The start of the next reply on each [`Lane`].
    pieces: [Vec<u8>; 2],
}

type Arrival = (Arc<Inbox<CallError>>, Result<ReplyPart, CallError>);

/// Why a stream has ended without an error.
enum End {
    Idle,
    /// The peer stops, and has answered all calls that it has handled.
    Finished,
}

impl Multiplexer {
    pub(super) fn new(streams: Streams) -> Arc<Self> {
        Arc::new(Self { streams, state: Mutex::default(), batching: Batching::default() })
    }

    /// Starts a call. `trace` has its trace context, if it has one. After [`CallError::Refused`], the call was not handled.
    pub(super) fn call(
        self: &Arc<Self>,
        connection: &quinn::Connection,
        call: ServiceCall,
        trace: HeaderList,
    ) -> Replies<CallError> {
        let inbox = Inbox::new();
        let mut state = self.state();
        state.last_id.0 += 1;
        let id = state.last_id;
        state.waiting.insert(id, Waiter { inbox: inbox.clone(), pieces: Default::default() });
        let command = if trace.is_empty() { Command::Start(id, call) } else { Command::StartTraced(id, call, trace) };
        state.commands.push_back(command);
        let had_stream = std::mem::replace(&mut state.has_stream, true);
        let count = state.commands.len();
        drop(state);
        self.batching.note_queued(count);
        if !had_stream {
            tokio::spawn(self.clone().run(connection.clone()));
        }
        let multiplexer = self.clone();
        Replies::new(inbox, Some(Box::new(move || multiplexer.cancel(id))))
    }

    fn cancel(&self, id: CallId) {
        let mut state = self.state();
        if state.waiting.remove(&id).is_some() && id <= state.last_sent {
            state.commands.push_back(Command::Cancel(id));
            self.batching.note_queued(state.commands.len());
        }
    }

    pub(super) fn has_stream(&self) -> bool {
        self.state().has_stream
    }

    pub(super) fn has_calls(&self) -> bool {
        !self.state().waiting.is_empty()
    }

    async fn run(self: Arc<Self>, connection: quinn::Connection) {
        let not_handled = CallError::Refused(Rejection::Overloaded);
        let error = match self.exchange(&connection).await {
            Ok(End::Idle) => return,
            Err(error) if !has_answered_all(&connection) => error.into(),
            Ok(End::Finished) | Err(_) => not_handled.clone(),
        };
        let mut state = self.state();
        state.has_stream = false;
        state.commands.clear();
        for (id, waiter) in std::mem::take(&mut state.waiting) {
            let error = if id > state.last_sent { &not_handled } else { &error };
            waiter.inbox.put(Err(error.clone()));
        }
    }

    async fn exchange(&self, connection: &quinn::Connection) -> Result<End, CodecError> {
        let mut header = StreamHeader::Multiplex;
        let mut large = None;
        if self.streams == Streams::Pair {
            let pair = self.state().next_pair();
            let (_, recv) = open(connection, &StreamHeader::LargeReplies(pair)).await?;
            header = StreamHeader::MultiplexPaired(pair);
            large = Some(recv);
        }
        let (send, recv) = open(connection, &header).await?;
        let read_large = async {
            let Some(recv) = large else { return Ok(()) };
            self.read(Lane::Large, recv).await
        };
        tokio::select! {
            biased;
            ended = try_join(self.read(Lane::Main, recv), read_large) => ended.map(|_| End::Finished),
            // After a failed write, the replies that have arrived still count.
            Ok(()) = self.write(send) => Ok(End::Idle),
        }
    }

    async fn read(&self, lane: Lane, mut recv: quinn::RecvStream) -> Result<(), CodecError> {
        while let Some(parts) = codec::read_frame::<Vec<(CallId, Part)>>(&mut recv, FRAME_BYTES_MAX).await? {
            let arrived = self.state().receive(lane, parts)?;
            let callers = arrived.into_iter().filter_map(|(inbox, part)| inbox.put_silently(part));
            start_together(callers.collect(), Waker::wake).await;
            tokio::task::coop::consume_budget().await;
        }
        Ok(())
    }

    /// Sends the commands until no call is left.
    async fn write(&self, mut send: quinn::SendStream) -> Result<(), CodecError> {
        loop {
            let batch = self.state().take_batch();
            if batch.is_empty() {
                if timeout(PROBE_INTERVAL, self.batching.until_started()).await.is_ok() {
                    if self.state().has_several_callers() {
                        self.batching.until_complete().await;
                    }
                    continue;
                }
                if self.state().close_if_idle() {
                    return Ok(());
                }
            }
            codec::write_frame(&mut send, &batch).await?;
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic under this lock")
    }
}

async fn open(
    connection: &quinn::Connection,
    header: &StreamHeader,
) -> Result<(quinn::SendStream, quinn::RecvStream), CodecError> {
    let (mut send, recv) = connection.open_bi().await.map_err(|error| CodecError::Broken(error.to_string()))?;
    codec::write_frame(&mut send, header).await?;
    Ok((send, recv))
}

impl State {
    fn next_pair(&mut self) -> PairId {
        self.last_pair.0 += 1;
        self.last_pair
    }

    fn has_several_callers(&self) -> bool {
        self.waiting.len() > 1 || self.last_replies > 1
    }

    fn take_batch(&mut self) -> Vec<Command> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while !is_frame_full(batch.len(), bytes)
            && let Some(command) = self.commands.pop_front()
        {
            if let Command::Start(id, call) | Command::StartTraced(id, call, _) = &command {
                if !self.waiting.contains_key(id) {
                    continue;
                }
                self.last_sent = *id;
                bytes += call.path.len() + call.key.as_str().len() + call.body.len();
            }
            batch.push(command);
        }
        batch
    }

    fn close_if_idle(&mut self) -> bool {
        self.has_stream = !self.waiting.is_empty() || !self.commands.is_empty();
        !self.has_stream
    }

    /// Returns what a frame has for each caller.
    fn receive(&mut self, lane: Lane, parts: Vec<(CallId, Part)>) -> Result<Vec<Arrival>, CodecError> {
        self.last_replies = parts.len();
        let mut arrived = Vec::with_capacity(parts.len());
        for (id, part) in parts {
            let Some(waiter) = self.waiting.get_mut(&id) else { continue };
            let pieces = &mut waiter.pieces[lane as usize];
            let last = match part {
                Part::Piece(_) if pieces.len() > REPLY_BYTES_MAX => {
                    return Err(CodecError::TooLong { bytes: pieces.len(), limit: REPLY_BYTES_MAX });
                }
                Part::Piece(bytes) => {
                    pieces.extend_from_slice(&bytes);
                    continue;
                }
                Part::Reply(bytes) => {
                    arrived.push((waiter.inbox.clone(), Ok(ReplyPart::Interim(joined(pieces, bytes)))));
                    continue;
                }
                Part::Last(bytes) => Ok(ReplyPart::Last(joined(pieces, bytes))),
                Part::Refused(rejection) => Err(CallError::Refused(rejection)),
            };
            arrived.extend(self.waiting.remove(&id).map(|waiter| (waiter.inbox, last)));
        }
        Ok(arrived)
    }
}

/// Returns a reply that ends with `last`, and empties `pieces`.
fn joined(pieces: &mut Vec<u8>, last: Bytes) -> Bytes {
    if pieces.is_empty() {
        return last;
    }
    pieces.extend_from_slice(&last);
    std::mem::take(pieces).into()
}

impl fmt::Debug for Multiplexer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Multiplexer").field("streams", &self.streams).finish_non_exhaustive()
    }
}
