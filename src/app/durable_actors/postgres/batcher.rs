//! Runs the calls of one kind in batches.
//!
//! A call is sent at once if no statement is running. Calls that arrive during a statement share the next one, as in a group commit.
//! A batch is formed only when it has a connection, and nothing joins it later. So a read sees every write that returned before it
//! was called, and a write that was dropped while it waited is never sent.

use std::{
    collections::VecDeque,
    hash::{BuildHasher, RandomState},
    sync::Arc,
    time::Duration,
};

use deadpool_postgres::tokio_postgres::{self, SimpleQueryMessage};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{
    failure::Failure,
    pool::{Connection, ConnectionPool, Ping},
    queue::{QueuedCall, ReplyPort, take_batch},
    statements::{self, REPLY_TIMEOUT, Request, Statement},
};

/// Further callers wait for room in the queue.
const QUEUED_CALLS_MAX: usize = 4_096;
/// How long calls wait for a running statement before they use another connection, for each statement that is running. Longer waits
/// save CPU time with larger batches, but add to the latency of a slow commit.
const BATCH_DELAY: Duration = Duration::from_millis(2);
/// With so many unanswered statements, the next connection is pinged first. That limits the writes that a silent failure affects.
const UNANSWERED_BEFORE_PING: usize = 3;
/// A statement without callers may run this long before it is cancelled, because a cancellation costs the connection.
const CANCEL_DELAY: Duration = Duration::from_secs(1);
/// The statement timeout takes over if a cancellation does not get through.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(3);

/// The handle of a task that ends with it, or with its runtime.
pub(super) struct Batcher<R: Request>(mpsc::Sender<QueuedCall<R>>);

/// A number of connections that some batchers use together.
#[derive(Clone)]
pub(super) struct ConnectionShare {
    pool: Arc<ConnectionPool>,
    permits: Arc<Semaphore>,
    connections_max: usize,
}

impl ConnectionShare {
    pub(super) fn new(pool: &Arc<ConnectionPool>, connections_max: usize) -> Self {
        Self { pool: pool.clone(), permits: Arc::new(Semaphore::new(connections_max)), connections_max }
    }
}

impl<R: Request + Clone> Batcher<R> {
    /// Repeats a call once if its connection was dead.
    pub(super) async fn call_repeatable(&self, request: R) -> Result<R::Reply, Failure> {
        match self.call(request.clone()).await {
            Err(failure) if failure.condemns_connections() => self.call(request).await,
            result => result,
        }
    }
}

impl<R: Request> Batcher<R> {
    pub(super) fn start(share: &ConnectionShare, rows_max: usize) -> Self {
        let (sender, receiver) = mpsc::channel(QUEUED_CALLS_MAX);
        tokio::spawn(dispatch(receiver, share.clone(), rows_max));
        Self(sender)
    }

    pub(super) fn is_running(&self) -> bool {
        !self.0.is_closed()
    }

    pub(super) async fn call(&self, request: R) -> Result<R::Reply, Failure> {
        const STOPPED: &str = "the store's runtime has shut down";
        let (reply, receiver) = oneshot::channel();
        self.0.send(QueuedCall { request, reply }).await.map_err(|_| Failure::NotSent(STOPPED.to_owned()))?;
        receiver.await.map_err(|_| Failure::Unconfirmed(STOPPED.to_owned()))?
    }
}

async fn dispatch<R: Request>(mut receiver: mpsc::Receiver<QueuedCall<R>>, share: ConnectionShare, rows_max: usize) {
    let ConnectionShare { pool, permits, connections_max } = share;
    let mut queue = VecDeque::new();
    loop {
        if queue.is_empty() {
            let Some(call) = receiver.recv().await else { return };
            queue.push_back(call);
        }
        let permit = permits.clone().acquire_owned().await.expect("the semaphore is never closed");
        let unanswered = connections_max - permits.available_permits() - 1;
        let ping = if unanswered >= UNANSWERED_BEFORE_PING { Ping::Always } else { Ping::IfIdle };
        let connection = pool.acquire(ping).await;
        while queue.len() < QUEUED_CALLS_MAX {
            let Ok(call) = receiver.try_recv() else { break };
            queue.push_back(call);
        }
        let connection = match connection {
            Ok(connection) => connection,
            Err(cause) => {
                fail::<R>(queue.drain(..).map(|call| call.reply), &Failure::NotSent(cause));
                continue;
            }
        };
        let batch = take_batch(&mut queue, rows_max);
        let statement = tokio::spawn(execute(batch.calls, pool.clone(), connection, permit));
        if !batch.is_full {
            let running = unanswered as u32 + 1;
            let _ = timeout(BATCH_DELAY * running, statement).await;
            // The callers that have just got their replies may be about to call again.
            tokio::task::yield_now().await;
        }
    }
}

/// Runs one statement, and replies to its callers. It keeps the permit for as long as the server may be running the statement.
async fn execute<R: Request>(
    mut calls: Vec<QueuedCall<R>>,
    pool: Arc<ConnectionPool>,
    mut connection: Connection,
    _permit: OwnedSemaphorePermit,
) {
    calls.retain(|call| !call.reply.is_closed());
    let (requests, mut ports): (Vec<R>, Vec<_>) = calls.into_iter().map(|call| (call.request, call.reply)).unzip();
    let Some(reply_timeout) = requests.iter().map(R::reply_timeout).max() else {
        connection.release();
        return;
    };
    let tag = RandomState::new().hash_one(());
    let sql = statements::message(&requests, tag, connection.prepared());
    let ended_on_server = Instant::now() + REPLY_TIMEOUT;
    let result = tokio::select! {
        biased;
        result = connection.client().simple_query(&sql) => Some(result),
        () = give_up::<R>(&mut ports, reply_timeout) => None,
    };
    let Some(result) = result else {
        // The connection is closed first. Then a pooler does not reuse its backend, and the cancellation can hit nothing else.
        connection.condemn();
        fail::<R>(ports, &Failure::Unconfirmed(format!("timed out after {reply_timeout:?}")));
        if !matches!(timeout(CANCEL_TIMEOUT, cancel(&pool, tag)).await, Ok(Ok(()))) {
            sleep_until(ended_on_server).await;
        }
        return;
    };
    if result.is_err()
        && let Some(prepared) = connection.prepared()
    {
        prepared.clear();
    }
    let replies = decode(&requests, result);
    let has_several_rows = requests.len() > 1 && matches!(R::STATEMENT, Statement::Rows(_));
    if replies.as_ref().is_err_and(Failure::condemns_connections) {
        connection.condemn();
    } else {
        connection.release();
    }
    match replies {
        Ok(replies) => {
            for (port, reply) in ports.into_iter().zip(replies) {
                let _ = port.send(Ok(reply));
            }
        }
        Err(failure) if has_several_rows && failure.may_concern_one_row() => {
            fail::<R>(ports, &Failure::BatchRejected);
        }
        Err(failure) => fail::<R>(ports, &failure),
    }
}

/// Waits until the reply is overdue, or all callers have left.
async fn give_up<R: Request>(ports: &mut [ReplyPort<R>], reply_timeout: Duration) {
    let abandoned = async {
        sleep(CANCEL_DELAY).await;
        for port in ports {
            port.closed().await;
        }
    };
    let _ = timeout(reply_timeout, abandoned).await;
}

/// Cancels a statement. The server would not notice its closed connection while it waits for a lock or a synchronous standby.
async fn cancel(pool: &Arc<ConnectionPool>, tag: u64) -> Result<(), Failure> {
    let connection = pool.acquire(Ping::IfIdle).await.map_err(Failure::NotSent)?;
    connection.client().batch_execute(&statements::cancellation(tag)).await.map_err(|error| Failure::of(&error))?;
    connection.release();
    Ok(())
}

fn decode<R: Request>(
    requests: &[R],
    result: Result<Vec<SimpleQueryMessage>, tokio_postgres::Error>,
) -> Result<Vec<R::Reply>, Failure> {
    let mut rows = Vec::new();
    for message in result.map_err(|error| Failure::of(&error))? {
        if let SimpleQueryMessage::Row(row) = message {
            rows.push(row);
        }
    }
    R::replies(requests, rows)
}

fn fail<R: Request>(ports: impl IntoIterator<Item = ReplyPort<R>>, failure: &Failure) {
    for port in ports {
        let _ = port.send(Err(failure.clone()));
    }
}
