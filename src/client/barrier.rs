//! Holds back the calls of a durable actor's handler until the state that it has seen is saved.

use futures::{FutureExt, channel::oneshot, future::Shared};

/// Completes when a change is saved, or is known not to be confirmed. The default has nothing to wait for.
#[derive(Debug, Clone, Default)]
pub(crate) struct Barrier(Option<Shared<oneshot::Receiver<()>>>);

/// Opens a barrier. Dropping it fails the calls behind that.
pub(crate) struct Opener(oneshot::Sender<()>);

/// The state on which a call was based has not been saved.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("the store has not confirmed the state of the calling actor")]
pub(crate) struct Unsaved;

impl Barrier {
    pub(crate) fn new() -> (Opener, Self) {
        let (opener, opened) = oneshot::channel();
        (Opener(opener), Self(Some(opened.shared())))
    }

    pub(crate) async fn pass(&self) -> Result<(), Unsaved> {
        let Some(opened) = self.0.clone() else { return Ok(()) };
        opened.await.map_err(|_| Unsaved)
    }
}

impl Opener {
    pub(crate) fn open(self) {
        let _ = self.0.send(());
    }
}
