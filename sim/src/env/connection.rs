//! The way from a machine to the database and to outside services, with its faults.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use rand::{RngExt, rngs::StdRng};
use tokio::time::sleep;

use super::triggers::{Subject, Triggers};
use crate::{
    machine::wall_clock::WallClock,
    model::{BEGAN_UNIX_MS, Clock, Name},
    script::{Script, Sickness, SicknessKind, TriggerKind, TriggerPoint},
    trace::Trace,
};

/// How often a hanging request checks whether the fault is over.
const HANG_INTERVAL: Duration = Duration::from_millis(100);

/// Why an operation of the database or of a [`Service`](crate::Service) failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// Nothing was executed.
    #[error("the database refused the connection")]
    Refused,
    /// A write may or may not have been committed.
    #[error("the connection to the database was lost")]
    ConnectionLost,
    /// The row has another version, and was not changed.
    #[error("the row has another version")]
    Conflict,
}

/// One machine's connection. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Connection {
    shared: Arc<Shared>,
    pub(super) machine: Name,
}

struct Shared {
    state: Mutex<State>,
    scripted: Vec<Sickness>,
    triggers: Triggers,
    clock: Clock,
    trace: Trace,
}

struct State {
    rng: StdRng,
    /// The faults that have hit single requests.
    triggered: Vec<Sickness>,
    faults_end: Duration,
    requests: u64,
    polls: u64,
}

impl Connection {
    /// Creates a connection that belongs to no machine.
    pub(super) fn new(script: &Script, rng: StdRng, clock: Clock, trace: Trace) -> Self {
        let scripted = script.sicknesses.iter().filter(|sickness| sickness.kind.is_of_database()).cloned().collect();
        let state = Mutex::new(State { rng, triggered: Vec::new(), faults_end: script.lasts, requests: 0, polls: 0 });
        let triggers = Triggers::new(&script.triggers, clock.clone());
        Self { shared: Arc::new(Shared { state, scripted, triggers, clock, trace }), machine: "setup".into() }
    }

    pub(super) fn of(&self, machine: Name) -> Self {
        Self { shared: self.shared.clone(), machine }
    }

    pub(crate) fn triggers(&self) -> &Triggers {
        &self.shared.triggers
    }

    /// Ends the faults of all machines.
    pub(crate) fn heal(&self) {
        self.state().faults_end = self.shared.clock.now();
        self.shared.triggers.end();
    }

    /// Returns how many requests all machines have made.
    pub(crate) fn requests(&self) -> u64 {
        self.state().requests
    }

    /// Returns how many of those were [polls](Connection::poll).
    pub(crate) fn polls(&self) -> u64 {
        self.state().polls
    }

    /// Lists the faults of any machine that were present at some time since `since`.
    pub(crate) fn faults_since(&self, since: Duration) -> Vec<Sickness> {
        let now = self.shared.clock.now();
        let state = self.state();
        let all = self.shared.scripted.iter().chain(&state.triggered);
        all.filter(|fault| since < state.faults_end && fault.overlaps(since, now.min(state.faults_end)))
            .cloned()
            .collect()
    }

    pub(super) async fn read<T>(&self, subject: Subject, operation: impl FnOnce() -> T) -> Result<T, StoreError> {
        self.execute(TriggerPoint::AfterRead, || (operation(), Some(subject))).await
    }

    /// Runs a request that a node repeats all the time. It fires no trigger, so that those stay aimed at the application.
    pub(super) async fn poll<T>(&self, operation: impl FnOnce() -> T) -> Result<T, StoreError> {
        self.state().polls += 1;
        self.execute(TriggerPoint::AfterRead, || (operation(), None)).await
    }

    /// Returns the server's time.
    pub(super) fn unix_ms(&self) -> u64 {
        BEGAN_UNIX_MS + (self.shared.clock.now() + self.shared.clock.skipped()).as_millis() as u64
    }

    /// Runs `operation`, which also returns what it has written. It continues if the future is dropped.
    pub(super) async fn write<T: Send + 'static>(
        &self,
        subject: Subject,
        operation: impl FnOnce() -> (T, Option<Subject>) + Send + 'static,
    ) -> Result<T, StoreError> {
        let connection = self.clone();
        let sent = tokio::spawn(async move {
            connection.pass(TriggerPoint::BeforeWrite, &subject).await?;
            let result = connection.execute(TriggerPoint::AfterWrite, operation).await;
            if let Err(error) = &result {
                connection.note(&format!("a write of {} fails: {error}", subject.name));
            }
            result
        });
        match sent.await.map_err(tokio::task::JoinError::try_into_panic) {
            Ok(result) => result,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            Err(Err(_)) => Err(StoreError::ConnectionLost),
        }
    }

    /// Runs `operation` with the server's wall clock, which is never wrong.
    pub(super) fn at_server<T>(&self, operation: impl FnOnce() -> T) -> T {
        WallClock { clock: self.shared.clock.clone(), skew_ms: Arc::default() }.during(operation)
    }

    pub(super) fn note(&self, text: &str) {
        self.shared.trace.note(format!("{} database: {text}", self.machine));
    }

    /// Runs `operation` between a request and a reply, which suffer this machine's faults.
    async fn execute<T>(
        &self,
        point: TriggerPoint,
        operation: impl FnOnce() -> (T, Option<Subject>),
    ) -> Result<T, StoreError> {
        self.state().requests += 1;
        self.travel().await;
        if self.has(SicknessKind::DatabaseRefuses {}) {
            return Err(StoreError::Refused);
        }
        let breaks = self.has(SicknessKind::DatabaseLosesReplies {}) && self.state().rng.random();
        if breaks && self.state().rng.random_bool(0.25) {
            return Err(StoreError::ConnectionLost);
        }
        let (output, subject) = self.at_server(operation);
        if let Some(subject) = subject {
            self.pass(point, &subject).await?;
        }
        self.travel().await;
        if breaks { Err(StoreError::ConnectionLost) } else { Ok(output) }
    }

    /// Suffers the trigger that waits for this event, if any.
    async fn pass(&self, point: TriggerPoint, subject: &Subject) -> Result<(), StoreError> {
        let fired = self.shared.triggers.pass(point, subject, &self.machine).await;
        let Some(trigger) = fired.filter(|trigger| trigger.kind.is_of_request()) else { return Ok(()) };
        let at = self.shared.clock.now();
        let is_delay = trigger.kind == TriggerKind::Delay;
        let kind = if is_delay { SicknessKind::DatabaseHangs {} } else { SicknessKind::DatabaseLosesReplies {} };
        let lasts = Some(trigger.lasts + HANG_INTERVAL);
        let began = at.min(self.state().faults_end);
        self.state().triggered.push(Sickness { at: began, lasts, node: self.machine.clone(), kind });
        if !is_delay {
            return Err(StoreError::ConnectionLost);
        }
        while self.shared.clock.now() < at + trigger.lasts && !self.has_healed() {
            sleep(HANG_INTERVAL).await;
        }
        Ok(())
    }

    async fn travel(&self) {
        // Even a healthy database has outliers, which reorder requests.
        let mut longest = Duration::from_millis(if self.state().rng.random_bool(0.1) { 100 } else { 5 });
        for fault in self.faults() {
            if let SicknessKind::DatabaseSlow { delay } = fault {
                longest += delay;
            }
        }
        let delay = longest.mul_f64(self.state().rng.random());
        sleep(delay).await;
        while self.has(SicknessKind::DatabaseHangs {}) {
            sleep(HANG_INTERVAL).await;
        }
    }

    fn has(&self, fault: SicknessKind) -> bool {
        self.faults().any(|present| present == fault)
    }

    fn faults(&self) -> impl Iterator<Item = SicknessKind> {
        let now = self.shared.clock.now();
        let scripted = if self.has_healed() { &[][..] } else { &self.shared.scripted };
        scripted
            .iter()
            .filter(move |fault| fault.node == self.machine && fault.overlaps(now, now))
            .map(|fault| fault.kind)
    }

    fn has_healed(&self) -> bool {
        self.shared.clock.now() >= self.state().faults_end
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.shared.state.lock().expect("nothing panics while it holds this lock")
    }
}
