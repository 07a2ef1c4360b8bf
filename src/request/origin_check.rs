//! Compares this node's copy of a key with its origin.
//!
//! Requests share [checks](crate::runtime::running_checks). A check runs in a task of its own, so its clock outlives the client. One that
//! has failed by its silence, or whose origin is down, makes way for the next and continues in the background.

use std::{
    future::pending,
    panic::AssertUnwindSafe,
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures::{FutureExt, future::BoxFuture};
use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, debug, error, warn};

use super::blocks::completeness;
use crate::{
    core::{
        catalog::OriginAnswer,
        router::{StaleReason, Subject, Wait},
    },
    key::Key,
    net::wire::Ensured,
    provider::{
        DataVersion, Provider, REVOKED, Scope, UpdateError, Validation,
        handover::Slot,
        silence::SilenceClock,
        tier::{OriginCall, UpstreamAge},
    },
    runtime::{
        Shared,
        origin_watch::{self, CHECK_TIMEOUT, SLOW_ERROR},
        running_checks::Seat,
        validations::{Checked, Comparison},
    },
};

/// The time limit of a check while the origin keeps working on it. An update then finds out whether the key has changed.
pub(super) const WORKING_MAX: Duration = Duration::from_secs(600);

/// Fetches a change that no request waits for any more.
pub(super) type LateUpdate = Arc<dyn Fn(Option<DataVersion>) -> BoxFuture<'static, ()> + Send + Sync>;

/// Lets the nodes that would take over a validation ask the origin too.
pub(super) type ProbeNext = Arc<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>;

#[derive(Clone)]
pub(super) enum CheckPurpose {
    Validation {
        update: LateUpdate,
        /// It joins a running check that began within this time.
        accepts: Duration,
        /// Only the first holder that a request asks has this.
        probe_next: Option<ProbeNext>,
    },
    /// It finds out whether the origin answers. It joins a running check, and updates nothing.
    Probe,
}

#[derive(Clone)]
pub(super) struct OriginCheck {
    pub(super) shared: Arc<Shared>,
    pub(super) provider: Arc<dyn Provider>,
    pub(super) key: Key,
    pub(super) scope: Scope,
    /// What an upstream tier is told.
    pub(super) max_age: Duration,
    pub(super) wait: Wait,
    pub(super) purpose: CheckPurpose,
}

/// The circumstances in which a check starts.
#[derive(Clone, Copy)]
struct Start {
    had_failed: bool,
    /// Whether another check of the key is running.
    overlaps: bool,
}

impl OriginCheck {
    /// Returns the result of the shared check. If the caller leaves, a check that it has started continues.
    pub(super) async fn join(&self) -> Checked {
        let (sender, result) = oneshot::channel();
        let mut task = self.clone().run_for(sender).in_current_span().boxed();
        // It joins at once, so that requests that arrive together share a check however their tasks are scheduled.
        if (&mut task).now_or_never().is_none() {
            self.shared.context.spawn(task);
        }
        result.await.unwrap_or(Err(StaleReason::Unavailable))
    }

    async fn run_for(self, mut caller: oneshot::Sender<Checked>) {
        let seat = self.enter();
        let started = OnceLock::new();
        let run = Box::pin(async {
            let _ = started.set(());
            self.run(&seat).await
        });
        let abandoned = async {
            caller.closed().await;
            if started.get().is_some() {
                Box::pin(self.hedge_without_caller()).await;
                pending::<()>().await;
            }
        };
        let checked = tokio::select! {
            biased;
            checked = seat.join(run) => checked,
            () = abandoned => return,
        };
        drop(seat);
        if caller.send(checked).is_err() {
            self.update_late(checked).await;
        }
    }

    fn enter(&self) -> Seat<'_, Checked> {
        let accepts = match self.purpose {
            CheckPurpose::Validation { accepts, .. } => accepts,
            CheckPurpose::Probe => Duration::MAX,
        };
        // The listings of a repository must stay in order.
        let may_overlap = self.wait == Wait::Verdict && !self.shared.context.is_repository(&self.key);
        self.shared.routing.validations.checks.enter(&self.subject(), self.now(), accepts, may_overlap)
    }

    /// Starts the clocks of the next holders as the caller would have, so that its retry does not wait for them.
    async fn hedge_without_caller(&self) {
        if self.wait == Wait::Verdict
            && let CheckPurpose::Validation { probe_next: Some(probe_next), .. } = &self.purpose
        {
            until_overdue(&self.shared, &self.subject()).await;
            probe_next().await;
        }
    }

    /// Asks the origin until it has responded or failed.
    ///
    /// After a known failure, a check waits no longer than a healthy origin would take, and only an occasional one continues as a probe.
    /// The others are skipped, unless their client cannot tell a stale response: it may have pushed to an origin that is just back.
    async fn run(&self, seat: &Seat<'_, Checked>) -> Checked {
        let routing = &self.shared.routing;
        let subject = self.subject();
        let had_failed = routing.origins.has_failed(&subject);
        let may_continue = !had_failed || routing.origins.admit_probe(&self.key);
        let must_try = had_failed && self.hides_staleness().await;
        if !may_continue && !must_try {
            return Err(StaleReason::Unavailable);
        }
        self.pace().await.inspect_err(|reason| routing.validations.count(Err(*reason)))?;
        let responded = CancellationToken::new();
        let failed = CancellationToken::new();
        let start = Start { had_failed, overlaps: seat.overlaps() };
        let mut check = self.clone().watched(start, responded.clone(), failed.clone()).boxed();
        let given_up = async {
            if !had_failed {
                failed.run_until_cancelled(origin_watch::until_failed(&routing.origins, &subject)).await;
            } else if must_try || self.may_wait_for_recovery() {
                sleep(routing.origins.recovery_wait(&self.key)).await;
            }
        };
        seat.begin_check(self.now(), responded.clone());
        let checked = tokio::select! {
            biased;
            checked = &mut check => Some(checked),
            Some(()) = responded.run_until_cancelled(given_up) => None,
        };
        seat.end_check();
        if let Some(checked) = checked {
            return checked;
        }
        if may_continue {
            let this = self.clone();
            self.shared.context.spawn(async move { this.update_late(check.await).await });
        }
        Err(StaleReason::Unavailable)
    }

    /// Returns whether the client cannot tell a stale response, as with a git listing or a range of a partly held file.
    async fn hides_staleness(&self) -> bool {
        let Self { shared, key, .. } = self;
        self.wait == Wait::Verdict
            && !self.is_probe()
            && (shared.context.is_repository(key) || completeness::lacks_blocks(shared, key).await)
    }

    /// Rations the waits for an origin that is known to fail, so that they cost a client as little on many nodes as on one.
    fn may_wait_for_recovery(&self) -> bool {
        if self.wait == Wait::Brief || self.is_probe() {
            return true;
        }
        let members = self.shared.lookup.view.load().alive().filter(|member| !member.observer).count();
        self.is_first() && self.shared.routing.origins.admit_wait(&self.key, members)
    }

    /// Runs the check, and cancels `failed` if the origin stays silent.
    async fn watched(self, start: Start, responded: CancellationToken, failed: CancellationToken) -> Checked {
        let Start { had_failed, overlaps } = start;
        let Self { shared, key, .. } = &self;
        let routing = &shared.routing;
        let clock = SilenceClock::continuous();
        let began = self.now();
        let mut check = Box::pin(self.compare(&clock, &responded, overlaps));
        // A request that an outage has swallowed says nothing once that is over.
        let counts = || !had_failed || routing.origins.has_failed(&self.subject());
        tokio::select! {
            biased;
            checked = &mut check => {
                let took = self.now() - began;
                if checked == Err(StaleReason::Unavailable) && took >= SLOW_ERROR && counts() {
                    origin_watch::record_slow_failure(routing, &self.subject(), took);
                }
                return checked;
            }
            Some(()) = responded.run_until_cancelled(origin_watch::until_silent(routing, key, &clock)) => {}
        }
        if counts() {
            origin_watch::record_silence(routing, &self.subject(), clock.elapsed());
        }
        if !had_failed {
            warn!(%key, "validation timed out; the copy counts as stale until the origin responds");
        }
        routing.validations.count(Err(StaleReason::Timeout));
        failed.cancel();
        check.await
    }

    /// Asks the origin, and hands a response with new content to an update. Only one check of a key can do that at a time.
    async fn compare(&self, clock: &SilenceClock, responded: &CancellationToken, overlaps: bool) -> Checked {
        let Self { shared, provider, key, .. } = self;
        let slot = Slot::default();
        let call = shared.routing.tiers.origin_call(key, Some(self.max_age)).with_clock(clock.clone());
        let call = call.with_responded(responded.clone()).with_handover(Some(slot.clone()));
        let asked = Box::pin(self.ask_while_working(call, clock));
        let (mut checked, download) = if self.scope.is_all() && !self.is_probe() && !overlaps {
            shared.routing.validations.handovers.validate(key, &slot, asked).await
        } else {
            (asked.await, None)
        };
        responded.cancel();
        if let Some(answer) = self.answer_in(checked) {
            shared.routing.origins.report(&shared.lookup, key, answer).await;
        }
        // The download is as old as this check, so later requests must not join its update. They wait for the next check.
        if download.is_some()
            && let Ok(Comparison { validation: Validation::Changed(target), .. }) = &mut checked
            && self.download().await
        {
            // Report it here: an update that finds the same bytes in this response has not asked the origin, so it reports nothing.
            shared.routing.origins.report(&shared.lookup, key, OriginAnswer::Present).await;
            if let Ok(Ok(version)) =
                timeout(shared.context.config.validation_timeout_or_default(), provider.version(key)).await
            {
                *target = Some(version.unwrap_or_default());
            }
        }
        checked
    }

    /// Returns what a check says about the key's removal. A changed file counts as present again only once its update
    /// has succeeded. A denial counts only if the origin denies all holders.
    fn answer_in(&self, checked: Checked) -> Option<OriginAnswer> {
        match checked.map(|found| found.validation) {
            Ok(Validation::Unchanged(_)) => Some(OriginAnswer::Present),
            Ok(Validation::Changed(_)) if self.shared.context.is_repository(&self.key) => Some(OriginAnswer::Present),
            Err(StaleReason::Deleted) => Some(OriginAnswer::Missing),
            Err(StaleReason::Revoked) => Some(OriginAnswer::Revoked),
            Ok(_) | Err(_) => None,
        }
    }

    /// Runs the update that takes over the response. Returns whether it has succeeded, without waiting for one that has stalled.
    async fn download(&self) -> bool {
        let Self { shared, key, .. } = self;
        tokio::select! {
            biased;
            updated = shared.ports.updater.refresh_changed(key.clone()) => matches!(updated, Ok(Ensured::Ready(_))),
            () = origin_watch::until_stalled(&shared.routing.origins, key) => false,
        }
    }

    /// Asks the origin. Only its silence makes that fail, however long the answer takes.
    async fn ask_while_working(&self, call: OriginCall, clock: &SilenceClock) -> Checked {
        let began = self.now();
        let silence_max = CHECK_TIMEOUT.max(self.shared.context.config.request_timeout);
        tokio::select! {
            biased;
            checked = self.ask(call) => checked,
            () = clock.reaches(silence_max) => Err(StaleReason::Unavailable),
            () = sleep(WORKING_MAX.max(silence_max)) => {
                Ok(Comparison { validation: Validation::Unknown, began, max_age: self.max_age, age: Ok(Duration::ZERO) })
            }
        }
    }

    async fn ask(&self, call: OriginCall) -> Checked {
        let state = &self.shared.routing.validations;
        let started = self.now();
        let (mut result, mut upstream) = self.call_provider(call.clone()).await;
        let needs_retry = matches!(result, Err(UpdateError::Unavailable(_))) && self.now() - started >= SLOW_ERROR;
        if needs_retry && !self.shared.routing.origins.has_failed(&self.subject()) && self.pace().await.is_ok() {
            (result, upstream) = self.call_provider(call).await;
        }
        self.record(result.as_ref().err(), &upstream);
        let validation = match result {
            Ok(validation) => validation,
            Err(error) => {
                debug!(key = %self.key, %error, "validation failed");
                let reason = StaleReason::from(&error);
                state.count(Err(reason));
                let is_revoked_upstream = upstream.stale.is_some_and(|label| label == REVOKED);
                return Err(if is_revoked_upstream { StaleReason::Revoked } else { reason });
            }
        };
        self.shared.routing.origins.record_latency(&self.key, self.now() - started);
        let age = upstream.stale.map_or(Ok(upstream.age), |label| Err(StaleReason::from_label(label.as_bytes())));
        if let (Validation::Unchanged(version), Ok(age)) = (validation, age) {
            state.confirm_scope(self.subject(), (version, started, age));
        }
        let checked = Ok(Comparison { validation, began: started, max_age: self.max_age, age });
        state.count(checked);
        checked
    }

    async fn call_provider(&self, call: OriginCall) -> (Result<Validation, UpdateError>, UpstreamAge) {
        let Self { provider, key, scope, .. } = self;
        let check = match provider.scoped(key) {
            Some(scoped) => scoped.validate_scope(key, scope),
            None => provider.validate(key),
        };
        let (result, upstream) = call.run(AssertUnwindSafe(check).catch_unwind()).await;
        let result = result.unwrap_or_else(|_| {
            error!(%key, "the provider panicked during a validation");
            Err(UpdateError::Failed("the provider panicked".into()))
        });
        (result, upstream)
    }

    fn record(&self, error: Option<&UpdateError>, upstream: &UpstreamAge) {
        let Self { shared, key, .. } = self;
        let origins = &shared.routing.origins;
        match error {
            // The holder that validates reports it. This one would not notice its end.
            Some(UpdateError::Denied(_)) if self.is_probe() => return,
            Some(UpdateError::Unavailable(_)) => {}
            _ => origins.breaker().end_isolation(&self.subject()),
        }
        match StaleReason::outage_of(upstream).filter(|_| error.is_none()) {
            Some(reason) => origins.record_stale_upstream(key, reason),
            None => origins.record(key, error),
        }
        if matches!(error, Some(UpdateError::NotFound)) {
            shared.ports.refresher.deleted(key.clone());
        }
    }

    async fn update_late(&self, checked: Checked) {
        if let CheckPurpose::Validation { update, .. } = &self.purpose
            && let Ok(Comparison { validation: Validation::Changed(target), .. }) = checked
        {
            update(target).await;
        }
    }

    /// Waits until the origin's rate limits allow a check.
    async fn pace(&self) -> Result<(), StaleReason> {
        let Self { shared, key, .. } = self;
        let origins = &shared.routing.origins;
        if origins.rate_limit(key).is_some() {
            return Err(StaleReason::RateLimited);
        }
        let delay = origins.reserve(key, shared.context.config.validation_wait()).ok_or(StaleReason::RateLimited)?;
        if !delay.is_zero() {
            sleep(delay).await;
        }
        Ok(())
    }

    fn is_probe(&self) -> bool {
        matches!(self.purpose, CheckPurpose::Probe)
    }

    /// Returns whether this holder is the first that the request has asked.
    fn is_first(&self) -> bool {
        matches!(self.purpose, CheckPurpose::Validation { probe_next: Some(_), .. })
    }

    fn subject(&self) -> Subject {
        (self.key.clone(), self.scope.clone())
    }

    fn now(&self) -> Duration {
        self.shared.context.uptime()
    }
}

/// Completes when the running check of `subject` has been unanswered for the validation timeout. Cancel safe.
pub(super) async fn until_overdue(shared: &Shared, subject: &Subject) {
    loop {
        let waited = shared.routing.validations.checks.unanswered_for(subject, shared.context.uptime());
        let left = shared.context.config.validation_wait().saturating_sub(waited);
        if left.is_zero() {
            return;
        }
        sleep(left).await;
    }
}
