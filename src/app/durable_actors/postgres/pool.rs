//! Hands out connections that are likely to work, from the store's own idle ones or from the application's pool.
//!
//! Connections die silently, and together: in a failover, or when a firewall forgets them. So one that has been idle is pinged before
//! it carries a write, and a dead one condemns all idle ones. The batchers limit how many connections exist.

use std::{
    pin::pin,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use deadpool_postgres::{
    Object, Pool,
    tokio_postgres::{Client, Row},
};
use tokio::{
    runtime,
    sync::Notify,
    time::{Instant, timeout},
};

use super::{
    connect::{Connector, OwnSession},
    failure::Failure,
    primary::check_proof,
    session::{SearchPath, run_in_transaction},
    statements::Statement,
    values::Parameters,
};
use crate::app::common::describe;

/// A busy store never pays for a ping, and a quiet one pays one round trip.
const IDLE_BEFORE_PING: Duration = Duration::from_millis(500);
/// A false alarm only costs new connections.
const PING_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for a busy connection if the server accepts no further one.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// Shorter than the default timeout of a save, so that one without a connection is known not to be applied.
const APPLICATION_POOL_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(super) enum ConnectionSource {
    Url(Arc<Connector>),
    Application(Arc<ApplicationPool>),
}

pub(super) struct ApplicationPool {
    pool: Pool,
    /// Where and when a connection has last worked. The pool does not tell that for each one.
    last_reply: Mutex<Option<(runtime::Id, Instant)>>,
}

/// The connections of one runtime.
pub(super) struct ConnectionPool {
    source: ConnectionSource,
    search_path: Arc<OnceLock<SearchPath>>,
    /// The store's own connections, each with the time of its last reply. The newest is last.
    idle: Mutex<Vec<(Session, Instant)>>,
    in_use: AtomicUsize,
    released: Notify,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Ping {
    Always,
    IfIdle,
}

/// A connection in use. Dropping it closes it, because a statement may still be running on it.
pub(super) struct Connection {
    pool: Arc<ConnectionPool>,
    session: Option<Session>,
}

enum Session {
    Own(OwnSession),
    Borrowed(Object),
}

impl Session {
    fn statement_timeout(&self) -> Option<Duration> {
        let Self::Own(session) = self else { return None };
        Some(session.private.as_ref()?.statement_timeout)
    }
}

impl ApplicationPool {
    pub(super) fn new(pool: Pool) -> Self {
        Self { pool, last_reply: Mutex::default() }
    }

    fn last_reply(&self) -> MutexGuard<'_, Option<(runtime::Id, Instant)>> {
        self.last_reply.lock().expect("no panic under this lock")
    }

    /// Returns whether its connections may have died, or may belong to a runtime that is not running.
    fn has_been_idle(&self) -> bool {
        let Some((runtime, time)) = *self.last_reply() else { return true };
        runtime != runtime::Handle::current().id() || time.elapsed() > IDLE_BEFORE_PING
    }
}

impl ConnectionPool {
    pub(super) fn new(source: ConnectionSource, search_path: Arc<OnceLock<SearchPath>>) -> Self {
        Self { source, search_path, idle: Mutex::default(), in_use: AtomicUsize::new(0), released: Notify::new() }
    }

    /// Prefers a session that already has `statement_timeout`.
    pub(super) async fn acquire(
        self: &Arc<Self>,
        ping: Ping,
        statement_timeout: Duration,
    ) -> Result<Connection, String> {
        match &self.source {
            ConnectionSource::Url(connector) => self.acquire_own(connector, ping, statement_timeout).await,
            ConnectionSource::Application(application) => {
                let needs_ping = ping == Ping::Always || application.has_been_idle();
                let object = self.borrow(application).await?;
                let is_new = Object::metrics(&object).recycle_count == 0;
                let connection = self.wrap(Session::Borrowed(object));
                if is_new || !needs_ping || connection.ping().await {
                    return Ok(connection);
                }
                drop(connection);
                Ok(self.wrap(Session::Borrowed(self.borrow(application).await?)))
            }
        }
    }

    async fn acquire_own(
        self: &Arc<Self>,
        connector: &Connector,
        ping: Ping,
        statement_timeout: Duration,
    ) -> Result<Connection, String> {
        if let Some(connection) = self.reuse(ping, statement_timeout).await {
            return Ok(connection);
        }
        let cause = match connector.connect().await {
            Ok(session) => return Ok(self.wrap(Session::Own(session))),
            Err(cause) => cause,
        };
        // The server may be at its connection limit, while the connections that exist still work.
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        loop {
            let released = pin!(self.released.notified());
            let is_any_in_use = self.in_use.load(Ordering::SeqCst) > 0;
            if let Some(connection) = self.reuse(ping, statement_timeout).await {
                return Ok(connection);
            }
            if !is_any_in_use || tokio::time::timeout_at(deadline, released).await.is_err() {
                return Err(cause);
            }
        }
    }

    async fn reuse(self: &Arc<Self>, ping: Ping, statement_timeout: Duration) -> Option<Connection> {
        loop {
            let (session, last_reply) = self.take_idle(statement_timeout)?;
            let connection = self.wrap(session);
            if connection.client().is_closed() {
                continue;
            }
            let needs_ping = ping == Ping::Always || last_reply.elapsed() > IDLE_BEFORE_PING;
            if needs_ping && !connection.ping().await {
                return None;
            }
            return Some(connection);
        }
    }

    fn take_idle(&self, statement_timeout: Duration) -> Option<(Session, Instant)> {
        let mut idle = self.idle();
        let is_ready = |(session, last_reply): &(Session, Instant)| {
            session.statement_timeout() == Some(statement_timeout) && last_reply.elapsed() <= IDLE_BEFORE_PING
        };
        match idle.iter().rposition(is_ready) {
            Some(index) => Some(idle.remove(index)),
            None => idle.pop(),
        }
    }

    async fn borrow(&self, application: &ApplicationPool) -> Result<Object, String> {
        match timeout(APPLICATION_POOL_TIMEOUT, application.pool.get()).await {
            Ok(Ok(object)) => Ok(object),
            Ok(Err(error)) => Err(format!("the pool has no connection to PostgreSQL: {}", describe(&error))),
            Err(_) => {
                // The pool's own check of a dead connection may be what hangs.
                self.close_idle();
                Err(format!("the pool has no connection to PostgreSQL after {APPLICATION_POOL_TIMEOUT:?}"))
            }
        }
    }

    fn wrap(self: &Arc<Self>, session: Session) -> Connection {
        self.in_use.fetch_add(1, Ordering::SeqCst);
        Connection { pool: self.clone(), session: Some(session) }
    }

    fn close_idle(&self) {
        match &self.source {
            ConnectionSource::Url(_) => self.idle().clear(),
            ConnectionSource::Application(application) => drop(application.pool.retain(|_, _| false)),
        }
    }

    fn idle(&self) -> MutexGuard<'_, Vec<(Session, Instant)>> {
        self.idle.lock().expect("no panic under this lock")
    }
}

impl Connection {
    fn client(&self) -> &Client {
        match self.session.as_ref().expect("only releasing takes the session") {
            Session::Own(session) => &session.client,
            Session::Borrowed(object) => object,
        }
    }

    pub(super) async fn run(
        &mut self,
        statement: &Statement,
        parameters: &Parameters<'_>,
        timeout: Duration,
    ) -> Result<Vec<Row>, Failure> {
        let rows = if statement.settings.is_empty()
            && let Some(Session::Own(OwnSession { client, private: Some(private) })) = &mut self.session
        {
            private.run(client, statement, parameters, timeout).await?
        } else {
            run_in_transaction(self.client(), self.pool.search_path.get(), statement, parameters, timeout).await?
        };
        if statement.access.is_read() { check_proof(rows) } else { Ok(rows) }
    }

    /// Keeps the connection for another statement.
    pub(super) fn release(mut self) {
        let session = self.session.take().expect("only releasing takes the session");
        match &self.pool.source {
            ConnectionSource::Url(_) => self.pool.idle().push((session, Instant::now())),
            ConnectionSource::Application(application) => {
                *application.last_reply() = Some((runtime::Handle::current().id(), Instant::now()));
            }
        }
    }

    /// Closes the connection and all idle ones.
    pub(super) fn condemn(self) {
        self.pool.close_idle();
    }

    /// Returns whether the server answers, and condemns the other connections if it does not.
    async fn ping(&self) -> bool {
        let is_alive = matches!(timeout(PING_TIMEOUT, self.client().batch_execute("")).await, Ok(Ok(())));
        if !is_alive {
            self.pool.close_idle();
        }
        is_alive
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if let Some(Session::Borrowed(object)) = self.session.take() {
            drop(Object::take(object));
        }
        self.pool.in_use.fetch_sub(1, Ordering::SeqCst);
        self.pool.released.notify_waiters();
    }
}
