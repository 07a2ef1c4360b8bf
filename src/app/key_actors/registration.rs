//! Registers an actor type with its node, and handles the messages of callers and other hosts.

use std::sync::Arc;

use super::{
    behavior::Behavior,
    driver::Driver,
    host::{Entry, Host},
    intake::notice,
    mailbox::Need,
    messages::{Claim, Offer, Order, Outcome, Release, Withdraw},
    queued_call::{QueuedCall, now},
};
use crate::{
    app::common::{
        Home, Service,
        calls::{Link, linked, serve},
        spans,
    },
    core::{
        app::handoff::{MeetingRule, Place, Verdict, Vote},
        membership::ServiceId,
    },
    key::Key,
    provider::{Accepted, Handlers, Responder, failure_line},
};

/// An actor type before its node starts.
pub(crate) struct ActorType {
    behavior: Behavior,
    link: Link<Host>,
}

impl ActorType {
    pub(crate) fn new(behavior: Behavior) -> Self {
        Self { behavior, link: Link::default() }
    }
}

impl Service for ActorType {
    fn id(&self) -> ServiceId {
        self.behavior.protocol.service_id()
    }

    fn register(&self, handlers: Handlers) -> Handlers {
        let id = self.id();
        let service = (id.name.as_str(), id.version);
        let link = self.link.clone();
        let decode_order = self.behavior.decode_order;
        let handlers = handlers.on_any_key(&self.behavior.protocol.orders, move |key, text, address| {
            let order = decode_order(text)?;
            let Ok(host) = linked(&link) else {
                address.accept().reply(notice(Outcome::Elsewhere));
                return Ok(Accepted::default());
            };
            Ok(host.on_order(&key, order, text.len(), address.accept()).unwrap_or_default())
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
        let host = Arc::new(Host::new(home, self.behavior, |host, key, changed| Driver::new(host, key, changed).run()));
        let _ = self.link.set(Arc::downgrade(&host));
        let context = &host.home.shared.context;
        context.services.add_reporter(host.protocol.service_id(), Arc::downgrade(&host));
        context.spawn(host.clone().keep_moving());
        context.spawn(host.clone().keep_ending_idle());
        context.spawn(context.services.holders.track_future(host.clone().wake_all_on_departure()));
        context.spawn(host.clone().limit_departure());
        context.spawn(host.clone().keep_absence());
        if host.behavior.has_state {
            context.spawn(host.clone().watch_hosts());
            context.spawn(context.services.holders.track_future(host.clone().testify_on_departure()));
        }
    }
}

impl Host {
    /// Puts a call into its actor's mailbox, and prepares the worker or starts the instance that it needs.
    fn on_order(self: Arc<Self>, key: &Key, order: Order, size_bytes: usize, responder: Responder) -> Option<Accepted> {
        let Order::Call(terms, request) = order else {
            responder.reply(failure_line("the actor is not durable"));
            return None;
        };
        let answer = self.intake.admit(key, terms, size_bytes, responder)?;
        let weak_answer = answer.downgrade();
        let span = spans::handle(self.protocol.name(), key, &self.home.shared.context.name);
        let call = Box::new(QueuedCall { id: terms.id, request, answer, span });
        let pushed = self.with_entry(key, |entry| {
            if self.turns_calls_away(entry) {
                // `with_entry` may have created the entry, and only a driver removes it again.
                self.wake_driver(key, entry);
                return Err(call);
            }
            call.answer.enqueue(&entry.activity);
            let (ticket, need) = entry.calls.push(now(), call);
            let mut work = None;
            match need {
                Need::Nothing => {}
                Need::Worker(shift) => work = entry.running.as_ref().map(|running| (running.instance.clone(), shift)),
                Need::Instance => self.wake_driver(key, entry),
            }
            if entry.running.is_none() {
                self.return_if_needed();
            }
            Ok((ticket, Arc::downgrade(&entry.calls), work))
        });
        let (ticket, calls, work) = pushed.map_err(|call| call.answer.redirect()).ok()?;
        let task = work.map(|(instance, shift)| self.prepare_worker(instance, shift));
        let cancel = Box::new(move || {
            drop(calls.upgrade().and_then(|calls| calls.give_up(now(), ticket)));
            weak_answer.abandon();
        });
        Some(Accepted { cancel: Some(cancel), task })
    }

    /// Returns whether no instance on this node will take another call of `entry`.
    fn turns_calls_away(&self, entry: &Entry) -> bool {
        let context = &self.home.shared.context;
        match &entry.running {
            _ if !context.is_running() => true,
            Some(running) if running.is_moving => true,
            Some(_) => false,
            None => self.overdue.is_cancelled(),
        }
    }

    async fn on_withdraw(self: Arc<Self>, key: Key, Withdraw(id): Withdraw) {
        let withdrawn = self.entries().get(&key).and_then(|entry| entry.calls.withdraw(now(), |call| call.id == id));
        if let Some(call) = withdrawn {
            call.answer.withdraw();
        }
    }

    async fn on_claim(self: Arc<Self>, key: Key, claim: Claim) -> Vote {
        if claim.group != self.group().digest {
            return Vote::Busy;
        }
        let own = self.protocol.version();
        let keeps_version =
            claim.version != own && !matches!(self.place(&key), Place::At(_, version) if version != own);
        if let Some((host, number)) = claim.from.clone().filter(|_| self.behavior.has_state) {
            self.silences().note_claim(host, number);
        }
        if let Some(entry) = self.entries().get_mut(&key) {
            if entry.running.is_some() {
                self.hurry(&key, entry);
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
            self.wake_driver(&key, entry);
            entry.slot.offered(
                offer.fence,
                if self.behavior.has_state { MeetingRule::BothStates } else { MeetingRule::HigherFence },
            )
        })
    }

    async fn on_release(self: Arc<Self>, key: Key, release: Release) {
        if let Some(entry) = self.entries().get_mut(&key) {
            entry.slot.release(release.fence);
            self.note_handoff();
            self.wake_driver(&key, entry);
        }
    }
}
