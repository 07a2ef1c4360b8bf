//! Registers an actor type with its node, and handles the messages of callers and other hosts.

use std::sync::Arc;

use futures::{FutureExt, StreamExt};
use tokio::sync::oneshot;
use tracing::Span;

use super::{
    actor::KeyActor,
    behavior::Behavior,
    driver::Driver,
    host::Host,
    instance::Delivery,
    intake::{Admission, Outcomes, only},
    messages::{Claim, Offer, Order, Outcome, Release, Withdraw},
    payload::Payload,
    policy::Policy,
};
use crate::{
    app::common::{
        Home, Service,
        calls::{Link, linked, serve},
        meter::MeteredCall,
        spans,
    },
    core::{
        app::handoff::{MeetingRule, Place, Verdict, Vote},
        membership::ServiceId,
    },
    key::Key,
    provider::{BoxError, Handlers},
};

/// An actor type before its node starts.
pub(crate) struct ActorType {
    behavior: Arc<dyn Behavior>,
    policy: Policy,
    link: Link<Host>,
}

impl ActorType {
    pub(crate) fn new<A: KeyActor>(make: impl Fn() -> A + Send + Sync + 'static) -> Self {
        Self { behavior: Arc::new(make), policy: Policy::PLAIN, link: Link::default() }
    }

    pub(crate) fn with_policy(self, policy: Policy) -> Self {
        Self { policy, ..self }
    }
}

impl Service for ActorType {
    fn id(&self) -> ServiceId {
        self.behavior.protocol().service_id()
    }

    fn register(&self, handlers: Handlers) -> Handlers {
        let id = self.id();
        let service = (id.name.as_str(), id.version);
        let link = self.link.clone();
        let behavior = self.behavior.clone();
        let handlers = handlers.on_any_key(&self.behavior.protocol().orders, move |key, text| {
            let order = behavior.decode_order(text)?;
            let outcomes = match linked(&link) {
                Ok(host) => host.on_order(key, order, text.len()),
                Err(_) => only(Ok(Outcome::Elsewhere)),
            };
            let behavior = behavior.clone();
            Ok(outcomes.map(move |outcome| behavior.encode_outcome(outcome)))
        });
        let handlers = serve(handlers, service, &self.link, Host::on_withdraw);
        let handlers = serve(handlers, service, &self.link, Host::on_describe);
        let handlers = serve(handlers, service, &self.link, Host::on_list_keys);
        let handlers = serve(handlers, service, &self.link, Host::on_claim);
        let handlers = serve(handlers, service, &self.link, Host::on_offer);
        let handlers = serve(handlers, service, &self.link, Host::on_inherit);
        serve(handlers, service, &self.link, Host::on_release)
    }

    fn start(self: Box<Self>, home: Home) {
        let host = Arc::new(Host::new(home, self.behavior, self.policy, |host, key, changed| {
            Driver::new(host, key, changed).run()
        }));
        let _ = self.link.set(Arc::downgrade(&host));
        let context = &host.home.shared.context;
        context.services.add_reporter(host.protocol.service_id(), Arc::downgrade(&host));
        context.spawn(host.clone().keep_moving());
        context.spawn(host.clone().limit_departure());
        context.spawn(host.clone().keep_absence());
        if host.has_state {
            context.spawn(host.clone().watch_hosts());
            context.spawn(context.services.holders.track_future(host.clone().testify_on_departure()));
        }
    }
}

impl Host {
    fn on_order(self: Arc<Self>, key: Key, order: Order, size_bytes: usize) -> Outcomes {
        let Order::Call(terms, request) = order else { return only(Err("the actor is not durable".into())) };
        let call = self.meter.begin_call(key.clone());
        let span = spans::handle(self.protocol.name(), &key, &self.home.shared.context.name);
        self.intake.clone().answer(key.clone(), terms, size_bytes, self.admit(key, request, call, span).boxed())
    }

    async fn admit(self: Arc<Self>, key: Key, request: Payload, mut call: MeteredCall, span: Span) -> Admission {
        let policy = self.policy;
        match self.deliver(&key, request, &mut call, span).await {
            Ok(Some(delivery)) => {
                call.dequeue();
                let handled = delivery.handled().boxed();
                Admission::Taken {
                    handled,
                    outcome: delivery.outcome().map(move |outcome| count(call, policy, outcome)).boxed(),
                }
            }
            Ok(None) => Admission::Refused(count(call, policy, Ok(Outcome::Elsewhere))),
            Err(error) => Admission::Refused(count(call, policy, Err(error.into()))),
        }
    }

    async fn on_withdraw(self: Arc<Self>, key: Key, Withdraw(id): Withdraw) {
        self.intake.withdraw(key, id);
    }

    /// Passes `request` to the instance, which is started if necessary. Returns `None` if it is not here.
    async fn deliver(
        self: &Arc<Self>,
        key: &Key,
        request: Payload,
        call: &mut MeteredCall,
        span: Span,
    ) -> Result<Option<Delivery>, String> {
        let (caller, located) = oneshot::channel();
        self.with_entry(key, |entry| {
            call.enqueue(&entry.activity);
            match &entry.instance {
                Some(instance) => drop(caller.send(Ok(Some(instance.clone())))),
                None if self.overdue.is_cancelled() => drop(caller),
                None => {
                    self.return_if_needed();
                    entry.callers.retain(|caller| !caller.is_closed());
                    if entry.callers.is_empty() {
                        entry.changed.notify_one();
                    }
                    entry.callers.push(caller);
                }
            }
        });
        let Some(instance) = located.await.unwrap_or(Ok(None))? else { return Ok(None) };
        match instance.deliver(request, span).await {
            None => instance.start_failure().map_or(Ok(None), |error| Err(format!("the actor did not start: {error}"))),
            delivery => Ok(delivery),
        }
    }

    async fn on_claim(self: Arc<Self>, key: Key, claim: Claim) -> Vote {
        if claim.group != self.group().digest {
            return Vote::Busy;
        }
        let own = self.protocol.version();
        let keeps_version =
            claim.version != own && !matches!(self.place(&key), Place::At(_, version) if version != own);
        if let Some((host, number)) = claim.from.clone().filter(|_| self.has_state) {
            self.silences().note_claim(host, number);
        }
        if let Some(entry) = self.entries().get_mut(&key) {
            if entry.instance.is_some() {
                entry.hurry();
            }
            match entry.slot.vote(keeps_version) {
                Vote::Vacant => {}
                vote => return vote,
            }
        }
        match self.vacancy(&key) {
            Vote::Awaited if claim.from.is_none() => Vote::Busy,
            Vote::GivenUp if claim.from.is_none() => Vote::Vacant,
            vote => vote,
        }
    }

    async fn on_offer(self: Arc<Self>, key: Key, offer: Offer) -> Verdict {
        self.with_entry(&key, |entry| {
            self.return_if_needed();
            entry.changed.notify_one();
            entry
                .slot
                .offered(offer.fence, if self.has_state { MeetingRule::BothStates } else { MeetingRule::HigherFence })
        })
    }

    async fn on_release(self: Arc<Self>, key: Key, release: Release) {
        if let Some(entry) = self.entries().get_mut(&key) {
            entry.slot.release(release.fence);
            self.note_handoff();
            entry.changed.notify_one();
        }
    }
}

/// Ends `call` with its outcome, and returns that.
fn count(call: MeteredCall, policy: Policy, outcome: Result<Outcome, BoxError>) -> Result<Outcome, BoxError> {
    match &outcome {
        Ok(Outcome::Reply(reply)) => call.end((policy.error_in)(reply)),
        Ok(_) => call.skip(),
        Err(error) => call.end(Some(&error.to_string())),
    }
    outcome
}
