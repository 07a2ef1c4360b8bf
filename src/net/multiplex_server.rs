//! Answers the calls on a peer's [shared stream](super::multiplex_client), each in a task of its own.
//!
//! Invariant: the stream is finished only when every call that was started has its replies. The peer repeats the others elsewhere.
//! Any other end resets the stream.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
};

use futures::{FutureExt, StreamExt};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use super::{
    errors::code,
    peer::Peer,
    peer_service::PeerService,
    wire::multiplex::{CallId, Command, Part, ServiceCall},
};
use crate::{
    key::NodeName,
    util::codec::{self, CodecError, FRAME_BYTES_MAX},
};

/// Large replies are sent in pieces of this size, so that small ones can pass them.
const PIECE_BYTES: usize = 16 << 10;
/// The most parts in a frame, and in the queue for the next one.
const PARTS_MAX: usize = 128;

type Parts = mpsc::Sender<(CallId, Part)>;

/// The calls in progress.
#[derive(Default)]
struct Calls(Mutex<BTreeMap<CallId, AbortOnDropHandle<Option<()>>>>);

/// quinn finishes a stream that is dropped.
struct ResetOnDrop(quinn::SendStream);

pub(super) async fn answer(
    inbound: Arc<dyn PeerService>,
    peer: &Peer,
    send: quinn::SendStream,
    recv: quinn::RecvStream,
) -> Result<(), CodecError> {
    let Some(handling) = peer.messages.admit() else { return Ok(()) };
    let mut send = ResetOnDrop(send);
    let calls = Calls::default();
    let (parts, outgoing) = mpsc::channel(PARTS_MAX);
    tokio::select! {
        biased;
        // The peer ends its side when it waits for nothing.
        Some(ended) = peer.messages.closing.run_until_cancelled(calls.read(&inbound, peer, recv, parts)) => ended?,
        written = calls.write(&mut send.0, outgoing) => written?,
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
        parts: Parts,
    ) -> Result<(), CodecError> {
        while let Some(commands) = codec::read_frame::<Vec<Command>>(&mut recv, FRAME_BYTES_MAX).await? {
            // A peer that reads no replies cannot start further calls.
            drop(parts.reserve().await);
            for command in commands {
                match command {
                    Command::Start(id, call) => {
                        let task = tokio::spawn(reply(inbound.clone(), peer.name.clone(), id, call, parts.clone()));
                        self.running().insert(id, AbortOnDropHandle::new(task));
                    }
                    Command::Cancel(id) => drop(self.running().remove(&id)),
                }
                tokio::task::coop::consume_budget().await;
            }
        }
        Ok(())
    }

    /// Sends replies until no call can have another one, and waits for the peer to acknowledge them.
    async fn write(
        &self,
        send: &mut quinn::SendStream,
        mut outgoing: mpsc::Receiver<(CallId, Part)>,
    ) -> Result<(), CodecError> {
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
        if !self.running().is_empty() {
            return Err(CodecError::Broken("a call has ended without its reply".into()));
        }
        let _ = send.finish();
        send.stopped().await.map(drop).map_err(|error| CodecError::Broken(error.to_string()))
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
    parts: Parts,
) -> Option<()> {
    let mut replies = match inbound.service(&from, call).await {
        Ok(replies) => replies.peekable(),
        Err(rejection) => return parts.send((id, Part::Refused(rejection))).await.ok(),
    };
    loop {
        let mut reply = replies.next().await.unwrap_or_default();
        while reply.len() > PIECE_BYTES {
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
