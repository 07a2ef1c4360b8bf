//! Keeps the members of the ring on disk, so that the next start knows which ones to wait for. This is best effort: a
//! missing or outdated record costs some needless copies, or delays repairs by `repair_delay`.

use tokio::sync::watch;
use tracing::debug;

use crate::{
    core::{balancer::RingMember, membership::View},
    runtime::Context,
};

const RECORD: &str = "ring";

/// The record's latest content, which a task writes in the background.
pub(super) struct SavedRing(watch::Sender<Vec<RingMember>>);

impl SavedRing {
    /// Reads the record and starts its writer, which ends when this is dropped.
    pub(super) async fn open(context: &Context) -> Self {
        let Some(disk) = context.world.disk() else { return Self(watch::Sender::default()) };
        let bytes = disk.read(RECORD).await.ok().flatten().unwrap_or_default();
        let (sender, mut latest) = watch::channel(serde_json::from_slice(&bytes).unwrap_or_default());
        context.spawn(async move {
            while latest.changed().await.is_ok() {
                let json = serde_json::to_vec(&*latest.borrow_and_update()).expect("names and numbers are valid JSON");
                if let Err(error) = disk.replace(RECORD, json.into()).await {
                    debug!(%error, "cannot save the ring");
                }
            }
        });
        Self(sender)
    }

    pub(super) fn members(&self) -> Vec<RingMember> {
        self.0.borrow().clone()
    }

    /// Saves the ring of `view` if it has changed.
    pub(super) fn update(&self, view: &View) {
        let members = RingMember::all_of(view);
        if *self.0.borrow() != members {
            self.0.send_replace(members);
        }
    }
}
