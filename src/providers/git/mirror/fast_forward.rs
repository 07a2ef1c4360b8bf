//! Takes from the stale listing of an upstream tier only what cannot be a step back.
//!
//! In an outage, the upstream lists whichever of its mirrors answers, and that may have missed pushes which this one has. A listing has
//! no date, so only history tells which is newer. The mirror takes fast-forwards and new references. It deletes none, and keeps HEAD.

use super::{
    commit::Dating,
    findings::Listing,
    store::Mirrors,
    sync::{SyncError, check_format},
    transfer::Transfer,
};
use crate::{
    key::Key,
    providers::git::protocol::{bases::bases, new_tips::NewTips, plan::Broken, references::Edits},
};

impl Mirrors {
    /// Returns `None` if the upstream has to be listed again. Sets `changed` if the mirror changes.
    pub(super) async fn fast_forward(
        &self,
        key: &Key,
        transfer: &Transfer<'_>,
        listing: &Listing,
        changed: &mut bool,
    ) -> Result<Option<()>, SyncError> {
        let _objects = listing.turn.activity.objects.read().await;
        let ours = self.lock(key).await?.into_references();
        check_format(&ours, &listing.references)?;
        let plan = listing.plan(&ours, &Broken::new()).without_removals();
        let step = NewTips::new(&plan.wants(&ours), &plan.edits);
        let Some(stored) = self.fetch_absent(key, transfer, &step, bases(&ours, &plan.edits)).await? else {
            return Ok(None);
        };
        let mut edits = Edits::new();
        for (name, tip) in listing.plan(&ours, &stored.broken).without_removals().edits {
            let is_forward = match ours.get(&name).zip(tip) {
                Some((old, new)) => self.is_fast_forward(key, old.id, new.id).await?,
                None => true,
            };
            if is_forward {
                edits.insert(name, tip);
            }
            transfer.context.note_work();
        }
        if edits.is_empty() {
            return Ok(Some(()));
        }
        let locked = self.lock(key).await?;
        if locked.ours != ours {
            return Ok(None);
        }
        self.commit_edits(key, locked, vec![(None, edits)], Dating::Minimal, transfer.context).await?;
        *changed = true;
        Ok(Some(()))
    }
}
