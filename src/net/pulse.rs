//! Closes idle connections, on which nothing arrives, and redundant ones.
//!
//! QUIC's idle timeout is not suitable. On a node with a high scheduling latency, it fires while the peer's packets are
//! still unread. So it is set much longer, and this module counts silence in *looks*: periodic checks of a connection's
//! count of received datagrams. A lagging runtime delays the looks too, so the timeout stretches with the lag.
//!
//! When two nodes dial each other at once, they get two connections, and each end uses one. Slow handshakes can leave more.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::{errors::code, peer::Peer, transport::QUIC_IDLE_TIMEOUTS};

/// The number of checks per idle timeout.
const LOOKS: u32 = 12;
/// A peer that has just come back from a silence may stay silent for this many times as long,
const GRACE_PER_SILENCE: u32 = 4;
/// up to this many idle timeouts.
const GRACE_MAX: u32 = 5;
/// One connection for each end.
const CONNECTIONS_PER_PEER: usize = 2;

/// The open connections of a node.
#[derive(Debug)]
pub(super) struct Pulses {
    interval: Duration,
    is_late: AtomicBool,
    all: Mutex<Vec<Watched>>,
}

#[derive(Debug)]
struct Watched {
    peer: Weak<Peer>,
    pulse: Pulse,
    /// Its count of stream frames at the last search for redundant connections.
    stream_frames: u64,
}

/// The recent silences of one connection, in looks.
#[derive(Debug, Default)]
struct Pulse {
    datagrams: u64,
    silence: u32,
    /// The silence that it is allowed because of earlier ones, if that exceeds the idle timeout.
    grace: u32,
}

impl Pulse {
    /// Records how many datagrams have arrived so far. Returns false if the peer has been silent for too long.
    fn look(&mut self, datagrams: u64) -> bool {
        if std::mem::replace(&mut self.datagrams, datagrams) == datagrams {
            self.silence += 1;
        } else {
            let earned = std::mem::take(&mut self.silence).saturating_mul(GRACE_PER_SILENCE);
            self.grace = earned.max(self.grace.saturating_sub(1)).min(LOOKS * GRACE_MAX);
        }
        self.silence < LOOKS.max(self.grace)
    }
}

impl Pulses {
    pub(super) fn new(idle_timeout: Duration) -> Self {
        Self { interval: idle_timeout / LOOKS, is_late: AtomicBool::new(false), all: Mutex::default() }
    }

    /// Begins to watch a new connection. A slow handshake counts as its first silence.
    pub(super) fn watch(&self, peer: &Arc<Peer>, handshake_time: Duration) {
        let silence = handshake_time.div_duration_f32(self.interval) as u32;
        self.all().push(Watched {
            peer: Arc::downgrade(peer),
            pulse: Pulse { silence, ..Pulse::default() },
            stream_frames: 0,
        });
    }

    /// Returns whether the runtime lags: the latest check ran at least one interval late.
    pub(super) fn is_late(&self) -> bool {
        self.is_late.load(Relaxed)
    }

    pub(super) async fn close_silent_connections(self: Arc<Self>, stop: CancellationToken) {
        let mut looked = Instant::now();
        let mut looks = 0;
        while stop.run_until_cancelled(sleep(self.interval)).await.is_some() {
            let away = std::mem::replace(&mut looked, Instant::now()).elapsed();
            self.is_late.store(away >= 2 * self.interval, Relaxed);
            // After a suspension of the process, QUIC would measure the pause as a round-trip time, and pace the connection by it.
            let was_suspended = away >= self.interval * LOOKS * QUIC_IDLE_TIMEOUTS;
            self.all().retain_mut(|Watched { peer, pulse, .. }| {
                let Some(peer) = peer.upgrade() else { return false };
                let connection = &peer.connection;
                if was_suspended || !pulse.look(connection.stats().udp_rx.datagrams) {
                    connection.close(code::SILENT, b"nothing has arrived for too long");
                }
                peer.is_open()
            });
            looks = (looks + 1) % LOOKS;
            if looks == 0 {
                self.close_surplus();
            }
        }
    }

    /// Closes the connections that neither end has used for an idle timeout, if their peer has too many.
    fn close_surplus(&self) {
        let mut by_peer = BTreeMap::<_, Vec<_>>::new();
        for watched in self.all().iter_mut() {
            let Some(peer) = watched.peer.upgrade() else { continue };
            let stats = peer.connection.stats();
            let frames = stats.frame_rx.stream + stats.frame_tx.stream;
            let is_quiet = std::mem::replace(&mut watched.stream_frames, frames) == frames;
            // This function has one reference, and the task that accepts its streams another.
            let is_unused = is_quiet && Arc::strong_count(&peer) <= 2 && !peer.awaits_replies();
            by_peer.entry(peer.name.clone()).or_default().push(is_unused.then_some(peer));
        }
        for connections in by_peer.values().filter(|connections| connections.len() > CONNECTIONS_PER_PEER) {
            for unused in connections.iter().flatten() {
                unused.connection.close(code::SUPERSEDED, b"superseded");
            }
        }
    }

    fn all(&self) -> MutexGuard<'_, Vec<Watched>> {
        self.all.lock().expect("no panic under this lock")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns after how many silent looks a connection is closed, if it has had these silences before.
    fn closed_after(silences: &[u32]) -> Option<u32> {
        let mut pulse = Pulse::default();
        for (silence, datagrams) in silences.iter().zip(0..) {
            assert!((0..*silence).all(|_| pulse.look(datagrams)) && pulse.look(datagrams + 1));
        }
        (1..1_000).find(|_| !pulse.look(silences.len() as u64))
    }

    #[test]
    fn only_a_peer_that_has_just_been_late_gets_more_than_the_idle_timeout() {
        assert_eq!(closed_after(&[3; 10]), Some(LOOKS));
        assert_eq!(closed_after(&[10]), Some(40));
        assert_eq!(closed_after(&[10, 25]), Some(LOOKS * GRACE_MAX));
        assert_eq!(closed_after(&[&[10][..], &[0; 30]].concat()), Some(LOOKS));
    }
}
