//! A client for code that is created before its node.

use std::sync::{Arc, Weak};

use tokio::sync::watch;

use crate::{client::Client, runtime::Shared};

/// The future client of a node, for its own provider and handlers. It does not keep the node in memory, so they can
/// capture it. Cheap to clone.
#[derive(Debug, Clone)]
pub struct LazyClient(watch::Receiver<Option<Weak<Shared>>>);

impl LazyClient {
    /// Waits until the node is launched. Returns `None` if it did not start, or is gone. Cancel safe.
    pub async fn get(&self) -> Option<Client> {
        self.0.clone().wait_for(Option::is_some).await.ok()?.as_ref()?.upgrade().map(Client::new)
    }
}

/// The builder's end of its lazy clients.
#[derive(Default)]
pub(super) struct LazyClients(watch::Sender<Option<Weak<Shared>>>);

impl LazyClients {
    pub(super) fn subscribe(&self) -> LazyClient {
        LazyClient(self.0.subscribe())
    }

    pub(super) fn resolve(self, shared: &Arc<Shared>) {
        self.0.send_replace(Some(Arc::downgrade(shared)));
    }
}
