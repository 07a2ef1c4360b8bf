//! Registers a cache with a node, and runs its background work.

use std::{any::Any, sync::Arc};

use arc_swap::ArcSwap;

use super::{
    codec::ValueCodec,
    local::Local,
    settings::{Loaders, Settings},
};
use crate::{
    app::common::{
        Home, Service,
        calls::{Link, serve, serve_quickly},
    },
    core::membership::ServiceId,
    provider::Handlers,
    runtime::context::RunningCache,
};

/// What all handles of a cache share.
pub(super) struct Definition {
    pub(super) settings: Settings,
    /// The cache on each node of this process that has it.
    pub(super) nodes: ArcSwap<Vec<Arc<Local>>>,
    pub(super) loaders: Loaders,
    codec: ValueCodec,
}

impl Definition {
    pub(super) fn new(settings: Settings, loaders: Loaders, codec: ValueCodec) -> Self {
        Self { settings, nodes: ArcSwap::default(), loaders, codec }
    }
}

/// Connects a cache to one node. Dropping it frees that node's values.
pub(super) struct Registration {
    definition: Arc<Definition>,
    link: Link<Local>,
    handle: Arc<dyn Any + Send + Sync>,
}

impl Registration {
    pub(super) fn new(definition: Arc<Definition>, handle: Arc<dyn Any + Send + Sync>) -> Self {
        Self { definition, handle, link: Link::default() }
    }
}

impl Service for Registration {
    fn id(&self) -> ServiceId {
        self.definition.settings.id()
    }

    fn register(&self, handlers: Handlers) -> Handlers {
        let id = self.id();
        let service = (id.name.as_str(), id.version);
        let handlers = serve_quickly(handlers, service, &self.link, Local::begin_get, Local::on_get);
        let handlers = serve(handlers, service, &self.link, Local::on_get_many);
        let handlers = serve(handlers, service, &self.link, Local::on_peek);
        let handlers = serve_quickly(handlers, service, &self.link, Local::begin_push, Local::on_push);
        let handlers = serve(handlers, service, &self.link, Local::on_handed_off);
        let handlers = serve(handlers, service, &self.link, Local::on_replicate);
        let handlers = serve(handlers, service, &self.link, Local::on_replicate_many);
        let handlers = serve(handlers, service, &self.link, Local::on_peek_many);
        let handlers = serve(handlers, service, &self.link, Local::on_invalidate);
        let handlers = serve(handlers, service, &self.link, Local::on_missed);
        serve(handlers, service, &self.link, Local::on_compare)
    }

    fn start(self: Box<Self>, home: Home) {
        let context = home.shared.context.clone();
        let Definition { settings, loaders, codec, .. } = &*self.definition;
        let local = Arc::new(Local::new(home, settings.clone(), loaders.clone(), *codec));
        let _ = self.link.set(Arc::downgrade(&local));
        self.definition.nodes.rcu(|nodes| nodes.iter().chain([&local]).cloned().collect::<Vec<_>>());
        context.services.add_reporter(self.id(), Arc::downgrade(&local));
        context.services.caches().insert(self.id(), RunningCache { handle: self.handle.clone() });
        let holder = local.clone();
        context.spawn(context.services.holders.track_future(async move { holder.keep_replicas().await }));
        context.spawn(async move {
            let _registered = self;
            tokio::join!(local.keep_lease(), local.verify_peers(), local.free_expired(), local.collect_reports());
        });
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let Some(own) = self.link.get() else { return };
        if let Some(local) = own.upgrade() {
            local.home.shared.context.services.caches().remove(&local.settings.id());
        }
        let is_other = |local: &&Arc<Local>| Arc::as_ptr(local) != own.as_ptr();
        self.definition.nodes.rcu(|nodes| nodes.iter().filter(is_other).cloned().collect::<Vec<_>>());
    }
}
