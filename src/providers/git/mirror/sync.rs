//! Makes the references of a mirror match a listing.
//!
//! ```text
//!   list --> plan --> fetch the objects by id --> lock, plan again, write packed-refs
//!     ^------------------- an id is refused
//! ```
//!
//! The mirror gets exactly what was listed, and no lock is held during a download.

use std::{collections::BTreeSet, path::Path, sync::Arc};

use tokio::sync::OwnedRwLockWriteGuard;

use super::{activity::Activity, findings::Listing, ref_files, store::Mirrors, transfer::Transfer};
use crate::{
    fs::Durable,
    key::Key,
    provider::{DataVersion, Scope, UpdateContext, UpdateError, Validation, tier::OriginCall},
    providers::{
        git::{
            origin::{lister::Lister, template::Remote},
            protocol::{
                bases::bases,
                object::Format,
                plan::{Broken, Plan},
                references::References,
            },
        },
        versions::{announce_version, settle_version},
    },
};

/// How often the origin is listed for one update.
const ROUNDS_MAX: usize = 5;

/// The references of a mirror, which nobody else changes while this exists.
pub(super) struct Locked {
    pub(super) ours: References,
    pub(super) version: DataVersion,
    _guard: (OwnedRwLockWriteGuard<()>, Arc<Activity>),
}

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
    /// Compares `scope` with the origin, and keeps the listing for the update. Writes nothing.
    pub(crate) async fn validate(&self, key: &Key, scope: &Scope) -> Result<Validation, UpdateError> {
        let responded = OriginCall::responded();
        let on_name = &|_: &[u8]| responded.cancel();
        let listing =
            self.origin.run(key, true, |remote| async move { self.list(key, &remote, scope, on_name).await }).await?;
        responded.cancel();
        // An update repairs an unreadable mirror.
        if let Ok(locked) = self.lock(key).await {
            let plan = listing.plan(&locked.ours, &Broken::new());
            if plan.is_empty() {
                self.findings.set_skipped(key, &listing.turn, &plan);
                listing.turn.conclude();
                return Ok(Validation::Unchanged(locked.version));
            }
        }
        if scope.is_all() {
            OriginCall::offer(listing)
        } else {
            self.findings.keep(key, listing)
        }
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
        let transfer = Transfer { mirrors: self, folder: &self.store.key_dir(key), remote, context };
        for _ in 0..ROUNDS_MAX {
            let listing = match listed.take() {
                Some(listing) => listing,
                None => self.list(key, remote, scope, &|_| context.note_work()).await?,
            };
            OriginCall::resume(listing.upstream.clone());
            if let Some(changed) = listing.turn.guard(self.apply(key, &transfer, &listing, dating)).await? {
                return Ok(changed);
            }
        }
        Err(refused().into())
    }

    /// Returns `None` if the origin refuses an id.
    async fn apply(
        &self,
        key: &Key,
        transfer: &Transfer<'_>,
        listing: &Listing,
        dating: Dating,
    ) -> Result<Option<bool>, SyncError> {
        let activity = &listing.turn.activity;
        let _objects = activity.objects.read().await;
        let needs = async || {
            let Locked { ours, .. } = self.lock(key).await?;
            check_format(&ours, &listing.references)?;
            let plan = listing.plan(&ours, &Broken::new());
            let wants = plan.wants(&ours);
            Ok::<_, SyncError>((if wants.is_empty() { BTreeSet::new() } else { bases(&ours, &plan.edits) }, wants))
        };
        let (mut bases, mut wants) = needs().await?;
        let mut _fetch = None;
        if !wants.is_empty() {
            _fetch = Some(activity.start_fetch(&wants).await);
            (bases, wants) = needs().await?;
        }
        let Some(broken) = transfer.fetch_all(wants.clone(), bases, &self.findings.broken(key)).await? else {
            return Ok(None);
        };
        let locked = self.lock(key).await?;
        let plan = listing.plan(&locked.ours, &broken);
        if !plan.wants(&locked.ours).is_subset(&wants) {
            // A concurrent update has changed what is needed.
            return Ok(None);
        }
        self.findings.set_skipped(key, &listing.turn, &plan);
        let moved = plan.skipped.iter().find(|(name, _)| locked.ours.get(name).is_some());
        let failure = moved.map(|(name, it)| {
            format!("{} has moved, but cannot be fetched: {}", String::from_utf8_lossy(name), it.reason)
        });
        let changed = !plan.is_empty();
        let dating = if failure.is_some() { Dating::Minimal } else { dating };
        let version = dating.after(locked.version, transfer.context);
        let _locked = if changed || listing.turn.scope.is_all() {
            self.commit(key, locked, plan, version).await?
        } else {
            locked
        };
        failure.map_or(Ok(()), |reason| Err(UpdateError::Unavailable(reason)))?;
        listing.turn.conclude();
        Ok(Some(changed))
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
            let plan = |broken: &Broken| Plan::update(&ours, &references, scope, &Scope::none(), broken);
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
        let lister =
            Lister { origin: &self.origin, remote, filter: &self.ref_filter.load_full(), scope, format, on_name };
        Ok(Listing { turn, references: Box::pin(lister.list()).await?, upstream: OriginCall::upstream_age() })
    }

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
}

impl Listing {
    fn plan(&self, ours: &References, broken: &Broken) -> Plan {
        Plan::update(ours, &self.references, &self.turn.scope, &self.turn.overtaken(), broken)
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
