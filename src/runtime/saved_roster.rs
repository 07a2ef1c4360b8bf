//! Keeps the list of members on disk. This is best effort: without the record, a node learns the members from its peers.

use std::{sync::Arc, time::Duration};

use tokio::sync::watch;
use tracing::{debug, warn};

use super::context::Context;
use crate::{
    core::membership::{Roster, SavedRoster},
    key::NodeName,
    world::{Disk, World},
};

const RECORD: &str = "members";
/// The record of release 0.4.0.
const RING_RECORD: &str = "ring";
const RETRY_BACKOFF: Duration = Duration::from_secs(5);

/// Reads the list of the node `me`. That of another node, from a copied data folder, is ignored.
pub(crate) async fn read(world: &dyn World, me: &NodeName) -> Option<SavedRoster> {
    match read_record(&*world.disk()?, me).await {
        Ok(saved) => saved.filter(|saved| saved.node == *me),
        Err(error) => {
            warn!(%error, "cannot read the saved list of members; learning it from the other nodes");
            None
        }
    }
}

async fn read_record(disk: &dyn Disk, me: &NodeName) -> std::io::Result<Option<SavedRoster>> {
    if let Some(json) = disk.read(RECORD).await? {
        return Ok(Some(serde_json::from_slice(&json)?));
    }
    let Some(json) = disk.read(RING_RECORD).await? else { return Ok(None) };
    Ok(SavedRoster::from_ring(me, serde_json::from_slice(&json)?))
}

/// The record's latest content. It also carries the members over to a new incarnation in the same process.
pub(crate) struct RosterRecord {
    context: Arc<Context>,
    latest: watch::Sender<Option<SavedRoster>>,
}

impl RosterRecord {
    pub(super) fn new(context: Arc<Context>) -> Self {
        Self { context, latest: watch::Sender::new(None) }
    }

    /// Takes over what was [read], and starts the task that writes changes.
    pub(crate) fn start(&self, saved: Option<SavedRoster>) {
        self.latest.send_replace(saved);
        let Some(disk) = self.context.world.disk() else { return };
        let mut latest = self.latest.subscribe();
        self.context.spawn(async move {
            while latest.changed().await.is_ok() {
                let json = serde_json::to_vec(&*latest.borrow_and_update()).expect("names and numbers are valid JSON");
                if let Err(error) = disk.replace(RECORD, json.into()).await {
                    debug!(%error, "cannot save the list of members");
                    tokio::time::sleep(RETRY_BACKOFF).await;
                    latest.mark_changed();
                }
            }
        });
    }

    /// Returns a roster with the remembered members.
    pub(crate) fn restore(&self) -> Roster {
        let context = &self.context;
        let mut roster = Roster::of(&context.name, &context.config, context.world.virtual_nodes());
        if let Some(saved) = &*self.latest.borrow() {
            roster.restore(context.uptime(), context.world.unix_ms(), saved);
        }
        roster
    }

    /// Saves `roster` if it has changed. `is_member` says whether the node is ready beside another member.
    pub(super) fn update(&self, roster: &mut Roster, is_member: bool) {
        // An observer takes its list from the members.
        if self.context.provider.is_none() {
            return;
        }
        let was_member = is_member || self.was_member();
        if let Some(saved) = roster.take_unsaved(self.context.uptime(), self.context.world.unix_ms(), was_member) {
            self.latest.send_replace(Some(saved));
        }
    }

    /// Returns whether this node has ever been ready beside another member.
    pub(crate) fn was_member(&self) -> bool {
        self.latest.borrow().as_ref().is_some_and(|saved| saved.was_member)
    }
}
