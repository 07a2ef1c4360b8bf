//! Makes the references of a mirror match a listing.
//!
//! ```text
//!   list --> lock, plan --> download the next step --> lock, plan, commit its references --> ... --> commit the rest
//!     ^-------------------------- an id is refused
//! ```
//!
//! The mirror gets exactly what was listed, and no lock is held during a download. A stale listing only [fast-forwards](super::fast_forward).

use std::{collections::BTreeSet, path::Path};

use super::{
    commit::{Dating, Locked},
    findings::Listing,
    obtain::{join, listed_edits},
    ref_files,
    store::Mirrors,
    transfer::Transfer,
};
use crate::{
    key::Key,
    provider::{Scope, UpdateContext, UpdateError, Validation, tier::OriginCall},
    providers::git::{
        origin::{lister::Lister, template::Remote},
        protocol::{
            bases::bases,
            new_tips::{Likeness, NewTips},
            object::Format,
            plan::{Broken, Overtaken, Plan},
            references::References,
        },
    },
};

/// How often the origin is listed for one update.
const ROUNDS_MAX: usize = 5;

/// Why an existing mirror was not updated.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SyncError {
    /// Only a new clone helps.
    #[error("the mirror is empty, or has another object format")]
    OtherFormat,
    #[error(transparent)]
    Update(#[from] UpdateError),
}

impl From<SyncError> for UpdateError {
    fn from(error: SyncError) -> Self {
        match error {
            SyncError::OtherFormat => Self::Failed(error.to_string()),
            SyncError::Update(error) => error,
        }
    }
}

impl Mirrors {
    /// Compares `scope` with the origin, and keeps the listing for the update. Writes nothing.
    pub(crate) async fn validate(&self, key: &Key, scope: &Scope) -> Result<Validation, UpdateError> {
        let responded = OriginCall::responded();
        let clock = OriginCall::clock();
        let on_name = &|_: &[u8]| {
            clock.note_received();
            responded.cancel();
        };
        let mut listing =
            self.origin.run(key, true, |remote| async move { self.list(key, &remote, scope, on_name).await }).await?;
        responded.cancel();
        // An update repairs an unreadable mirror.
        if let Ok(locked) = self.lock(key).await {
            let plan = listing.plan(&locked.ours, &Broken::new());
            if plan.is_empty() {
                if !listing.is_stale() {
                    self.findings.set_skipped(key, &listing.turn, &plan);
                    listing.turn.conclude();
                }
                return Ok(Validation::Unchanged(locked.version));
            }
            listing = listing.compared(&locked.ours, &plan);
        }
        self.findings.keep(key, listing);
        Ok(Validation::Changed(None))
    }

    /// Updates `scope` to `listed`, or to a new listing. Returns whether the mirror changed.
    ///
    /// # Errors
    /// Also if a reference has moved and cannot be fetched. The others are then updated all the same.
    pub(crate) async fn sync(
        &self,
        key: &Key,
        remote: &Remote,
        scope: &Scope,
        mut listed: Option<Listing>,
        dating: Dating,
        context: &UpdateContext,
    ) -> Result<bool, SyncError> {
        let folder = self.store.key_dir(key);
        let transfer = Transfer::new(self, &folder, remote, context);
        // It is from before the mirror, so it can only confirm that.
        if let Some(earlier) = listed.take_if(|listing| listing.turn.is_replaced())
            && earlier.plan(&self.lock(key).await?.ours, &Broken::new()).is_empty()
        {
            return Ok(false);
        }
        let mut changed = false;
        for _ in 0..ROUNDS_MAX {
            let listing = match listed.take() {
                Some(listing) => listing,
                None => self.list(key, remote, scope, &|_| context.note_work()).await?,
            };
            OriginCall::resume(listing.upstream.clone());
            let turn = listing.turn.clone();
            let applied = if listing.is_stale() {
                turn.guard(self.fast_forward(key, &transfer, &listing, &mut changed)).await?
            } else {
                turn.guard(self.apply(key, &transfer, listing, dating, &mut changed)).await?
            };
            if applied.is_some() {
                return Ok(changed);
            }
        }
        Err(refused().into())
    }

    /// Returns `None` if the origin refuses an id. Sets `changed` with each commit.
    async fn apply(
        &self,
        key: &Key,
        transfer: &Transfer<'_>,
        mut listing: Listing,
        dating: Dating,
        changed: &mut bool,
    ) -> Result<Option<()>, SyncError> {
        let context = transfer.context;
        let activity = listing.turn.activity.clone();
        let _objects = activity.objects.read().await;
        let mut locked = self.lock(key).await?;
        check_format(&locked.ours, &listing.references)?;
        let mut stored = BTreeSet::new();
        let mut broken = Broken::new();
        let mut likeness = Likeness::SameReference;
        let mut download = None;
        loop {
            let plan = listing.plan(&locked.ours, &broken);
            let needed = NewTips::new(&(&plan.wants(&locked.ours) - &stored), &plan.edits);
            if needed.is_empty() {
                *changed |= !plan.is_empty();
                return self.conclude(key, locked, &listing, plan, dating, context).await.map(Some);
            }
            if listing.new_tips.is_empty() {
                listing = listing.compared(&locked.ours, &plan);
            }
            // A fetch of one of these tips can then commit its references.
            self.findings.keep(key, listing.clone());
            let edits = listed_edits(&locked.ours, std::slice::from_ref(&listing), &stored);
            let (committed, has_moved) = self.commit_edits(key, locked, edits, Dating::Minimal, context).await?;
            *changed |= has_moved;
            drop(download.take());
            let step = needed.next_step(listing.references.head_id());
            let started = activity.start_download(&step, &needed, likeness);
            let ours = committed.into_references();
            match started {
                Ok(guard) => {
                    download = Some(guard);
                    let Some(fetched) = self.download(key, transfer, &ours, &step, &stored).await? else {
                        return Ok(None);
                    };
                    stored.extend(fetched.ids);
                    broken.extend(fetched.broken);
                }
                Err(running) => {
                    join(running, context).await;
                    likeness = Likeness::SameId;
                }
            }
            locked = self.lock(key).await?;
        }
    }

    /// Commits the rest of a listing, whose objects are all here.
    ///
    /// Fails if a mirrored reference has moved to a broken commit, so that its listings fail rather than show the old tip.
    async fn conclude(
        &self,
        key: &Key,
        locked: Locked,
        listing: &Listing,
        plan: Plan,
        dating: Dating,
        context: &UpdateContext,
    ) -> Result<(), SyncError> {
        self.findings.set_skipped(key, &listing.turn, &plan);
        let moved = plan.skipped.iter().find(|(name, _)| locked.ours.get(name).is_some());
        let failure = moved.map(|(name, it)| {
            format!("{} has moved, but cannot be fetched: {}", String::from_utf8_lossy(name), it.reason)
        });
        let dating = if failure.is_some() { Dating::Minimal } else { dating };
        let version = dating.after(locked.version, context);
        let _locked = if !plan.is_empty() || listing.turn.scope.is_all() {
            self.commit(key, locked, plan, version).await?
        } else {
            locked
        };
        failure.map_or(Ok(()), |reason| Err(UpdateError::Unavailable(reason)))?;
        listing.turn.conclude();
        Ok(())
    }

    /// Fetches `scope` from the origin into a mirror that is not published yet.
    pub(super) async fn sync_staged(
        &self,
        key: &Key,
        transfer: &Transfer<'_>,
        scope: &Scope,
        mut listed: Option<Listing>,
    ) -> Result<(), UpdateError> {
        let ours = self.read(transfer.folder).await?;
        for _ in 0..ROUNDS_MAX {
            let Listing { references, turn, .. } = match listed.take() {
                Some(listing) => listing,
                None => self.list(key, transfer.remote, scope, &|_| transfer.context.note_work()).await?,
            };
            let plan = |broken: &Broken| Plan::update(&ours, &references, scope, &Overtaken::none(), broken);
            let first = plan(&Broken::new());
            if let Some(broken) =
                transfer.fetch_all(first.wants(&ours), bases(&ours, &first.edits), &self.findings.broken(key)).await?
            {
                let plan = plan(&broken);
                self.findings.set_skipped(key, &turn, &plan);
                if let Some(reason) = references.head_id().and_then(|id| broken.get(&id)) {
                    return Err(UpdateError::Unavailable(format!("cannot fetch the default branch: {reason}")));
                }
                return self.write_staged(transfer.folder, ours, plan).await;
            }
        }
        Err(refused())
    }

    pub(super) async fn write_staged(&self, folder: &Path, ours: References, plan: Plan) -> Result<(), UpdateError> {
        self.schedule_prune(folder, &ours, &plan.edits).await?;
        let folder = folder.to_owned();
        Ok(self.store.durable.run(move |durable| ref_files::write(durable, &folder, &ours, &plan.apply(&ours))).await?)
    }

    pub(super) async fn list(
        &self,
        key: &Key,
        remote: &Remote,
        scope: &Scope,
        on_name: &(dyn Fn(&[u8]) + Sync),
    ) -> Result<Listing, UpdateError> {
        let turn = self.activities.of(key).turn(scope.clone());
        let format = self.queries.references(key).and_then(|(_, ours)| ours.format()).unwrap_or(Format::Sha1);
        let lister = Lister { origin: &self.origin, remote, filter: &self.ref_filter, scope, format, on_name };
        Ok(Listing::new(turn, Box::pin(lister.list()).await?))
    }
}

fn refused() -> UpdateError {
    UpdateError::Unavailable("the origin keeps refusing the objects that it lists".to_owned())
}

/// Fails if `theirs` may have another object format than the mirror.
pub(super) fn check_format(ours: &References, theirs: &References) -> Result<(), SyncError> {
    let is_same = theirs.format().is_none_or(|format| ours.format() == Some(format));
    is_same.then_some(()).ok_or(SyncError::OtherFormat)
}
