//! Locks the references of a mirror, and changes them together with its version.

use std::sync::Arc;

use tokio::sync::OwnedRwLockWriteGuard;

use super::{activity::Activity, findings::Listing, ref_files, store::Mirrors};
use crate::{
    fs::Durable,
    key::Key,
    provider::{DataVersion, UpdateContext, UpdateError},
    providers::{
        git::protocol::{
            plan::Plan,
            references::{Edits, References},
        },
        versions::{announce_version, settle_version},
    },
};

/// The references of a mirror, which nobody else changes while this exists.
pub(super) struct Locked {
    pub(super) ours: References,
    pub(super) version: DataVersion,
    _guard: (OwnedRwLockWriteGuard<()>, Arc<Activity>),
}

impl Locked {
    /// Unlocks the references.
    pub(super) fn into_references(self) -> References {
        self.ours
    }
}

/// How an update dates the version that it creates.
#[derive(Clone, Copy)]
pub(crate) enum Dating {
    Now,
    /// Just after the known versions, because a maximum age relies on the date, and other references get no fresher.
    Minimal,
}

impl Dating {
    pub(super) fn after(self, current: DataVersion, context: &UpdateContext) -> DataVersion {
        let version = match self {
            Self::Now => context.version([]),
            Self::Minimal => context.earliest_version(),
        };
        if version.asked_at() > current.asked_at() { version } else { current.next() }
    }
}

impl Mirrors {
    /// Locks the references of `key`.
    ///
    /// # Errors
    /// They are unreadable, or do not match their version.
    pub(super) async fn lock(&self, key: &Key) -> Result<Locked, UpdateError> {
        let activity = self.activities.of(key);
        let guard = activity.references.clone().write_owned().await;
        let (digest, ours) = self.load(key).await?;
        let version = self.store.version(key, async { Ok(digest) }).await?.filter(|version| version.is_of(digest));
        let version =
            version.ok_or_else(|| UpdateError::Failed("the references do not match the stored version".to_owned()))?;
        Ok(Locked { ours, version, _guard: (guard, activity) })
    }

    /// Durably applies `plan`, and records the result with the time of `version`. It completes even if the caller is cancelled.
    pub(super) async fn commit(
        &self,
        key: &Key,
        mut locked: Locked,
        plan: Plan,
        version: DataVersion,
    ) -> Result<Locked, UpdateError> {
        let key_dir = self.store.key_dir(key);
        self.schedule_prune(&key_dir, &locked.ours, &plan.edits).await?;
        let pack_cache = self.pack_cache.clone();
        let commit = move |durable: &Durable| {
            let new = plan.apply(&locked.ours);
            let digest = new.digest();
            locked.version = version.with_data(digest);
            if plan.is_empty() {
                ref_files::pack(durable, &key_dir, &new)?;
            } else {
                announce_version(durable, &key_dir, locked.version)?;
                ref_files::write(durable, &key_dir, &locked.ours, &new)?;
                // A request that races with this caches the new references under the old digest, which comes back if a push is undone.
                pack_cache.forget_changed(&key_dir, &plan.edits);
            }
            settle_version(durable, &key_dir, locked.version)?;
            locked.ours = new;
            Ok((digest, locked))
        };
        let (digest, locked) = self.store.durable.run(commit).await?;
        self.queries.keep_references(key, digest, &locked.ours);
        Ok(locked)
    }

    /// Applies all `edits` in one commit, and tells earlier listings about those that come from a listing. Returns whether there
    /// were any.
    pub(super) async fn commit_edits(
        &self,
        key: &Key,
        locked: Locked,
        edits: Vec<(Option<&Listing>, Edits)>,
        dating: Dating,
        context: &UpdateContext,
    ) -> Result<(Locked, bool), UpdateError> {
        let all = Edits::from_iter(edits.iter().flat_map(|(_, edits)| edits.clone()));
        if all.is_empty() {
            return Ok((locked, false));
        }
        let version = dating.after(locked.version, context);
        let locked = self.commit(key, locked, Plan { edits: all, ..Plan::default() }, version).await?;
        for (listing, edits) in edits {
            if let Some(listing) = listing {
                listing.turn.conclude_names(edits.into_keys().collect());
            }
        }
        Ok((locked, true))
    }
}
