//! Pairs a [shared stream](super::multiplex_client) with the second one that carries its large replies.
//!
//! A stream delivers in order, so a small reply would wait for all bytes that were written before it. QUIC sends the packets of two
//! streams in turns.

use std::sync::{Mutex, MutexGuard};

use tokio::sync::Notify;

use super::wire::multiplex::PairId;

/// The size from which a request or a reply counts as large. Large replies are sent in pieces of this size.
pub(super) const PIECE_BYTES: usize = 16 << 10;

/// Holds a stream for large replies until its partner arrives. A caller uses one pair at a time, so a later one replaces it.
#[derive(Debug, Default)]
pub(super) struct Pairing {
    latest: Mutex<(PairId, Option<quinn::SendStream>)>,
    arrived: Notify,
}

impl Pairing {
    pub(super) fn offer(&self, pair: PairId, stream: quinn::SendStream) {
        let mut latest = self.latest();
        if pair >= latest.0 {
            *latest = (pair, Some(stream));
            self.arrived.notify_waiters();
        }
    }

    /// Waits for the stream of `pair`. Returns `None` if the caller has gone on to another pair.
    pub(super) async fn take(&self, pair: PairId) -> Option<quinn::SendStream> {
        loop {
            let arrived = self.arrived.notified();
            {
                let mut latest = self.latest();
                if latest.0 > pair {
                    return None;
                }
                if latest.0 == pair {
                    return latest.1.take();
                }
            }
            arrived.await;
        }
    }

    fn latest(&self) -> MutexGuard<'_, (PairId, Option<quinn::SendStream>)> {
        self.latest.lock().expect("no panic under this lock")
    }
}
