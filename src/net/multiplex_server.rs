//! Answers the calls on a peer's [shared stream](super::multiplex_client), each in a task of its own.
//!
//! Invariant: the stream is finished only when every call that was started has its replies. The peer repeats the others elsewhere.
//! Any other end resets the stream.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
};

use futures::{FutureExt, StreamExt, future::try_join_all};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;
use tracing::{Instrument, Span};

use super::{
    errors::code,
    headers,
    multiplex_pair::PIECE_BYTES,
    peer::Peer,
    peer_service::PeerService,
    wire::multiplex::{CallId, Command, PairId, Part, ServiceCall},
};
use crate::{
    key::NodeName,
    util::{
        codec::{self, CodecError, FRAME_BYTES_MAX},
        trace,
    },
};

/// The most parts in a frame, and in the queue for the next one.
const PARTS_MAX: usize = 128;

type Parts = mpsc::Sender<(CallId, Part)>;
type Queue = mpsc::Receiver<(CallId, Part)>;

/// The calls in progress.
#[derive(Default)]
struct Calls(Mutex<BTreeMap<CallId, AbortOnDropHandle<Option<()>>>>);

/// quinn finishes a stream that is dropped.
struct ResetOnDrop(quinn::SendStream);

/// The queues of the replies. They are the same if the peer has opened only one stream.
#[derive(Clone)]
struct Outgoing {
    small: Parts,
    large: Parts,
}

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
    let (small, queue) = mpsc::channel(PARTS_MAX);
    let mut outgoing = Outgoing { large: small.clone(), small };
    let mut streams = vec![(ResetOnDrop(send), queue)];
    if let Some(send) = large {
        let (large, queue) = mpsc::channel(PARTS_MAX);
        outgoing.large = large;
        streams.push((ResetOnDrop(send), queue));
    }
    let calls = Calls::default();
    tokio::select! {
        biased;
        // The peer ends its side when it waits for nothing.
        Some(ended) = peer.messages.closing.run_until_cancelled(calls.read(&inbound, peer, recv, outgoing)) => ended?,
        written = calls.write_all(&mut streams) => written?,
    }
    handling.acknowledged();
    Ok(())
}

impl Calls {
    async fn read(
        &self,
        inbound: &Arc<dyn PeerService>,
        peer: &Peer,
        mut recv: quinn::RecvStream,
        outgoing: Outgoing,
    ) -> Result<(), CodecError> {
        while let Some(commands) = codec::read_frame::<Vec<Command>>(&mut recv, FRAME_BYTES_MAX).await? {
            // A peer that reads no replies cannot start further calls.
            drop(outgoing.small.reserve().await);
            let start = |id, call, span| {
                let task = tokio::spawn(
                    reply(inbound.clone(), peer.name.clone(), id, call, outgoing.clone()).instrument(span),
                );
                self.running().insert(id, AbortOnDropHandle::new(task));
            };
            for command in commands {
                match command {
                    Command::Start(id, call) => start(id, call, Span::none()),
                    Command::StartTraced(id, call, context) => {
                        let span = trace::span!("answer", peer = %peer.name);
                        trace::continue_from(&span, &headers::map(context).unwrap_or_default());
                        start(id, call, span);
                    }
                    Command::Cancel(id) => drop(self.running().remove(&id)),
                }
                tokio::task::coop::consume_budget().await;
            }
        }
        Ok(())
    }

    /// Sends replies until no call can have another one, and waits for the peer to acknowledge them.
    async fn write_all(&self, streams: &mut [(ResetOnDrop, Queue)]) -> Result<(), CodecError> {
        try_join_all(streams.iter_mut().map(|(send, queue)| self.write(&mut send.0, queue))).await?;
        if !self.running().is_empty() {
            return Err(CodecError::Broken("a call has ended without its reply".into()));
        }
        for (send, _) in streams.iter_mut() {
            let _ = send.0.finish();
        }
        for (send, _) in streams {
            send.0.stopped().await.map_err(|error| CodecError::Broken(error.to_string()))?;
        }
        Ok(())
    }

    async fn write(&self, send: &mut quinn::SendStream, outgoing: &mut Queue) -> Result<(), CodecError> {
        while let Some(first) = outgoing.recv().await {
            if self.running().len() > 1 {
                // Other calls that are ready may add their replies.
                tokio::task::yield_now().await;
            }
            let parts: Vec<_> =
                [first].into_iter().chain(std::iter::from_fn(|| outgoing.try_recv().ok())).take(PARTS_MAX).collect();
            for (id, _) in parts.iter().filter(|(_, part)| matches!(part, Part::Last(_) | Part::Refused(_))) {
                self.running().remove(id);
            }
            codec::write_frame(send, &parts).await?;
        }
        Ok(())
    }

    fn running(&self) -> MutexGuard<'_, BTreeMap<CallId, AbortOnDropHandle<Option<()>>>> {
        self.0.lock().expect("no panic under this lock")
    }
}

async fn reply(
    inbound: Arc<dyn PeerService>,
    from: NodeName,
    id: CallId,
    call: ServiceCall,
    outgoing: Outgoing,
) -> Option<()> {
    let mut parts = &outgoing.small;
    let mut replies = match inbound.service(&from, call).await {
        Ok(replies) => replies.peekable(),
        Err(rejection) => return parts.send((id, Part::Refused(rejection))).await.ok(),
    };
    loop {
        let mut reply = replies.next().await.unwrap_or_default();
        while reply.len() > PIECE_BYTES {
            parts = &outgoing.large;
            parts.send((id, Part::Piece(reply.split_to(PIECE_BYTES)))).await.ok()?;
        }
        if std::pin::Pin::new(&mut replies).peek().now_or_never() == Some(None) {
            return parts.send((id, Part::Last(reply))).await.ok();
        }
        parts.send((id, Part::Reply(reply))).await.ok()?;
    }
}

impl Drop for ResetOnDrop {
    fn drop(&mut self) {
        let _ = self.0.reset(code::BROKEN);
    }
}
