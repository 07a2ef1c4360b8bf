//! Runs the calls of one kind in batches.
//!
//! A call is sent at once if no statement is running. Calls that arrive during a statement share the next one, as in a group commit.
//! A batch is formed only when it has a connection, and nothing joins it later. So a read sees every write that returned before it
//! was called, and a write that was dropped while it waited is never sent.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
    time::timeout,
};

use super::{
    failure::Failure,
    pool::{Connection, ConnectionPool, Ping},
    queue::{QueuedCall, ReplyPort, take_batch},
    standby::StandbyWaits,
    statements::{Access, Request, reply_timeout},
    values::Parameters,
};
use crate::util::yielding::yield_briefly;

/// Further callers wait for room in the queue.
const QUEUED_CALLS_MAX: usize = 4_096;
/// How long calls wait for a running statement before they use another connection, for each statement that is running. Longer waits
/// save CPU time with larger batches, but add to the latency of a slow commit.
const BATCH_DELAY: Duration = Duration::from_millis(2);
/// With so many unanswered statements, the next connection is pinged first. That limits the writes that a silent failure affects.
const UNANSWERED_BEFORE_PING: usize = 3;
const WAITS_FOR_STANDBY: &str =
    "earlier commits are still waiting for a synchronous standby; check pg_stat_replication";

/// The handle of a task that ends with it, or with its runtime.
pub(super) struct Batcher<R: Request>(mpsc::Sender<QueuedCall<R>>);

/// A number of connections that some batchers use together.
pub(super) struct ConnectionShare {
    pool: Arc<ConnectionPool>,
    permits: Arc<Semaphore>,
    connections_max: usize,
    standby: Arc<StandbyWaits>,
}

impl ConnectionShare {
    pub(super) fn new(pool: &Arc<ConnectionPool>, standby: &Arc<StandbyWaits>, connections_max: usize) -> Arc<Self> {
        Self::with_permits(pool, standby, Arc::new(Semaphore::new(connections_max)))
    }

    /// Returns the connection of the checks for a standby. Its statements must not wait for one.
    pub(super) fn of_checks(pool: &Arc<ConnectionPool>, standby: &Arc<StandbyWaits>) -> Arc<Self> {
        Self::with_permits(pool, standby, standby.permits.clone())
    }

    fn with_permits(pool: &Arc<ConnectionPool>, standby: &Arc<StandbyWaits>, permits: Arc<Semaphore>) -> Arc<Self> {
        let connections_max = permits.available_permits();
        Arc::new(Self { pool: pool.clone(), permits, connections_max, standby: standby.clone() })
    }

    /// Waits for a permit. Returns `None` for a write while the standby is away, which may take hours.
    async fn acquire(&self, access: Access) -> Option<OwnedSemaphorePermit> {
        let is_write = access == Access::Write;
        if is_write && self.standby.is_away() {
            return None;
        }
        tokio::select! {
            biased;
            permit = self.permits.clone().acquire_owned() => permit.ok(),
            () = self.standby.until_away(), if is_write => None,
        }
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
    pub(super) fn start(share: &Arc<ConnectionShare>, rows_max: usize) -> Self {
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

async fn dispatch<R: Request>(
    mut receiver: mpsc::Receiver<QueuedCall<R>>,
    share: Arc<ConnectionShare>,
    rows_max: usize,
) {
    let mut queue = VecDeque::new();
    loop {
        if queue.is_empty() {
            let Some(call) = receiver.recv().await else { return };
            queue.push_back(call);
        }
        let access = queue[0].request.statement().access;
        let Some(permit) = share.acquire(access).await else {
            fail::<R>(queue.pop_front().map(|call| call.reply), &Failure::NotSent(WAITS_FOR_STANDBY.to_owned()));
            continue;
        };
        let unanswered = share.connections_max - share.permits.available_permits() - 1;
        let ping = if unanswered >= UNANSWERED_BEFORE_PING { Ping::Always } else { Ping::IfIdle };
        let connection = share.pool.acquire(ping, R::USUAL_TIMEOUT).await;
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
        let statement = tokio::spawn(execute(batch.calls, share.clone(), connection, permit));
        if !batch.is_full {
            let running = unanswered as u32 + 1;
            let _ = timeout(BATCH_DELAY * running, statement).await;
            // The callers that have just got their replies may be about to call again.
            yield_briefly().await;
        }
    }
}

/// Runs one statement, and replies to its callers. It keeps the permit for as long as the server may be running the statement.
///
/// A statement is never cancelled. That would end a commit's wait for its standby, and show a write that a failover can lose.
async fn execute<R: Request>(
    mut calls: Vec<QueuedCall<R>>,
    share: Arc<ConnectionShare>,
    mut connection: Connection,
    _permit: OwnedSemaphorePermit,
) {
    calls.retain(|call| !call.reply.is_closed());
    let (requests, ports): (Vec<R>, Vec<_>) = calls.into_iter().map(|call| (call.request, call.reply)).unzip();
    let Some(first) = requests.first() else {
        connection.release();
        return;
    };
    let is_write = first.statement().access == Access::Write;
    let has_several_rows = requests.len() > 1 && R::IS_ROW;
    let replies = run(&mut connection, requests).await;
    let is_unanswered = matches!(replies, Err(Failure::Unconfirmed(_)));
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
    if is_write && is_unanswered {
        Box::pin(share.standby.outlast_commit()).await;
    }
}

/// Runs the statement for `requests`, of which there is at least one.
async fn run<R: Request>(connection: &mut Connection, requests: Vec<R>) -> Result<Vec<R::Reply>, Failure> {
    let statement = requests[0].statement();
    let statement_timeout = requests.iter().map(R::statement_timeout).max().unwrap_or(R::USUAL_TIMEOUT);
    let limit = reply_timeout(statement_timeout, requests.iter().map(R::size_bytes).max().unwrap_or(0));
    let mut parameters = Parameters::default();
    R::bind(&requests, &mut parameters);
    let rows = timeout(limit, connection.run(&statement, &parameters, statement_timeout)).await;
    let rows = rows.map_err(|_| Failure::Unconfirmed(format!("timed out after {limit:?}")))??;
    R::replies(&requests, rows)
}

fn fail<R: Request>(ports: impl IntoIterator<Item = ReplyPort<R>>, failure: &Failure) {
    for port in ports {
        let _ = port.send(Err(failure.clone()));
    }
}
