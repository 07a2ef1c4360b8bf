//! QUIC's usual congestion control (CUBIC, RFC 9438), with a window that never falls below
//! [`WINDOW_MIN_BYTES`].
//!
//! While a link is cut, what a node sends counts as in flight. The usual window begins with ten
//! packets, and after a cut it is two (RFC 9002, sections 7.2 and 7.6). Gossip and calls fill that
//! within a second; then everything else waits for a timer that doubles with each loss, also when
//! the link is back.

use std::{any::Any, sync::Arc, time::Instant};

use quinn::congestion::{Controller, ControllerFactory, ControllerMetrics, CubicConfig};
use quinn_proto::RttEstimator;

/// The minimum and initial window. It exceeds what gossip and calls send to one peer before a cut connection times out,
/// and is too small to congest a data centre's network.
const WINDOW_MIN_BYTES: u64 = 64 << 10;

/// Makes the controllers of connections.
#[derive(Debug, Default)]
pub(super) struct FlooredCubic;

impl ControllerFactory for FlooredCubic {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        let mut cubic = CubicConfig::default();
        cubic.initial_window(WINDOW_MIN_BYTES);
        Box::new(Floored(Arc::new(cubic).build(now, current_mtu)))
    }
}

struct Floored(Box<dyn Controller>);

impl Controller for Floored {
    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet_number: u64) {
        self.0.on_sent(now, bytes, last_packet_number);
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, app_limited: bool, rtt: &RttEstimator) {
        self.0.on_ack(now, sent, bytes, app_limited, rtt);
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, app_limited: bool, largest_packet_num_acked: Option<u64>) {
        self.0.on_end_acks(now, in_flight, app_limited, largest_packet_num_acked);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent_congestion: bool, lost_bytes: u64) {
        self.0.on_congestion_event(now, sent, is_persistent_congestion, lost_bytes);
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.0.on_mtu_update(new_mtu);
    }

    fn window(&self) -> u64 {
        self.0.window().max(WINDOW_MIN_BYTES)
    }

    fn metrics(&self) -> ControllerMetrics {
        self.0.metrics()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self(self.0.clone_box()))
    }

    fn initial_window(&self) -> u64 {
        self.0.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_leaves_room_for_more_than_the_usual_two_packets() {
        #[expect(clippy::disallowed_methods, reason = "a moment to count from")]
        let now = Instant::now();
        let mut controller = Arc::new(FlooredCubic).build(now, 1_200);
        for _ in 0..20 {
            controller.on_congestion_event(now, now, true, 1_200);
        }
        assert_eq!(controller.window(), WINDOW_MIN_BYTES);
        assert_eq!(controller.clone_box().window(), WINDOW_MIN_BYTES);
    }
}
