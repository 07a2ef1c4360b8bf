//! Finds out whether commits are waiting for a synchronous standby.
//!
//! Closing its connection does not end such a wait, and a dead connection is just as silent. If the store simply connected again, it would
//! use up the server's sessions. So an unanswered write keeps its place until no session of this role has waited for as long. The
//! write's own session cannot be named, because a pooler hides it.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{Semaphore, watch},
    time::{Instant, sleep, timeout},
};
use tracing::{debug, warn};

use super::{
    failure::Failure,
    pool::{ConnectionPool, Ping},
    statements::{FIRST_READ_TIMEOUT, Statement, reply_timeout},
    values::{Parameters, malformed, number},
};
use crate::util::single_flight::SingleFlight;

/// Returns milliseconds. Only the role that has logged in can see the wait events of its sessions.
const LONGEST_WAIT: Statement = Statement {
    settings: &["role = none"],
    ..Statement::read(
        "SELECT greatest(extract(epoch FROM clock_timestamp() - min(coalesce(xact_start, backend_start))) * 1000, 0)::bigint
        FROM pg_stat_activity WHERE usename = session_user AND wait_event = 'SyncRep'",
    )
};
/// A shorter wait is that for a working standby.
const LONG_WAIT: Duration = Duration::from_secs(1);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A role that may not read `pg_stat_activity` leaves a session behind at most this often for each place.
const BLIND_WAIT: Duration = Duration::from_secs(30);

/// The checks of one runtime.
pub(super) struct StandbyWaits {
    /// For their one connection.
    pub(super) permits: Arc<Semaphore>,
    pool: Arc<ConnectionPool>,
    checks: SingleFlight<(), Result<Duration, Failure>>,
    /// The number of unanswered writes that seem to wait for a standby.
    stuck: watch::Sender<usize>,
}

impl StandbyWaits {
    pub(super) fn new(pool: Arc<ConnectionPool>) -> Arc<Self> {
        let permits = Arc::new(Semaphore::new(1));
        Arc::new(Self { permits, pool, checks: SingleFlight::default(), stuck: watch::Sender::new(0) })
    }

    /// Returns whether the standby is known to be away, so that a further commit would only wait too.
    pub(super) fn is_away(&self) -> bool {
        *self.stuck.borrow() > 0
    }

    /// Completes when [`Self::is_away`] holds. Cancel safe.
    pub(super) async fn until_away(&self) {
        let _ = self.stuck.subscribe().wait_for(|count| *count > 0).await;
    }

    /// Returns once a write that has just been given up cannot be waiting for a standby any more.
    pub(super) async fn outlast_commit(&self) {
        let given_up = Instant::now();
        if !self.may_be_waiting(given_up).await {
            return;
        }
        if !self.is_away() {
            warn!("commits are waiting for a synchronous standby of PostgreSQL; check pg_stat_replication");
        }
        self.stuck.send_modify(|count| *count += 1);
        while self.may_be_waiting(given_up).await {
            sleep(CHECK_INTERVAL).await;
        }
        self.stuck.send_modify(|count| *count -= 1);
    }

    /// Returns whether a transaction from before `given_up` waits for a standby. It repeats the check until the server answers.
    async fn may_be_waiting(&self, given_up: Instant) -> bool {
        loop {
            let age = given_up.elapsed();
            match self.checks.join_next(&(), self.longest_wait()).await {
                Ok(longest) => return longest >= age.max(LONG_WAIT),
                Err(failure @ Failure::Rejected { .. }) if !failure.is_timeout() => {
                    debug!(%failure, "cannot tell whether commits wait for a standby");
                    sleep(BLIND_WAIT).await;
                    return false;
                }
                Err(_) => sleep(CHECK_INTERVAL).await,
            }
        }
    }

    async fn longest_wait(&self) -> Result<Duration, Failure> {
        let _permit = self.permits.acquire().await;
        let mut connection = self.pool.acquire(Ping::Always, FIRST_READ_TIMEOUT).await.map_err(Failure::NotSent)?;
        let limit = reply_timeout(FIRST_READ_TIMEOUT, 0);
        let rows = timeout(limit, connection.run(&LONGEST_WAIT, &Parameters::default(), FIRST_READ_TIMEOUT)).await;
        let rows = rows.map_err(|_| Failure::Unconfirmed(format!("timed out after {limit:?}")))??;
        connection.release();
        number(rows.first().ok_or_else(malformed)?, 0).map(Duration::from_millis)
    }
}
