//! Probes the sender of a stalled response, to find out whether it is still reachable.
//!
//! A connection over a cut link fails only at its idle timeout, which is too late if another holder could respond. A
//! stall alone proves nothing, because the origin may be slow, so the sender is probed with a short call. One late
//! reply has no effect, and the only holder of a key is never abandoned.
//!
//! A download thus leaves a silent sender within 2 s, or 3 s with the profile `wan`.
//!
//! Probes also speed up recovery. QUIC retransmits with exponential backoff (RFC 9002, section 6.2.1), so a cut of two
//! seconds could cost two more. A probe is new data, which is sent immediately, and its acknowledgement triggers the
//! retransmission.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures::{FutureExt, future::BoxFuture};
use tokio::time::{Instant, Sleep, timeout, timeout_at};

use super::holders::holders;
use crate::{
    key::{Key, NodeName},
    net::wire::calls::Progress,
    runtime::Shared,
};

/// The stall before the first probe, and between further ones.
const FIRST_LOOK: Duration = Duration::from_millis(100);
const LOOKS: Duration = Duration::from_millis(500);
/// The probe interval while waiting for the response headers.
const PROBES: Duration = Duration::from_millis(250);
/// The probe timeout, and its minimum in round trips: QUIC retransmits a lost packet after three.
const TIMEOUT: Duration = Duration::from_millis(400);
const ROUND_TRIPS: u32 = 4;

/// Resolves to false if the sender should be abandoned.
type Probe = Box<dyn Fn() -> BoxFuture<'static, bool> + Send>;

/// Watches one response.
pub(super) struct StallProbe {
    probe: Probe,
    pause: Duration,
    /// The timer of the next probe.
    waiting: Option<Pin<Box<Sleep>>>,
    probing: Option<BoxFuture<'static, bool>>,
    /// Whether the last probe timed out.
    missed: bool,
}

impl StallProbe {
    /// Watches a response for `key` that `node` sends, unless that is this node.
    pub(super) fn after(shared: &Arc<Shared>, key: &Key, node: &NodeName) -> Option<Self> {
        let shared = shared.clone();
        let key = key.clone();
        let node = node.clone();
        (node != shared.context.name).then(|| {
            Self::new(Box::new(move || {
                let shared = shared.clone();
                let key = key.clone();
                let node = node.clone();
                async move { answers(&shared, &key, &node).await || !has_another(&shared, &key, &node) }.boxed()
            }))
        })
    }

    fn new(probe: Probe) -> Self {
        Self { probe, pause: FIRST_LOOK, waiting: None, probing: None, missed: false }
    }

    /// Records that data has arrived.
    pub(super) fn reset(&mut self) {
        self.waiting = None;
        self.probing = None;
        self.missed = false;
    }

    /// Completes when the body has stalled and the sender has missed two probes.
    pub(super) fn poll_lost(&mut self, context: &mut Context<'_>) -> Poll<()> {
        loop {
            if let Some(probing) = &mut self.probing {
                let answers = ready!(probing.as_mut().poll(context));
                if answers {
                    self.reset();
                } else if self.missed {
                    self.reset();
                    return Poll::Ready(());
                } else {
                    self.missed = true;
                    self.probing = Some((self.probe)());
                    continue;
                }
            }
            let pause = self.pause;
            let waiting = self.waiting.get_or_insert_with(|| Box::pin(tokio::time::sleep(pause)));
            ready!(waiting.as_mut().poll(context));
            self.pause = LOOKS;
            self.probing = Some((self.probe)());
        }
    }
}

/// Whether `node` misses two checks in a row before `deadline`, while another node has `key`.
pub(super) async fn is_lost(shared: &Arc<Shared>, key: &Key, node: &NodeName, deadline: Instant) -> bool {
    let misses = async || has_another(shared, key, node) && !answers(shared, key, node).await;
    let misses_two = async { misses().await && misses().await };
    *node != shared.context.name && timeout_at(deadline, misses_two).await.unwrap_or(false)
}

/// Completes when `node` is declared dead, or misses two probes in a row while another node has `key`.
/// This node is never lost.
pub(super) async fn until_lost(shared: &Arc<Shared>, key: &Key, node: &NodeName) {
    if *node == shared.context.name {
        return std::future::pending().await;
    }
    let mut misses = 0;
    while misses < 2 {
        tokio::time::sleep(PROBES).await;
        let may_give_up = || has_another(shared, key, node) || !shared.lookup.view.load().is_alive(node);
        misses = if !answers(shared, key, node).await && may_give_up() { misses + 1 } else { 0 };
    }
}

/// Awaits `waits`, and probes `node` in the meantime so that lost packets are retransmitted promptly.
pub(crate) async fn probing<T>(shared: &Arc<Shared>, key: &Key, node: &NodeName, waits: impl Future<Output = T>) -> T {
    let probes = async {
        loop {
            tokio::time::sleep(PROBES).await;
            if let Ok(peer) = shared.peers.peer(node).await
                && peer.begin_probe(PROBES)
            {
                let _ = peer.call(Progress { key: key.clone() }, TIMEOUT).await;
            }
        }
    };
    tokio::select! {
        biased;
        done = waits => done,
        () = probes => unreachable!("it has no end"),
    }
}

/// Returns whether `node` replies to a probe.
async fn answers(shared: &Arc<Shared>, key: &Key, node: &NodeName) -> bool {
    let time_limit = TIMEOUT.max(shared.context.config.profile.initial_rtt * ROUND_TRIPS);
    let asked = async {
        let Ok(peer) = shared.peers.peer(node).await else { return false };
        // One call serves all requests that wait for this peer.
        if !peer.begin_probe(FIRST_LOOK) {
            while !peer.has_answered_within(FIRST_LOOK) {
                tokio::time::sleep(FIRST_LOOK / 4).await;
            }
            return true;
        }
        peer.call(Progress { key: key.clone() }, time_limit).await.map_or_else(|error| error.was_answered(), |_| true)
    };
    timeout(time_limit, asked).await.unwrap_or(false)
}

/// Whether a live node other than `sender` has `key`.
fn has_another(shared: &Shared, key: &Key, sender: &NodeName) -> bool {
    holders(shared, key).iter().any(|holder| holder != sender)
}

#[cfg(test)]
pub(super) mod testing {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    pub(in crate::request) const PAUSES: [Duration; 2] = [FIRST_LOOK, LOOKS];

    /// The sender answers the check with number `n`, counted from 0, if `answers(n)`.
    pub(in crate::request) fn answering(answers: impl Fn(usize) -> bool + Send + 'static) -> Option<StallProbe> {
        let asked = AtomicUsize::new(0);
        Some(StallProbe::new(Box::new(move || {
            let answers = answers(asked.fetch_add(1, Ordering::Relaxed));
            async move { answers }.boxed()
        })))
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::node::fixtures::{any_value, config, nodes};

    #[tokio::test]
    async fn a_sender_that_does_not_answer_is_given_up_only_if_another_node_has_the_key() {
        let [node] = nodes(config(1), [any_value()]).await;
        let key = Key::new("k").unwrap();
        let sender = NodeName::new("gone").unwrap();
        let stays = || (StallProbe::after(node.shared(), &key, &sender).unwrap().probe)();
        assert!(stays().await, "no other node has it");
        node.client().update(&key).await.unwrap();
        assert!(!stays().await, "this node has it too");
    }
}
