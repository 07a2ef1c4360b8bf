//! Registers a durable type with its node, and runs its background work.

use std::{marker::PhantomData, sync::Arc};

use super::{
    behavior::{Behavior, Settings, Typed},
    definition::Durable,
    host::Host,
    id_check::{IdCheck, IdVerdict},
    store::{StateId, Store},
};
use crate::{
    app::{
        common::{
            Home, Service,
            calls::{Link, linked, serve},
        },
        key_actors::{Outcome, Withdraw, notice},
    },
    config::ConfigError,
    core::membership::ServiceId,
    key::Key,
    provider::{Accepted, Handlers},
};

/// A durable type before its node starts.
pub(crate) struct DurableType {
    settings: Settings,
    behavior: Arc<dyn Behavior>,
    store: Arc<dyn Store>,
    link: Link<Host>,
}

impl DurableType {
    pub(crate) fn new<D: Durable>(store: Arc<dyn Store>) -> Self {
        Self {
            settings: Settings::of::<D>(),
            behavior: Arc::new(Typed::<D>(PhantomData)),
            store,
            link: Link::default(),
        }
    }
}

impl Service for DurableType {
    fn id(&self) -> ServiceId {
        self.settings.protocol.service_id()
    }

    fn check(&self) -> Result<(), ConfigError> {
        if !self.settings.lacks_on_err {
            return Ok(());
        }
        Err(ConfigError {
            field: "ON_ERR",
            value: format!(
                "not declared for the durable type {}, whose Reply is a Result",
                self.settings.protocol.name()
            ),
            range: "`const ON_ERR: OnErr<Self::Reply> = OnErr::UNDO`, with which a call that replies with `Err` saves nothing, or \
                `OnErr::KEEP`, with which it saves its changes, messages and timers (import `datad_gossip::durable_actors::OnErr`)",
        })
    }

    fn register(&self, handlers: Handlers) -> Handlers {
        let id = self.id();
        let service = (id.name.as_str(), id.version);
        let link = self.link.clone();
        let behavior = self.behavior.clone();
        let handlers = handlers.on_any_key(&self.settings.protocol.orders, move |key, text, address| {
            let order = behavior.decode_order(text)?;
            let Ok(host) = linked(&link) else {
                address.accept().reply(notice(Outcome::Elsewhere));
                return Ok(Accepted::default());
            };
            Ok(host.on_order(key, order, text.len(), address.accept()).unwrap_or_default())
        });
        let handlers = serve(handlers, service, &self.link, Host::on_withdraw);
        let handlers = serve(handlers, service, &self.link, Host::on_wake);
        let handlers = serve(handlers, service, &self.link, Host::on_check_id);
        let handlers = serve(handlers, service, &self.link, Host::on_list_ids);
        let handlers = serve(handlers, service, &self.link, Host::on_list_pending);
        let handlers = serve(handlers, service, &self.link, Host::on_discard);
        let handlers = serve(handlers, service, &self.link, Host::on_discard_many);
        let handlers = serve(handlers, service, &self.link, Host::on_refresh_summaries);
        let handlers = serve(handlers, service, &self.link, Host::on_describe);
        let handlers = serve(handlers, service, &self.link, Host::on_read_state);
        let handlers = serve(handlers, service, &self.link, Host::on_poll);
        let handlers = serve(handlers, service, &self.link, Host::on_claim);
        serve(handlers, service, &self.link, Host::on_settled)
    }

    fn start(self: Box<Self>, home: Home) {
        let context = home.shared.context.clone();
        let host = Arc::new(Host::new(home, self.settings, self.behavior, self.store));
        let _ = self.link.set(Arc::downgrade(&host));
        host.monitor.announce(&host.group());
        context.services.add_reporter(host.settings.protocol.service_id(), Arc::downgrade(&host));
        context.spawn(context.services.holders.track_future(host.clone().finish_on_departure()));
        context.spawn(async move {
            futures::join!(
                host.keep_settling(),
                host.keep_absence(),
                host.keep_expiring(),
                host.keep_announcing(),
                host.keep_polling(),
                host.keep_pruning(),
                host.keep_serving_watchers(),
                host.keep_measuring_queues(),
                host.keep_expiring_outcomes(),
                host.keep_watching_neighbours(),
                host.keep_checking_summaries(),
                host.monitor.keep_checking()
            );
        });
    }
}

impl Host {
    async fn on_withdraw(self: Arc<Self>, key: Key, Withdraw(id): Withdraw) {
        self.withdrawals.withdraw(key, id);
    }

    async fn on_check_id(self: Arc<Self>, key: Key, check: IdCheck) -> Result<IdVerdict, String> {
        self.check_store().await?;
        self.sender.ids.judge(&self.monitor, StateId::of(self.name(), &key), &check).await
    }

    async fn keep_announcing(&self) {
        let mut views = self.shared().lookup.view.subscribe();
        let interval = self.shared().context.config.profile.settle();
        loop {
            let group = self.group();
            self.monitor.announce(&group);
            self.sender.sightings().observe(&group.view);
            tokio::select! {
                biased;
                () = self.monitor.checked.notified() => {}
                _ = tokio::time::timeout(interval, views.changed()) => {}
            }
        }
    }
}
