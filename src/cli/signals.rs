//! Signal handling. SIGTERM and SIGINT stop the node, and SIGHUP reloads it. SIGUSR1 and SIGUSR2, which would kill it
//! by default, are logged and ignored.

use std::{
    io::{self, Read},
    sync::Arc,
};

use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::{Notify, oneshot},
};
use tracing::info;

/// The signal handlers, installed on creation.
pub(crate) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
    user1: Signal,
    user2: Signal,
    /// Whether SIGTERM has arrived, which service managers send, unlike people at a terminal.
    pub(crate) is_terminated: bool,
    /// Notified at each SIGHUP.
    pub(crate) hangups: Arc<Notify>,
}

impl Signals {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
            user1: signal(SignalKind::user_defined1())?,
            user2: signal(SignalKind::user_defined2())?,
            is_terminated: false,
            hangups: Arc::default(),
        })
    }

    /// Waits for the next stop signal. Cancel safe.
    pub(crate) async fn next(&mut self) {
        loop {
            let ignored = tokio::select! {
                _ = self.terminate.recv() => {
                    self.is_terminated = true;
                    return;
                }
                _ = self.interrupt.recv() => return,
                _ = self.hangup.recv() => {
                    self.hangups.notify_one();
                    continue;
                }
                _ = self.user1.recv() => "SIGUSR1",
                _ = self.user2.recv() => "SIGUSR2",
            };
            info!(signal = ignored, "ignoring the signal; SIGHUP reloads the settings and SIGTERM stops the node");
        }
    }
}

/// Waits for standard input to close, or forever unless `enabled`. Uses a separate thread, because the read cannot be
/// cancelled and must not delay the runtime's shutdown.
pub(crate) async fn stdin_ended(enabled: bool) {
    if !enabled {
        return std::future::pending().await;
    }
    let (ended, waiting) = oneshot::channel();
    std::thread::spawn(move || {
        let mut buffer = [0; 256];
        let mut input = io::stdin().lock();
        while input.read(&mut buffer).is_ok_and(|read| read > 0) {}
        let _ = ended.send(());
    });
    let _ = waiting.await;
}
