//! Makes this node's requests to the store of one type, and finds out whether that works and is the cluster's.
//!
//! A failed or slow request may be the fault of one row. So it only starts a check, which reads and writes a row that never exists.

use std::{
    hash::Hasher,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use siphasher::sip::SipHasher13;
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};
use tracing::{Instrument, info, warn};

use super::store::{Committed, MessageStore, MessageSupport, SaveError, StateId, Store, Stored};
use crate::{
    app::services::isolated,
    core::{
        membership::{MemberState, StoreRank, StoreReport},
        services::{
            Group, Rejection, StoreHealth,
            change::{Change, StateChange},
            report::{DurableReport, Outage},
            statistics::Failures,
        },
    },
    key::NodeName,
    provider::BoxError,
    runtime::Shared,
    util::{single_flight::SingleFlight, trace},
};

/// The id and the expected version of a check's requests. The write always conflicts.
const CHECK_ID: &str = "\"datad-gossip/check\"";
const CHECK_VERSION: u64 = 1 << 62;
/// How long a request of a check may take, unless the request timeout is unusual.
const CHECK_TIMEOUT: Duration = Duration::from_secs(6);
/// The shortest time between two checks in the background.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A URL may lead to another database later, as after a blue-green upgrade.
const IDENTITY_INTERVAL: Duration = Duration::from_secs(30);

pub(super) struct Monitor {
    shared: Arc<Shared>,
    actor: &'static str,
    store: Arc<dyn Store>,
    status: Mutex<Status>,
    checks: SingleFlight<Depth, ()>,
    suspected: Notify,
    /// Notified after each check.
    pub(super) checked: Notify,
}

#[derive(Default)]
struct Status {
    /// Whether the store has told its identity, or that it has none.
    is_identified: bool,
    /// `None` until then.
    support: Option<MessageSupport>,
    report: StoreReport,
    health: StoreHealth,
    rejection: Rejection,
    /// A row that has been readable, for stores that reject the id of the check.
    readable: Option<StateId>,
    /// Whether a write has returned a lower version than it has replaced, which a store may do.
    has_unordered_versions: bool,
    /// The latest error of a check, if it may quote a row of the application.
    private_error: Option<String>,
    saves: u64,
    conflicts: u64,
    errors: Failures,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Depth {
    Identity,
    Rows,
}

/// Why this node should not run a call.
pub(super) enum Unfit {
    Failing(String),
    /// The hosts use another store.
    Rejected,
}

impl Unfit {
    pub(super) fn describe(&self, node: &NodeName) -> String {
        match self {
            Self::Rejected => format!("{node} has another store than the other hosts"),
            Self::Failing(reason) => format!("the store fails at {node}: {reason}"),
        }
    }
}

impl Monitor {
    pub(super) fn new(shared: Arc<Shared>, actor: &'static str, store: Arc<dyn Store>) -> Self {
        let checks = SingleFlight::default();
        Self {
            shared,
            actor,
            store,
            status: Mutex::default(),
            checks,
            suspected: Notify::new(),
            checked: Notify::new(),
        }
    }

    pub(super) async fn load(&self, id: &StateId) -> Result<Stored, String> {
        let stored = self.request(self.store.load(id)).instrument(trace::span_within!("load")).await?;
        self.status().readable = Some(id.clone());
        Ok(stored)
    }

    pub(super) async fn version(&self, id: &StateId) -> Result<u64, String> {
        self.request(self.store.version(id)).await
    }

    /// Writes `change`, or only confirms the version. It never repeats a write.
    pub(super) async fn commit(
        &self,
        id: &StateId,
        expected: u64,
        change: Option<&Change>,
    ) -> Result<Committed, SaveError> {
        let Some(change) = change else { return self.confirm(id, expected).await.map(without_rows) };
        let write = self.write(id, expected, change);
        let written =
            self.request(async { Ok(write.await) }).await.map_err(|reason| SaveError::Unknown(reason.into()))?;
        match &written {
            Ok(committed) if committed.version < expected => self.status().has_unordered_versions = true,
            Ok(_) | Err(SaveError::Conflict) => {}
            Err(_) => self.suspected.notify_one(),
        }
        written
    }

    /// Uses the extension only for a change that needs it.
    async fn write(&self, id: &StateId, expected: u64, change: &Change) -> Result<Committed, SaveError> {
        let is_plain = change.rows() == 0 && !change.cancels_all_timers;
        match &change.state {
            StateChange::Save(record) if is_plain => {
                self.store.save(id, expected, record.clone()).await.map(without_rows)
            }
            StateChange::Delete if is_plain => self.store.delete(id, expected).await.map(without_rows),
            _ => {
                self.extension()
                    .map_err(|reason| SaveError::NotApplied(reason.into()))?
                    .commit(id, expected, change)
                    .await
            }
        }
    }

    /// Counts a round, which is a save or only confirms the version.
    pub(super) fn record_round(&self, id: &StateId, is_save: bool, error: Option<&SaveError>) {
        match error {
            None => {
                let mut status = self.status();
                status.saves += u64::from(is_save);
                status.errors.succeeded();
            }
            Some(SaveError::Conflict) => self.status().conflicts += 1,
            Some(error) => self.record_error(id, &error.to_string()),
        }
    }

    /// Counts a state that could not be loaded or saved.
    pub(super) fn record_error(&self, id: &StateId, error: &str) {
        self.status().errors.record(self.shared.context.uptime(), 1, &id.id, error);
    }

    /// Adds the store's figures to `report`.
    pub(super) fn report(&self, now: Duration, report: DurableReport) -> DurableReport {
        let status = self.status();
        let is_private = status.health.failure() == status.private_error.as_deref();
        DurableReport {
            saves: status.saves,
            conflicts: status.conflicts,
            store_errors: status.errors.count,
            store_error: status.errors.latest(now),
            outage: status.health.failure().map(|error| Outage { error: Some(error.to_owned()), is_private }),
            ..report
        }
    }

    /// Returns the store's extension, whether or not it has its tables.
    pub(super) fn extension(&self) -> Result<&dyn MessageStore, String> {
        if self.shared.context.services.announced.is_previous_release {
            return Err("this node acts as release 0.5.0".to_owned());
        }
        self.store.messages().ok_or_else(|| "its store does not implement Store::messages".to_owned())
    }

    /// Returns the store's extension, if it has its tables.
    pub(super) fn messages(&self) -> Result<&dyn MessageStore, String> {
        match &self.status().support {
            Some(MessageSupport::Available) => {}
            Some(MessageSupport::Missing(reason)) => return Err(reason.clone()),
            None => return Err("its store has not answered yet".to_owned()),
        }
        self.extension()
    }

    /// Returns the store for requests that must not count for its health.
    pub(super) fn store(&self) -> &dyn Store {
        &*self.store
    }

    pub(super) fn identity(&self) -> Option<u64> {
        self.status().report.identity
    }

    async fn confirm(&self, id: &StateId, expected: u64) -> Result<u64, SaveError> {
        match self.version(id).await {
            Ok(version) if version == expected => Ok(version),
            Ok(_) => Err(SaveError::Conflict),
            Err(reason) => Err(SaveError::NotApplied(reason.into())),
        }
    }

    /// Returns whether a row that had the version `seen` and now has `found` has lost writes.
    pub(super) fn has_gone_back(&self, seen: u64, found: u64) -> bool {
        found < seen && (found == 0 || !self.status().has_unordered_versions)
    }

    pub(super) fn is_identified(&self) -> bool {
        self.status().is_identified
    }

    /// Waits until the store has told its identity. Without that, an actor could start from the wrong store.
    pub(super) async fn identify(&self) -> Result<(), Unfit> {
        self.checks.join_running(&Depth::Identity, self.check(Depth::Identity)).await;
        let status = self.status();
        match status.health.failure() {
            Some(reason) if !status.is_identified => Err(Unfit::Failing(reason.to_owned())),
            _ => Ok(()),
        }
    }

    /// Finds out whether the store as a whole is the cause of a failure.
    pub(super) async fn diagnose(&self) {
        if self.status().health.failure().is_none() {
            Box::pin(self.checks.join_next(&Depth::Rows, self.check(Depth::Rows))).await;
        }
    }

    /// Returns why calls should go to another node. It knows that sooner than the gossip.
    pub(super) fn unfit(&self, group: &Group) -> Option<Unfit> {
        let status = self.status();
        if group.stores.is_rejected(group.view.me(), &status.report) {
            return Some(Unfit::Rejected);
        }
        let reason = status.health.failure().filter(|_| group.has_other_working_store())?;
        Some(Unfit::Failing(reason.to_owned()))
    }

    /// Updates what this node announces, and logs when it stops or resumes hosting.
    pub(super) fn announce(&self, group: &Group) {
        let actor = self.actor;
        let me = group.view.me();
        let status = &mut *self.status();
        let was_rejected = status.report.rank == StoreRank::Rejected;
        if !group.is(me, MemberState::Joining) && !self.shared.lifecycle.awaits_gossip(&group.view) {
            let is_silent = |host: &_| group.is(host, MemberState::Dead) || group.is(host, MemberState::Away);
            let now = self.shared.context.uptime();
            status.report.rank = status.rejection.rank(&group.stores, me, &status.report, is_silent, now);
        }
        match status.report.rank {
            StoreRank::Rejected if !was_rejected => warn!(
                actor,
                "this node does not host the type, because its store differs from that of the hosts; give all nodes the same one"
            ),
            StoreRank::Provisional if was_rejected => {
                warn!(
                    actor,
                    "this node hosts the type from its own store, because all hosts with another one have left"
                );
            }
            _ => {}
        }
        status.report.is_failing = status.health.failure().is_some();
        self.shared.context.services.stores().insert(actor, status.report);
    }

    /// Checks the store after each suspicion and while it fails, for as long as the node runs.
    pub(super) async fn keep_checking(&self) {
        let mut depth = Depth::Identity;
        loop {
            self.checks.join_running(&depth, self.check(depth)).await;
            sleep(CHECK_INTERVAL).await;
            let is_failing = self.status().health.failure().is_some();
            let is_suspected = is_failing || timeout(IDENTITY_INTERVAL, self.suspected.notified()).await.is_ok();
            depth = if is_suspected { Depth::Rows } else { Depth::Identity };
        }
    }

    async fn check(&self, depth: Depth) {
        // A store that is merely slow must get to tell its identity.
        let limit = if depth == Depth::Identity { self.request_limit() } else { self.check_limit() };
        let mut result = self.read_identity(limit).await;
        if result.is_ok() && depth == Depth::Rows {
            result = self.check_rows().await;
        }
        let mut status = self.status();
        let was_failing = status.health.failure().is_some();
        if result.is_err() || depth == Depth::Rows {
            status.health.checked(result);
        }
        match status.health.failure() {
            Some(reason) if !was_failing => {
                warn!(actor = self.actor, reason, "the store fails; this node hosts the type only if no other one can");
                self.suspected.notify_one();
            }
            None if was_failing => {
                info!(actor = self.actor, "the store works again");
                status.errors.succeeded();
            }
            _ => {}
        }
        self.checked.notify_one();
    }

    async fn read_identity(&self, limit: Duration) -> Result<(), String> {
        let identity = within(limit, self.store.identity()).await?;
        let support = match self.extension() {
            Ok(store) => within(limit, store.prepare()).await?,
            Err(reason) => MessageSupport::Missing(reason),
        };
        let mut status = self.status();
        status.report.has_messages = Some(support == MessageSupport::Available);
        status.support = Some(support);
        status.is_identified = true;
        status.report.identity = identity.as_deref().map(hash);
        Ok(())
    }

    async fn check_rows(&self) -> Result<(), String> {
        let id = StateId { actor: self.actor, id: CHECK_ID.to_owned() };
        let limit = self.check_limit();
        if let Err(reason) = within(limit, self.store.version(&id)).await {
            let readable = self.status().readable.clone().ok_or(reason.as_str())?;
            let Err(error) = within(limit, self.store.version(&readable)).await else { return Ok(()) };
            // An error that two rows share quotes neither.
            self.status().private_error = (error != reason).then(|| error.clone());
            return Err(error);
        }
        let write = async {
            match self.store.save(&id, CHECK_VERSION, Bytes::new()).await {
                Ok(_) | Err(SaveError::Conflict) => Ok(()),
                Err(error) => Err(error.into()),
            }
        };
        within(limit, write).await
    }

    /// Runs a request. A slow or failed one starts a check.
    pub(super) async fn request<T>(&self, operation: impl Future<Output = Result<T, BoxError>>) -> Result<T, String> {
        let limit = self.request_limit();
        let slow = limit / 8;
        let mut operation = pin!(isolated(operation));
        let first = timeout(slow, &mut operation).await;
        if !matches!(first, Ok(Ok(_))) {
            self.suspected.notify_one();
        }
        match first {
            Ok(result) => result,
            Err(_) => timeout(limit - slow, operation).await.map_err(|_| format!("timed out after {limit:?}"))?,
        }
    }

    /// A call may need a load, the rest of a round, and its own round.
    pub(super) fn request_limit(&self) -> Duration {
        self.shared.context.config.request_patience / 4
    }

    /// A check should end before the calls that wait for the store do.
    fn check_limit(&self) -> Duration {
        (self.request_limit() / 3).max(CHECK_TIMEOUT).min(self.request_limit())
    }

    fn status(&self) -> MutexGuard<'_, Status> {
        self.status.lock().expect("no panic under this lock")
    }
}

async fn within<T>(limit: Duration, operation: impl Future<Output = Result<T, BoxError>>) -> Result<T, String> {
    timeout(limit, isolated(operation)).await.map_err(|_| format!("timed out after {limit:?}"))?
}

fn without_rows(version: u64) -> Committed {
    Committed { version, lengths: Vec::new() }
}

fn hash(identity: &str) -> u64 {
    let mut hasher = SipHasher13::new();
    hasher.write(identity.as_bytes());
    hasher.finish()
}
