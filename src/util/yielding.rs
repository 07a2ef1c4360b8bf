//! A yield that another task's computation cannot prolong.
//!
//! tokio keeps a task that has yielded on its thread until the thread next polls for I/O, and no other thread can steal
//! it. So the task would wait for a handler that computes on that thread, even while all other threads are idle.

use std::time::Duration;

use tokio::{task::yield_now, time::timeout};

const YIELD_MAX: Duration = Duration::from_millis(2);

/// Lets the tasks that are ready run first.
pub(crate) async fn yield_briefly() {
    let _ = timeout(YIELD_MAX, yield_now()).await;
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_task_goes_on_while_the_next_one_blocks_its_thread() {
        let yielding = tokio::spawn(async {
            let (release, released) = mpsc::channel();
            let blocking = tokio::spawn(async move { released.recv_timeout(Duration::from_secs(20)) });
            yield_briefly().await;
            let _ = release.send(());
            blocking.await.unwrap()
        });
        while !yielding.is_finished() {
            // Once the other thread has run, it takes over the timers.
            tokio::spawn(async {}).await.unwrap();
        }
        assert_eq!(yielding.await.unwrap(), Ok(()));
    }
}
