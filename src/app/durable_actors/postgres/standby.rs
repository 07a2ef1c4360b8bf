//! Finds out whether commits are waiting for a synchronous standby.
//!
//! Closing its connection does not end such a wait, and a dead connection is just as silent. If the store simply connected again, it would
//! use up the server's sessions. So an unanswered write keeps its place until no session of this role has waited long. The write's own
//! session cannot be named, because a pooler hides it.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::Semaphore,
    time::{Instant, sleep, timeout},
};
use tracing::{debug, warn};

use super::{
    failure::Failure,
    pool::{ConnectionPool, Ping},
    statements::{FIRST_READ_TIMEOUT, Statement, reply_timeout},
    values::{Parameters, malformed, value},
};
use crate::util::{log_throttle::LogThrottle, single_flight::SingleFlight};

/// Only the role that has logged in can see the wait events of its sessions.
const LONG_WAIT: Statement = Statement {
    settings: &["role = none"],
    ..Statement::read(
        "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE usename = session_user AND wait_event = 'SyncRep'
            AND (query_start > clock_timestamp() - interval '1 second') IS NOT TRUE)",
    )
};
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A role that may not read `pg_stat_activity` leaves a session behind at most this often for each place.
const BLIND_WAIT: Duration = Duration::from_secs(30);

/// The checks of one runtime.
pub(super) struct StandbyWaits {
    /// For their one connection.
    pub(super) permits: Arc<Semaphore>,
    pool: Arc<ConnectionPool>,
    checks: SingleFlight<(), Result<bool, Failure>>,
    began: Instant,
    warning: LogThrottle,
}

impl StandbyWaits {
    pub(super) fn new(pool: Arc<ConnectionPool>) -> Arc<Self> {
        Arc::new(Self {
            permits: Arc::new(Semaphore::new(1)),
            pool,
            checks: SingleFlight::default(),
            began: Instant::now(),
            warning: LogThrottle::default(),
        })
    }

    /// Returns whether a session of this role has waited long for a standby. It repeats the check until the server answers.
    pub(super) async fn has_long_wait(&self) -> bool {
        loop {
            match self.checks.join_next(&(), self.check()).await {
                Ok(is_waiting) => return is_waiting,
                Err(failure @ Failure::Rejected { .. }) if !failure.is_timeout() => {
                    debug!(%failure, "cannot tell whether commits wait for a standby");
                    sleep(BLIND_WAIT).await;
                    return false;
                }
                Err(_) => sleep(CHECK_INTERVAL).await,
            }
        }
    }

    pub(super) async fn until_no_long_wait(&self) {
        loop {
            if self.warning.admit(self.began.elapsed()).is_some() {
                warn!("commits are waiting for a synchronous standby of PostgreSQL; check pg_stat_replication");
            }
            sleep(CHECK_INTERVAL).await;
            if !self.has_long_wait().await {
                return;
            }
        }
    }

    async fn check(&self) -> Result<bool, Failure> {
        let _permit = self.permits.acquire().await;
        let mut connection = self.pool.acquire(Ping::Always, FIRST_READ_TIMEOUT).await.map_err(Failure::NotSent)?;
        let limit = reply_timeout(FIRST_READ_TIMEOUT, 0);
        let rows = timeout(limit, connection.run(&LONG_WAIT, &Parameters::default(), FIRST_READ_TIMEOUT)).await;
        let rows = rows.map_err(|_| Failure::Unconfirmed(format!("timed out after {limit:?}")))??;
        connection.release();
        value(rows.first().ok_or_else(malformed)?, 0)
    }
}
