//! A task that is spawned later, together with others.

use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio_util::{sync::CancellationToken, task::task_tracker::TaskTrackerToken};

/// A task that is spawned when this value is dropped, so it cannot be lost.
pub(crate) struct DeferredTask(Option<Task>);

struct Task {
    /// It is boxed, because tokio's task code is compiled up to four times for each type of future.
    future: BoxFuture<'static, ()>,
    runtime: Handle,
    stop: CancellationToken,
    tracked: TaskTrackerToken,
}

impl DeferredTask {
    /// Prepares a task that runs until `future` completes or `stop` is cancelled. It holds `tracked` until then.
    pub(crate) fn new(
        future: BoxFuture<'static, ()>,
        runtime: Handle,
        stop: CancellationToken,
        tracked: TaskTrackerToken,
    ) -> Self {
        Self(Some(Task { future, runtime, stop, tracked }))
    }

    pub(crate) fn spawn(self) {
        drop(self);
    }
}

impl Drop for DeferredTask {
    fn drop(&mut self) {
        let Some(Task { future, runtime, stop, tracked }) = self.0.take() else { return };
        runtime.spawn(async move {
            // Poll `future` first, so that a short task ends without ever registering with the cancellation token.
            tokio::select! {
                biased;
                () = future => {}
                () = stop.cancelled() => {}
            }
            drop(tracked);
        });
    }
}
