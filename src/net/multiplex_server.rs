//! Answers the calls on a peer's [shared stream](super::multiplex_client).
//!
//! The reader hands each call to its service, which puts the reply into a queue of this stream. A writer sends what has gathered there
//! as one frame. So the stream has one task, and a call needs none.
//!
//! Invariant: the stream is finished only when every call that was started has its replies. The peer repeats the others elsewhere.
//! Any other end resets the stream.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard},
};

use foldhash::fast::FixedState;
use futures::future::try_join_all;
use hashbrown::HashMap;
use tokio::sync::Notify;
use tracing::Span;

use super::{
    batching::{Batching, is_frame_full, start_together},
    errors::code,
    headers,
    multiplex_pair::PIECE_BYTES,
    peer::Peer,
    peer_service::{PeerService, StartedCall},
    wire::multiplex::{CallId, Command, PairId, Part, ReceivedCall},
};
use crate::{
    provider::{DeferredTask, ReplyPart, ReplySink, ReturnAddress},
    util::{
        codec::{self, CodecError, FRAME_BYTES_MAX},
        trace,
    },
};

/// Backpressure: while this many reply parts are queued, no further calls are read.
const PARTS_MAX: usize = 128;

/// The calls of one stream. Only its own task uses this.
struct Calls {
    state: Mutex<State>,
    outgoing: Arc<Outgoing>,
}

struct State {
    /// A call stays until its reply has been written. Its span lasts as long.
    running: HashMap<CallId, (StartedCall, Span), FixedState>,
    is_reading: bool,
}

/// The replies that wait for their stream.
struct Outgoing {
    small: ReplyQueue,
    /// The queue for replies that are split into several pieces, if the peer has opened a second stream.
    large: Option<ReplyQueue>,
}

#[derive(Default)]
struct ReplyQueue {
    parts: Mutex<VecDeque<(CallId, Part)>>,
    batching: Batching,
    taken: Notify,
}

/// quinn finishes a stream that is dropped.
struct ResetOnDrop(quinn::SendStream);

/// Like [`answer`], once the other stream of `pair` has arrived.
pub(super) async fn answer_paired(
    inbound: Arc<dyn PeerService>,
    peer: &Peer,
    pair: PairId,
    send: quinn::SendStream,
    recv: quinn::RecvStream,
) -> Result<(), CodecError> {
    let large = tokio::select! {
        biased;
        large = peer.pairing.take(pair) => large,
        _ = send.stopped() => None,
    };
    if large.is_none() {
        return Ok(());
    }
    answer(inbound, peer, send, large, recv).await
}

pub(super) async fn answer(
    inbound: Arc<dyn PeerService>,
    peer: &Peer,
    send: quinn::SendStream,
    large: Option<quinn::SendStream>,
    recv: quinn::RecvStream,
) -> Result<(), CodecError> {
    let Some(handling) = peer.messages.admit() else { return Ok(()) };
    let outgoing = Outgoing { small: ReplyQueue::default(), large: large.is_some().then(ReplyQueue::default) };
    let state = State { running: HashMap::default(), is_reading: true };
    let calls = Calls { state: Mutex::new(state), outgoing: Arc::new(outgoing) };
    let mut streams = Vec::from_iter([send].into_iter().chain(large).map(ResetOnDrop));
    let read = async {
        let ended = peer.messages.closing.run_until_cancelled(calls.read(&*inbound, peer, recv)).await;
        calls.state().is_reading = false;
        calls.outgoing.wake_writers();
        ended
    };
    tokio::select! {
        biased;
        written = calls.write_all(&mut streams) => written?,
        // The peer finishes its side of the stream when it awaits no more replies.
        Some(ended) = read => ended?,
    }
    handling.acknowledged();
    Ok(())
}

impl Calls {
    async fn read(
        &self,
        inbound: &dyn PeerService,
        peer: &Peer,
        mut recv: quinn::RecvStream,
    ) -> Result<(), CodecError> {
        while let Some(frame) = codec::read_bytes(&mut recv, FRAME_BYTES_MAX).await? {
            let commands: Vec<Command<ReceivedCall<'_>>> = codec::decode_frame(&frame)?;
            // A peer that reads no replies cannot start further calls.
            self.outgoing.small.until_short().await;
            let mut tasks = Vec::with_capacity(commands.len());
            for command in commands {
                match command {
                    Command::Start(id, call) => tasks.extend(self.start(inbound, peer, id, call, Span::none())),
                    Command::StartTraced(id, call, context) => {
                        let span = trace::span!("answer", peer = %peer.name);
                        trace::continue_from(&span, &headers::map(context).unwrap_or_default());
                        tasks.extend(self.start(inbound, peer, id, call, span));
                    }
                    Command::Cancel(id) => {
                        let running = self.state().running.remove(&id);
                        if let Some((started, _)) = running {
                            started.cancel();
                        }
                    }
                }
                tokio::task::coop::consume_budget().await;
            }
            start_together(tasks, DeferredTask::spawn).await;
        }
        Ok(())
    }

    /// Hands a call to its service, and returns the task to spawn for it, if it needs one.
    fn start(
        &self,
        inbound: &dyn PeerService,
        peer: &Peer,
        id: CallId,
        call: ReceivedCall<'_>,
        span: Span,
    ) -> Option<DeferredTask> {
        let address = ReturnAddress { sink: self.outgoing.clone(), call: id.0 };
        let mut started = span.in_scope(|| inbound.service(&peer.name, call, address)).unwrap_or_else(|rejection| {
            self.outgoing.small.push(id, Part::Refused(rejection));
            StartedCall::default()
        });
        let task = started.accepted.task.take();
        self.state().running.insert(id, (started, span));
        task
    }

    /// Sends replies until no more can come, and waits for the peer to acknowledge them.
    async fn write_all(&self, streams: &mut [ResetOnDrop]) -> Result<(), CodecError> {
        let pairs = streams.iter_mut().zip(self.outgoing.queues());
        try_join_all(pairs.map(|(send, queue)| self.write(&mut send.0, queue))).await?;
        for send in streams.iter_mut() {
            let _ = send.0.finish();
        }
        for send in streams {
            send.0.stopped().await.map_err(|error| CodecError::Broken(error.to_string()))?;
        }
        Ok(())
    }

    async fn write(&self, send: &mut quinn::SendStream, queue: &ReplyQueue) -> Result<(), CodecError> {
        while !self.state().is_done() {
            let frame = queue.take_frame(&self.state());
            if frame.is_empty() {
                queue.batching.until_started().await;
                if self.state().running.len() > 1 {
                    queue.batching.until_complete().await;
                }
                continue;
            }
            codec::write_frame(send, &frame).await?;
            self.state().forget_answered(&frame);
        }
        self.outgoing.wake_writers();
        Ok(())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic under this lock")
    }
}

impl Drop for Calls {
    fn drop(&mut self) {
        let running = std::mem::take(&mut self.state().running);
        for (started, _) in running.into_values() {
            started.cancel();
        }
    }
}

impl State {
    fn is_done(&self) -> bool {
        !self.is_reading && self.running.is_empty()
    }

    fn forget_answered(&mut self, frame: &[(CallId, Part)]) {
        for (id, part) in frame {
            if matches!(part, Part::Last(_) | Part::Refused(_)) {
                self.running.remove(id);
            }
        }
    }
}

impl Outgoing {
    fn queues(&self) -> impl Iterator<Item = &ReplyQueue> {
        [&self.small].into_iter().chain(&self.large)
    }

    fn wake_writers(&self) {
        for queue in self.queues() {
            queue.batching.wake_writer();
        }
    }
}

impl ReplySink for Outgoing {
    fn send(&self, call: u64, part: ReplyPart) {
        match (part, &self.large) {
            (ReplyPart::Interim(interim), _) => self.small.push(CallId(call), Part::Reply(interim)),
            (ReplyPart::Last(reply), Some(large)) if reply.len() > PIECE_BYTES => {
                large.push(CallId(call), Part::Last(reply));
            }
            (ReplyPart::Last(reply), _) => self.small.push(CallId(call), Part::Last(reply)),
        }
    }
}

impl ReplyQueue {
    fn push(&self, id: CallId, part: Part) {
        let mut parts = self.parts();
        parts.push_back((id, part));
        let count = parts.len();
        drop(parts);
        self.batching.note_queued(count);
    }

    /// Takes the parts of the next frame, and drops those of cancelled calls. Large replies take turns, a piece at a time.
    fn take_frame(&self, calls: &State) -> Vec<(CallId, Part)> {
        let mut parts = self.parts();
        let mut frame = Vec::with_capacity(parts.len().min(PARTS_MAX));
        let mut bytes = 0;
        while !is_frame_full(frame.len(), bytes)
            && let Some((id, part)) = parts.pop_front()
        {
            match part {
                _ if !calls.running.contains_key(&id) => {}
                Part::Last(mut reply) if reply.len() > PIECE_BYTES => {
                    bytes += PIECE_BYTES;
                    frame.push((id, Part::Piece(reply.split_to(PIECE_BYTES))));
                    parts.push_back((id, Part::Last(reply)));
                }
                part => {
                    bytes += part.len();
                    frame.push((id, part));
                }
            }
        }
        self.taken.notify_waiters();
        frame
    }

    /// Waits until few parts are queued.
    async fn until_short(&self) {
        loop {
            let taken = self.taken.notified();
            if self.parts().len() < PARTS_MAX {
                return;
            }
            taken.await;
        }
    }

    fn parts(&self) -> MutexGuard<'_, VecDeque<(CallId, Part)>> {
        self.parts.lock().expect("no panic under this lock")
    }
}

impl Drop for ResetOnDrop {
    fn drop(&mut self) {
        let _ = self.0.reset(code::BROKEN);
    }
}
