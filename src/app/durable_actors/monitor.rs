//! Makes this node's requests to the store of one type, and finds out whether that works and is the cluster's.
//!
//! A failed or slow request may be the fault of one row. So it only starts a check, which reads and writes a row that never exists.

use std::{
    collections::BTreeSet,
    hash::Hasher,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use futures::future::try_join_all;
use siphasher::sip::SipHasher13;
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout, timeout_at},
};
use tracing::{Instrument, info, warn};

use super::{
    store::{Committed, MessageStore, MessageSupport, SaveError, StateId, Store, Stored},
    summaries::Summaries,
};
use crate::{
    app::common::{StoreSettings, isolated},
    core::{
        app::{
            Group, StoreHealth,
            change::{Change, StateChange},
            report::{DurableReport, Outage},
            seniority::{Seniority, Tenancy},
            statistics::Failures,
        },
        membership::{Member, MemberState, StoreRank, StoreReport},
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
    /// Set if the type has summaries.
    pub(super) summaries: Option<Summaries>,
    status: Mutex<Status>,
    checks: SingleFlight<Depth, ()>,
    suspected: Notify,
    /// Notified after each check.
    pub(super) checked: Notify,
    decided: Notify,
}

#[derive(Default)]
struct Status {
    /// Whether the store has told its identity, or that it has none.
    is_identified: bool,
    /// `None` until then.
    support: Option<MessageSupport>,
    report: StoreReport,
    health: StoreHealth,
    trial: Trial,
    /// Whether any write of this process has succeeded, including the write of a health check.
    has_taken_write: bool,
    tenancy: Tenancy,
    /// Why the store has not told which cluster hosts, if its last request for that has failed.
    tenancy_failure: Option<String>,
    /// The identities of the stores that this node's store may replace: those given to `replaces_store`, and this node's former ones.
    replaced: BTreeSet<u64>,
    /// The stores of the other nodes, as last seen.
    others: BTreeSet<u64>,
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

/// Whether the store has ever worked for this process.
#[derive(Default, PartialEq, Eq)]
enum Trial {
    #[default]
    Pending,
    Failed(String),
    Passed,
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
    /// Another cluster uses this one, or may.
    Taken(Tenancy),
}

impl Unfit {
    pub(super) fn describe(&self, node: &NodeName) -> String {
        match self {
            Self::Rejected => format!("{node} has another store than the other hosts"),
            Self::Taken(tenancy) => format!("{node} waits for {}", tenancy_obstacle(tenancy)),
            Self::Failing(reason) => format!("the store fails at {node}: {reason}"),
        }
    }
}

impl Monitor {
    pub(super) fn new(
        shared: Arc<Shared>,
        actor: &'static str,
        store: Arc<dyn Store>,
        summaries: Option<Summaries>,
        settings: &StoreSettings,
    ) -> Self {
        let tenancy = Seniority::new(settings.are_shared).tenancy();
        Self {
            shared,
            actor,
            store,
            summaries,
            status: Mutex::new(Status { tenancy, replaced: settings.replaced.clone(), ..Status::default() }),
            checks: SingleFlight::default(),
            suspected: Notify::new(),
            checked: Notify::new(),
            decided: Notify::new(),
        }
    }

    pub(super) async fn load(&self, id: &StateId) -> Result<Stored, String> {
        let stored = self.request(self.store.load(id)).instrument(trace::span_within!("load")).await?;
        let mut status = self.status();
        status.readable = Some(id.clone());
        status.trial = Trial::Passed;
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

    /// Decides the conditional timers of `change`. Returns `None` if that leaves nothing to save.
    pub(super) async fn decide_timers(&self, change: &Change) -> Result<Option<Arc<Change>>, String> {
        let store = self.messages()?;
        let heads = self.request(try_join_all(change.undecided_timers().map(|queue| store.head(queue, 0)))).await?;
        let pending = change.undecided_timers().zip(heads).filter(|(_, head)| head.length > 0);
        let decided = change.decide_timers(pending.map(|(queue, _)| &queue.name));
        Ok((!decided.is_empty()).then(|| Arc::new(decided)))
    }

    /// Uses the extensions only for a change that needs them.
    async fn write(&self, id: &StateId, expected: u64, change: &Change) -> Result<Committed, SaveError> {
        if let Some(summaries) = &self.summaries
            && let Ok(store) = summaries.store(&*self.store)
        {
            return summaries.commit(store, id, expected, change, || self.shared.context.uptime()).await;
        }
        let is_plain = !change.concerns_rows();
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
            summaries: self.summaries.as_ref().map(|summaries| summaries.report(now, &*self.store)),
            ..report
        }
    }

    /// Returns the store's extension, whether or not it has its tables.
    pub(super) fn extension(&self) -> Result<&dyn MessageStore, String> {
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

    /// Returns whether the store has told its identity, and which cluster hosts.
    pub(super) fn is_settled(&self) -> bool {
        let status = self.status();
        status.is_identified && status.tenancy != Tenancy::Undecided
    }

    /// Waits until the store [is settled](Self::is_settled). Otherwise an actor could load its state from the wrong store.
    pub(super) async fn settle(&self) -> Result<(), Unfit> {
        if !self.status().is_identified {
            self.checks.join_running(&Depth::Identity, self.check(Depth::Identity)).await;
            let status = self.status();
            if let Some(reason) = status.health.failure().filter(|_| !status.is_identified) {
                return Err(Unfit::Failing(reason.to_owned()));
            }
        }
        let deadline = Instant::now() + self.request_limit();
        loop {
            let decided = self.decided.notified();
            match &*self.status() {
                status if status.tenancy != Tenancy::Undecided => return Ok(()),
                Status { tenancy_failure: Some(reason), .. } => return Err(Unfit::Failing(reason.clone())),
                _ => {}
            }
            timeout_at(deadline, decided).await.map_err(|_| Unfit::Taken(Tenancy::Undecided))?;
        }
    }

    /// Records why the latest attempt to decide which cluster hosts has failed, or `None` if it has not failed.
    pub(super) fn set_tenancy_failure(&self, failure: Option<String>) {
        let mut status = self.status();
        status.tenancy_failure = failure.filter(|_| status.tenancy == Tenancy::Undecided);
        if status.tenancy_failure.is_some() {
            self.suspected.notify_one();
            self.decided.notify_waiters();
        }
    }

    pub(super) fn tenancy(&self) -> Tenancy {
        self.status().tenancy.clone()
    }

    pub(super) fn set_tenancy(&self, tenancy: Tenancy) {
        if std::mem::replace(&mut self.status().tenancy, tenancy.clone()) == tenancy {
            return;
        }
        if let Tenancy::Excluded(cluster) = &tenancy {
            warn!(
                actor = self.actor,
                cluster,
                "this node does not host the type, because another cluster has used its store for longer; give it a database of its own"
            );
        }
        if tenancy != Tenancy::Undecided {
            self.decided.notify_waiters();
        }
        self.checked.notify_one();
    }

    /// Finds out whether the store as a whole is the cause of a failure.
    pub(super) async fn diagnose(&self) {
        if self.status().health.failure().is_none() {
            Box::pin(self.checks.join_next(&Depth::Rows, self.check(Depth::Rows))).await;
        }
    }

    /// Records whether a heartbeat was written. Before the first successful write, a failure may mean that the store is read-only.
    pub(super) async fn note_heartbeat(&self, is_written: bool) {
        let has_taken_write = {
            let mut status = self.status();
            status.has_taken_write |= is_written;
            status.has_taken_write
        };
        if !has_taken_write {
            self.diagnose().await;
        }
    }

    /// Returns why calls should go to another node. It knows that sooner than the gossip.
    pub(super) fn unfit(&self, group: &Group) -> Option<Unfit> {
        let status = self.status();
        if group.stores.is_rejected(group.view.me(), &status.report) {
            return Some(Unfit::Rejected);
        }
        if matches!(status.tenancy, Tenancy::Excluded(_)) {
            return Some(Unfit::Taken(status.tenancy.clone()));
        }
        let reason = status.health.failure().filter(|_| group.has_other_working_store())?;
        Some(Unfit::Failing(reason.to_owned()))
    }

    /// Updates what this node announces and what its readiness waits for, and logs when it stops or resumes hosting.
    pub(super) fn announce(&self, group: &Group) {
        let actor = self.actor;
        let me = group.view.me();
        let status = &mut *self.status();
        let was_rejected = status.report.rank == StoreRank::Rejected;
        if !group.is(me, MemberState::Joining) && !self.shared.lifecycle.awaits_gossip(&group.view) {
            let is_over = |identity| status.replaced.contains(&identity) && !self.has_host(group, identity);
            status.report = group.stores.compare(me, status.report, is_over);
        }
        // Another node may have noticed sooner that their common address leads to another database.
        let others = group.stores.identities_beside(me);
        if others.difference(&status.others).any(|other| status.report.identity.is_some_and(|own| own != *other)) {
            self.suspected.notify_one();
        }
        status.others = others;
        match status.report.rank {
            StoreRank::Rejected if !was_rejected => warn!(
                actor,
                hosts_store = group.stores.preferred_to(me, &status.report).map(|identity| format!("{identity:x}")),
                "this node does not host the type, because its store differs from that of the hosts; give all nodes the same one, \
                 or for a planned move name theirs in DATAD_REPLACES_STORE"
            ),
            StoreRank::Established if was_rejected => info!(actor, "the cluster now uses this node's store"),
            _ => {}
        }
        status.report.is_failing = status.health.failure().is_some();
        let services = &self.shared.context.services;
        services.stores().insert(actor, status.report);
        let obstacle = status.obstacle(group).map(|text| format!("the store of {actor}: {text}"));
        services.store_obstacles.send_if_modified(|all| match obstacle {
            Some(text) => all.insert(actor, text.clone()) != Some(text),
            None => all.remove(actor).is_some(),
        });
    }

    /// Returns whether a member that has not left hosts from this store. One that seems dead may only be cut off.
    fn has_host(&self, group: &Group, identity: u64) -> bool {
        let others = group.view.members().filter(|it| it.name != *group.view.me() && it.state != MemberState::Left);
        let mut reports = others.flat_map(Member::stores).filter(|(actor, _)| *actor == self.actor);
        reports.any(|(_, report)| report.identity == Some(identity) && report.rank == StoreRank::Established)
    }

    /// Checks the store after each suspicion and while it fails, for as long as the node runs.
    pub(super) async fn keep_checking(&self) {
        let mut depth = Depth::Identity;
        loop {
            self.checks.join_running(&depth, self.check(depth)).await;
            while !self.try_out().await && self.status().health.failure().is_none() {
                if timeout(CHECK_INTERVAL, self.suspected.notified()).await.is_ok() {
                    self.diagnose().await;
                }
            }
            sleep(CHECK_INTERVAL).await;
            let is_failing = self.status().health.failure().is_some();
            let is_suspected = is_failing || timeout(IDENTITY_INTERVAL, self.suspected.notified()).await.is_ok();
            depth = if is_suspected { Depth::Rows } else { Depth::Identity };
        }
    }

    /// Tests the store with a read, unless one has succeeded before. Returns whether any has succeeded.
    /// A failure does not prove that the store is down, because a store may reject the id of the check.
    async fn try_out(&self) -> bool {
        if self.status().trial == Trial::Passed {
            return true;
        }
        let failure = self.status().health.failure().map(str::to_owned);
        let result = match failure {
            Some(reason) => Err(reason),
            None => within(self.request_limit(), self.store.version(&self.check_id())).await,
        };
        let mut status = self.status();
        if status.trial != Trial::Passed {
            status.trial = result.map_or_else(Trial::Failed, |_| Trial::Passed);
        }
        self.checked.notify_one();
        status.trial == Trial::Passed
    }

    fn check_id(&self) -> StateId {
        StateId { actor: self.actor, id: CHECK_ID.to_owned() }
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
        status.has_taken_write |= result.is_ok() && depth == Depth::Rows;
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
        // An incomplete setup has retries of its own, which are spaced so that they do not hold up the saves.
        if let Some(summaries) = self.summaries.as_ref().filter(|summaries| !summaries.needs_setup()) {
            within(limit, summaries.prepare(self.actor, &*self.store)).await?;
        }
        let mut status = self.status();
        status.report.has_messages = Some(support == MessageSupport::Available);
        status.support = Some(support);
        status.is_identified = true;
        let identity = identity.map(|text| hash(text.as_bytes()));
        let former = std::mem::replace(&mut status.report.identity, identity);
        status.replaced.extend(former.filter(|_| former != identity));
        Ok(())
    }

    async fn check_rows(&self) -> Result<(), String> {
        let id = self.check_id();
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
        self.shared.context.config.request_timeout / 4
    }

    /// A check should end before the calls that wait for the store do.
    fn check_limit(&self) -> Duration {
        (self.request_limit() / 3).max(CHECK_TIMEOUT).min(self.request_limit())
    }

    fn status(&self) -> MutexGuard<'_, Status> {
        self.status.lock().expect("no panic under this lock")
    }
}

impl Status {
    /// Describes what keeps this node from being ready, if anything.
    fn obstacle(&self, group: &Group) -> Option<String> {
        let me = group.view.me();
        if let Some(preferred) = group.stores.preferred_to(me, &self.report) {
            let text = format!(
                "the same one as its hosts; for a planned move, set DATAD_REPLACES_STORE={preferred:x} or stop all nodes"
            );
            return (!self.replaced.contains(&preferred)).then_some(text);
        }
        match &self.trial {
            Trial::Pending => Some("its first answer".to_owned()),
            Trial::Failed(reason) => {
                let has_worked_elsewhere = group.stores.works_elsewhere(me) || self.report.expected.is_some();
                has_worked_elsewhere.then(|| format!("access to it, which other hosts have: {reason}"))
            }
            Trial::Passed
                if let Some(reason) = self.health.failure()
                    && !self.has_taken_write
                    && group.stores.works_elsewhere(me) =>
            {
                Some(format!("a write to it, which other hosts can make: {reason}"))
            }
            Trial::Passed if self.report.identity.is_some() && self.report.rank == StoreRank::New => {
                Some("a comparison with those of the other hosts".to_owned())
            }
            Trial::Passed => (self.tenancy != Tenancy::Hosting).then(|| tenancy_obstacle(&self.tenancy)),
        }
    }
}

fn tenancy_obstacle(tenancy: &Tenancy) -> String {
    let cluster = match tenancy {
        Tenancy::Excluded(Some(name)) => format!("the cluster {name:?}"),
        Tenancy::Excluded(None) => "a cluster without a name".to_owned(),
        Tenancy::Undecided | Tenancy::Hosting => return "proof that no other cluster uses the store".to_owned(),
    };
    format!(
        "a store of its own, because {cluster} has used this one for longer; if that has stopped for good, restart this node"
    )
}

async fn within<T>(limit: Duration, operation: impl Future<Output = Result<T, BoxError>>) -> Result<T, String> {
    timeout(limit, isolated(operation)).await.map_err(|_| format!("timed out after {limit:?}"))?
}

fn without_rows(version: u64) -> Committed {
    Committed { version, lengths: Vec::new() }
}

pub(super) fn hash(bytes: &[u8]) -> u64 {
    let mut hasher = SipHasher13::new();
    hasher.write(bytes);
    hasher.finish()
}
