//! How the calls and replies of a shared stream are grouped into frames, and how their tasks are woken.
//!
//! Each frame costs a packet and wakes the peer, so it should have many items. But with all of them in one frame, each side would be
//! idle while the other works.

use std::{
    pin::pin,
    sync::{Arc, Mutex},
    task::{Context, Wake, Waker},
};

use tokio::{sync::Notify, task::yield_now};

use crate::util::yielding::yield_briefly;

/// A frame is full once it reaches either of these limits.
const FRAME_ITEMS: usize = 16;
const FRAME_BYTES: usize = 64 << 10;

pub(super) fn is_frame_full(items: usize, bytes: usize) -> bool {
    items >= FRAME_ITEMS || bytes >= FRAME_BYTES
}

/// Tells a writer when to send what is queued.
#[derive(Default)]
pub(super) struct Batching(Notify);

impl Batching {
    /// Records that the queue has grown to `count` items.
    pub(super) fn note_queued(&self, count: usize) {
        if count == 1 || count == FRAME_ITEMS {
            self.wake_writer();
        }
    }

    pub(super) fn wake_writer(&self) {
        self.0.notify_one();
    }

    /// Waits for the first item of an empty queue.
    pub(super) async fn until_started(&self) {
        self.0.notified().await;
    }

    /// Lets the tasks that are ready add their items, until those fill a frame.
    pub(super) async fn until_complete(&self) {
        tokio::select! {
            biased;
            () = self.0.notified() => {}
            () = yield_briefly() => {}
        }
    }
}

/// Wakes or spawns the `tasks` of a frame with `start`.
///
/// Scheduling each task separately would wake an idle thread, which costs more than a call. That thread may take the
/// reader's core, run the one task, and sleep again. So several tasks are started from the waker of a `yield_now`:
/// tokio schedules all yielded tasks first, and then wakes one thread. The reader yields too, so that the tasks run
/// before it decodes the next frame. They also start if this future is cancelled.
pub(super) async fn start_together<T: Send + 'static>(tasks: Vec<T>, start: fn(T)) {
    if tasks.len() <= 1 {
        return tasks.into_iter().for_each(start);
    }
    let waker = Waker::from(Arc::new(TaskGroup { tasks: Mutex::new(tasks), start }));
    let _ = pin!(yield_now()).poll(&mut Context::from_waker(&waker));
    yield_briefly().await;
    // Start the tasks here if they have not started yet: the thread that holds the deferred waker may be busy.
    waker.wake();
}

struct TaskGroup<T> {
    tasks: Mutex<Vec<T>>,
    start: fn(T),
}

impl<T> Wake for TaskGroup<T> {
    fn wake(self: Arc<Self>) {
        let tasks = std::mem::take(&mut *self.tasks.lock().expect("no panic under this lock"));
        tasks.into_iter().for_each(self.start);
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::sync::oneshot;

    use super::*;

    async fn start_and_wait(count: usize) {
        let mut ports = Vec::new();
        let mut started = Vec::new();
        for _ in 0..count {
            let (port, receiver) = oneshot::channel::<()>();
            ports.push(port);
            started.push(receiver);
        }
        start_together(ports, |port| port.send(()).unwrap()).await;
        assert_eq!(join_all(started).await, vec![Ok(()); count]);
    }

    #[test]
    fn all_tasks_of_a_group_start_within_and_outside_a_runtime() {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        for count in [1, 2, 100] {
            runtime.block_on(runtime.spawn(start_and_wait(count))).unwrap();
            runtime.block_on(start_and_wait(count));
        }
    }
}
