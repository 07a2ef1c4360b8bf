//! The first half of a call: it waits for its turn, and for the actor's state. All of that can be given up without an effect.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use futures::FutureExt;
use tokio::{sync::oneshot, time::timeout};
use tracing::{debug, warn};

use super::{
    behavior::Response,
    definition::DurableError,
    host::{Host, InUse},
    instance::{Instance, Slot, Standing, Turn},
    monitor::Unfit,
    state::State,
};
use crate::{
    app::{
        key_actors::{Admission, Order, Outcome, Outcomes, Payload, Terms, Wishes, only},
        services::isolated,
    },
    client::Barrier,
    key::Key,
};

/// Why a call does not run here.
enum Refusal {
    Elsewhere,
    Unfit(Unfit),
    NotApplied(String),
}

/// Why an actor has no state.
enum LoadError {
    Store(String),
    Decoding(String),
}

impl Host {
    /// Answers a message. `dropped` is a field of its request that this node's type lacks.
    pub(super) fn on_order(self: Arc<Self>, key: Key, order: Order, dropped: Option<String>) -> Outcomes {
        let (request, terms, confirms) = match order {
            Order::Ask(request) => (request, None, false),
            Order::Deliver(request) => (request, None, true),
            Order::Call(terms, request) => (request, Some(terms), terms.confirms),
            Order::GiveUp(_) => return only(Ok(Outcome::GaveUp(None))),
            Order::TakeOver(_) => return only(Ok(Outcome::TakenOver)),
        };
        let wishes = Wishes { id: terms.map(|terms| terms.id), confirms };
        let intake = self.intake.clone();
        let own_key = key.clone();
        let admission = async move {
            let admitted = self.admit(&own_key, terms, request, dropped).await;
            admitted.unwrap_or_else(|refusal| Admission::Refused(Ok(self.refuse(refusal, terms))))
        };
        intake.answer(key, wishes, admission.boxed())
    }

    async fn admit(
        self: &Arc<Self>,
        key: &Key,
        terms: Option<Terms>,
        request: Payload,
        dropped: Option<String>,
    ) -> Result<Admission, Refusal> {
        if !self.monitor.is_identified() {
            self.check_fitness()?;
            self.monitor.identify().boxed().await.map_err(Refusal::Unfit)?;
        }
        self.check_fitness()?;
        let instance = self.enter(key).ok_or(Refusal::Elsewhere)?;
        if let Some(field) = &dropped {
            self.check_version(field, terms)?;
        }
        let turn = instance.moved.run_until_cancelled(self.prepare(&instance)).await.ok_or(Refusal::Elsewhere)??;
        // This follows the load, which shows whether the other side is still writing.
        if self.yields() {
            drop(turn);
            drop(instance);
            return Err(self.wait_for_majority().boxed().await);
        }
        if let Some(field) = dropped {
            self.report_dropped(&field);
        }
        let (port, response) = oneshot::channel();
        let (running, handled) = oneshot::channel();
        self.shared().context.spawn(InUse::run(instance, turn, request, running, port));
        let outcome = async { Ok(response.await.map(Response::into_outcome).map_err(|_| "the node has stopped")?) };
        Ok(Admission::Taken { handled: handled.map(drop).boxed(), outcome: outcome.boxed() })
    }

    fn check_fitness(&self) -> Result<(), Refusal> {
        self.monitor.unfit(&self.group()).map_or(Ok(()), |unfit| Err(Refusal::Unfit(unfit)))
    }

    /// Refuses a call in a minority. It is repeated if the hosts meet again soon, as they do after a pause.
    async fn wait_for_majority(&self) -> Refusal {
        let context = &self.shared().context;
        let has_met = self.shared().lookup.view.wait_for(|_| !self.yields());
        if timeout(context.config.profile.idle_timeout, has_met).await.is_ok() {
            return Refusal::Elsewhere;
        }
        let reason = format!("{} is cut off from most hosts, which are running the actors of this type", context.name);
        if let Some(times) = self.warnings.yielded.admit(context.uptime()) {
            warn!(actor = self.name(), reason, times, "refusing calls");
        }
        Refusal::NotApplied(reason)
    }

    /// Refuses a request that this node would misread, if its caller has said so by a higher version.
    fn check_version(&self, field: &str, terms: Option<Terms>) -> Result<(), Refusal> {
        let own = self.settings.version;
        match terms.map(|terms| terms.version) {
            Some(version) if version > own => Err(Refusal::NotApplied(format!(
                "the request of version {version} has the field {field}, which version {own} on {} lacks; \
                 repeat it after the deployment",
                self.shared().context.name
            ))),
            _ => Ok(()),
        }
    }

    fn report_dropped(&self, field: &str) {
        self.shared().context.services.actor_fields_dropped.fetch_add(1, Relaxed);
        self.warnings.dropped_field.get_or_init(|| {
            warn!(
                actor = self.name(),
                field, "a request has a field that this node ignores; increase VERSION to refuse such calls"
            );
        });
    }

    fn refuse(&self, refusal: Refusal, terms: Option<Terms>) -> Outcome {
        let group = self.group();
        let me = group.view.me();
        // Release 0.5.0 would send the call here again.
        let is_routed_around = terms.is_some() && group.respects_stores;
        let reason = match refusal {
            Refusal::Elsewhere => return Outcome::Elsewhere,
            Refusal::Unfit(Unfit::Rejected) if is_routed_around => return Outcome::Elsewhere,
            Refusal::Unfit(Unfit::Failing(_)) if is_routed_around && group.has_other_working_store() => {
                return Outcome::Elsewhere;
            }
            Refusal::Unfit(Unfit::Rejected) => format!("{me} has another store than the other hosts"),
            Refusal::Unfit(Unfit::Failing(reason)) => format!("the store fails at {me}: {reason}"),
            Refusal::NotApplied(reason) => reason,
        };
        Response { result: Err(DurableError::NotApplied(reason)), should_repeat: false }.into_outcome()
    }

    /// Returns the turn of a call, with a state to build on.
    async fn prepare(&self, instance: &Instance) -> Result<Turn, Refusal> {
        let mut turn = instance.take_turn().await;
        let current = instance.commits().epoch();
        turn.state.take_if(|(_, epoch)| *epoch != current);
        if turn.state.is_some() && turn.standing == Standing::Current {
            return Ok(turn);
        }
        self.check_fitness()?;
        let error = match self.refresh(instance, &mut turn).boxed().await {
            Ok(()) => return Ok(turn),
            Err(LoadError::Store(error)) => {
                self.monitor.diagnose().await;
                self.check_fitness()?;
                error
            }
            Err(LoadError::Decoding(error)) => error,
        };
        let id = &instance.id.id;
        match self.warnings.load_failed.admit(self.shared().context.uptime()) {
            Some(times) => warn!(actor = self.name(), id, error, times, "cannot load the state of a durable actor"),
            None => debug!(actor = self.name(), id, error, "cannot load the state of a durable actor"),
        }
        Err(Refusal::NotApplied(format!("cannot load the state: {error}")))
    }

    /// Gives `slot` the stored state. No round is running.
    async fn refresh(&self, instance: &Instance, slot: &mut Slot) -> Result<(), LoadError> {
        if slot.standing == Standing::Unclaimed {
            self.claim(&instance.key).await;
            slot.standing = Standing::Doubted;
        }
        let seen = instance.commits().version();
        if slot.state.is_some() {
            if self.monitor.version(&instance.id).await.map_err(LoadError::Store)? == seen {
                slot.standing = Standing::Current;
                return Ok(());
            }
            self.found_foreign_write();
        }
        slot.state = None;
        let stored = self.monitor.load(&instance.id).await.map_err(LoadError::Store)?;
        if self.monitor.has_gone_back(seen, stored.version) {
            self.report_loss(instance, seen, stored.version);
        }
        let epoch = instance.commits().loaded(stored.version);
        let state = isolated(async { State::load(&*self.behavior, stored.state.as_deref()) }).await;
        slot.state = Some((state.map_err(LoadError::Decoding)?, epoch));
        slot.last_change = Barrier::default();
        slot.standing = Standing::Current;
        Ok(())
    }

    fn report_loss(&self, instance: &Instance, seen: u64, found: u64) {
        let context = &self.shared().context;
        context.services.actor_state_losses.fetch_add(1, Relaxed);
        let id = &instance.id.id;
        let message = "an actor's state is lost, because the store has gone back, as after a failover or a restore";
        match self.warnings.gone_back.admit(context.uptime()) {
            Some(times) => warn!(actor = self.name(), id, seen, found, times, "{message}"),
            None => tracing::info!(actor = self.name(), id, seen, found, "{message}"),
        }
    }
}
