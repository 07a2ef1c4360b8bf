//! A task that is spawned later, together with others.

use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio_util::{sync::CancellationToken, task::task_tracker::TaskTrackerToken};

/// Dropping it spawns its task, so that cannot be lost.
pub(crate) struct DeferredTask(Option<Task>);

struct Task {
    /// It is boxed, because tokio's task code is compiled up to four times for each type of future.
    future: BoxFuture<'static, ()>,
    runtime: Handle,
    stop: CancellationToken,
    tracked: TaskTrackerToken,
}

impl DeferredTask {
    /// Prepares a task that ends with `future` or `stop`, and is `tracked` until then.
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
            // A short task then ends without ever waiting for the token.
            tokio::select! {
                biased;
                () = future => {}
                () = stop.cancelled() => {}
            }
            drop(tracked);
        });
    }
}
