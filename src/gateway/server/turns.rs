//! Keeps a crowd of clients from filling the runtime's queue, where gossip would wait behind all of them.
//!
//! Tokio has no priorities, and a heartbeat passes several tasks. If a thousand downloads start at once, each of those
//! tasks waits for most of a second, and peers count the node as dead before it can announce that it is late.
//!
//! So each millisecond of work for clients takes a *turn*, which returns once the runtime has run its other tasks.
//! While no turn is free, clients' tasks wait here, in order. Until then, a poll only reads the clock and a counter.

use std::{sync::Arc, task::Poll};

use futures::{pending, poll};
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore},
    time::Instant,
};

/// About how many milliseconds another task waits behind those of clients.
const TURNS_PER_WORKER: usize = 8;

/// The turns of a group of tasks. Clones share them.
#[derive(Debug, Clone)]
pub(super) struct Turns {
    free: Arc<Semaphore>,
    created: Instant,
}

impl Turns {
    /// Creates the turns for the current runtime.
    pub(super) fn new() -> Self {
        let workers = Handle::current().metrics().num_workers();
        Self { free: Arc::new(Semaphore::new(workers * TURNS_PER_WORKER)), created: Instant::now() }
    }

    /// Wraps the future of a task, so that it is polled only while a turn is free.
    pub(super) fn share<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        let turns = self.clone();
        // Pinning it inside the block would store it twice.
        let mut work = Box::pin(work);
        async move {
            loop {
                let turn = turns.wait().await;
                let began = turns.millisecond();
                let polled = poll!(&mut work);
                // Short polls add up without a shared sum: the clock ticks during one of them in each millisecond of work.
                if turns.millisecond() != began {
                    turns.spend(turn);
                } else {
                    drop(turn);
                }
                match polled {
                    Poll::Ready(output) => return output,
                    Poll::Pending => pending!(),
                }
            }
        }
    }

    /// Waits until a turn is free. Only a task that had to wait gets one, which it holds while it is in the queue.
    async fn wait(&self) -> Option<OwnedSemaphorePermit> {
        match self.free.available_permits() {
            0 => self.free.clone().acquire_owned().await.ok(),
            _ => None,
        }
    }

    /// Keeps a turn until this worker has run its other tasks, and has looked for I/O and timers.
    fn spend(&self, turn: Option<OwnedSemaphorePermit>) {
        let Some(turn) = turn.or_else(|| self.free.clone().try_acquire_owned().ok()) else { return };
        tokio::spawn(async move {
            tokio::task::yield_now().await;
            drop(turn);
        });
    }

    fn millisecond(&self) -> u128 {
        self.created.elapsed().as_millis()
    }
}

/// Runs the streams of HTTP/2.
impl<F: Future<Output: Send> + Send + 'static> hyper::rt::Executor<F> for Turns {
    fn execute(&self, stream: F) {
        tokio::spawn(self.share(stream));
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::atomic::{AtomicUsize, Ordering},
        time::Duration,
    };

    use futures::future::try_join_all;
    use tokio::task::JoinHandle;

    use super::*;

    const CLIENTS: usize = 200;

    /// Starts tasks that each keep the thread busy for `cost`, and count themselves.
    fn burst(turns: &Turns, cost: Duration, served: &Arc<AtomicUsize>) -> Vec<JoinHandle<usize>> {
        let client = |_| {
            let served = served.clone();
            tokio::spawn(turns.share(async move {
                let began = Instant::now();
                while began.elapsed() < cost {}
                served.fetch_add(1, Ordering::Relaxed)
            }))
        };
        (0..CLIENTS).map(client).collect()
    }

    #[tokio::test]
    async fn another_task_overtakes_a_burst_and_every_client_is_served() {
        for cost in [Duration::from_millis(1), Duration::from_micros(250)] {
            let served = Arc::default();
            let clients = burst(&Turns::new(), cost, &served);
            let ahead = tokio::spawn(async move { served.load(Ordering::Relaxed) }).await.unwrap();
            assert!(ahead < CLIENTS * 3 / 4, "{ahead} clients of {cost:?} each were ahead");
            assert_eq!(try_join_all(clients).await.unwrap().into_iter().max(), Some(CLIENTS - 1));
        }
    }

    #[tokio::test]
    async fn clients_that_are_idle_or_aborted_keep_no_turn() {
        let turns = Turns::new();
        let aborted = burst(&turns, Duration::from_millis(1), &Arc::default());
        for _ in 0..CLIENTS {
            tokio::spawn(turns.share(std::future::pending::<()>()));
        }
        let last = tokio::spawn(turns.share(async {}));
        tokio::spawn(async move { aborted.iter().for_each(JoinHandle::abort) });
        last.await.unwrap();
        let _all = turns.free.acquire_many(TURNS_PER_WORKER as u32).await.unwrap();
    }
}
