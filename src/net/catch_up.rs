//! Lets QUIC work off its backlog on a node with a high scheduling latency.
//!
//! quinn yields after a few dozen packets. If it is next polled seconds later, gossip alone delivers more packets than it handles.

use std::{future::poll_fn, io, pin::Pin, sync::Arc, task::Poll, time::Instant};

use quinn::{AsyncTimer, AsyncUdpSocket, Runtime};

use super::pulse::Pulses;

/// How often each of quinn's tasks is polled in a row while the runtime lags; see [`Pulses::is_late`].
const LATE_POLLS: usize = 64;

#[derive(Debug)]
pub(super) struct CatchingUp {
    pub(super) runtime: Arc<dyn Runtime>,
    pub(super) pulses: Arc<Pulses>,
}

impl Runtime for CatchingUp {
    fn spawn(&self, mut task: Pin<Box<dyn Future<Output = ()> + Send>>) {
        let pulses = self.pulses.clone();
        self.runtime.spawn(Box::pin(poll_fn(move |cx| {
            let polls = if pulses.is_late() { LATE_POLLS } else { 1 };
            if (0..polls).any(|_| task.as_mut().poll(cx).is_ready()) { Poll::Ready(()) } else { Poll::Pending }
        })));
    }

    fn new_timer(&self, deadline: Instant) -> Pin<Box<dyn AsyncTimer>> {
        self.runtime.new_timer(deadline)
    }

    fn wrap_udp_socket(&self, socket: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        self.runtime.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        self.runtime.now()
    }
}
