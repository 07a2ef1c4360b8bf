//! Brings objects into an existing mirror, each over the link once, and commits their references as soon as they are there.
//!
//! ```text
//!   lock --> a running download has these tips? --> wait for it, and start again
//!        '-> register a download --> fetch, with the tags on it --> lock, commit --> end the download
//! ```
//!
//! Invariant: a download is registered under the lock of the references, and ends after its commit. So a task that holds that lock
//! finds each tip either in the references or in a download, unless nobody has it.
//!
//! A tip is downloaded with its history, so a shallow fetch that waits for it also waits for the earlier commits of its push.

use std::{collections::BTreeSet, time::Duration};

use http::StatusCode;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::{commit::Dating, findings::Listing, store::Mirrors, transfer::Transfer};
use crate::{
    key::Key,
    provider::{Scope, UpdateContext, UpdateError},
    providers::git::{
        process::stderr::http_status,
        protocol::{
            bases::{OTHERS_MAX, bases},
            new_tips::{Likeness, NewTips},
            object::{Kind, ObjectId},
            plan::Broken,
            references::{Edits, References},
        },
    },
};

/// With more objects, nobody looks for them in the mirror first. Most of them are new.
pub(super) const LOOKUPS_MAX: usize = 20_000;
/// How often an update that waits for another download reports that it is alive.
const JOIN_REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// What a download has left in the mirror.
#[derive(Default)]
pub(super) struct Stored {
    /// The mirror has all that these reach.
    pub(super) ids: BTreeSet<ObjectId>,
    /// Those of them that were there before, and are trees or blobs. They need no reference.
    contained: BTreeSet<ObjectId>,
    pub(super) broken: Broken,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Obtained {
    Unchanged,
    Changed,
    /// The origin does not serve one of the objects.
    Refused,
}

impl Mirrors {
    /// Durably adds `wants` to the mirror, and nothing that they do not need. A listed tip gets its references, and any other a
    /// hidden one.
    pub(super) async fn obtain(
        &self,
        key: &Key,
        transfer: &Transfer<'_>,
        wants: &BTreeSet<ObjectId>,
        dating: Dating,
    ) -> Result<Obtained, UpdateError> {
        let turn = self.activities.of(key).turn(Scope::none());
        let obtain = async {
            let _objects = turn.activity.objects.read().await;
            let mut likeness = Likeness::SameReference;
            loop {
                let locked = self.lock(key).await?;
                let missing = locked.ours.without_tips(wants.clone());
                if missing.is_empty() {
                    return Ok(Obtained::Unchanged);
                }
                let step = self.findings.new_tips(key).select(&missing);
                let started = turn.activity.start_download(&step, &step, likeness);
                let ours = locked.into_references();
                match started {
                    Ok(_download) => return self.download_wants(key, transfer, &ours, &step, &missing, dating).await,
                    Err(running) => join(running, transfer.context).await,
                }
                // A busy branch always has a download.
                likeness = Likeness::SameId;
            }
        };
        turn.guard(obtain).await
    }

    async fn download_wants(
        &self,
        key: &Key,
        transfer: &Transfer<'_>,
        ours: &References,
        step: &NewTips,
        wants: &BTreeSet<ObjectId>,
        dating: Dating,
    ) -> Result<Obtained, UpdateError> {
        let mut result = self.download(key, transfer, ours, step, &BTreeSet::new()).await;
        if matches!(result, Ok(None)) && step.len() > wants.len() {
            // The origin may refuse only a tag that it has deleted.
            let plain = NewTips::new(wants, &step.edits());
            result = self.download(key, transfer, ours, &plain, &BTreeSet::new()).await;
        }
        let stored = match result {
            Ok(Some(stored)) => stored,
            Ok(None) => return Ok(Obtained::Refused),
            // Some servers refuse an id in this way.
            Err(error) if http_status(&error.to_string()) == Some(StatusCode::INTERNAL_SERVER_ERROR) => {
                return Ok(Obtained::Refused);
            }
            Err(error) => return Err(error),
        };
        if let Some(reason) = wants.iter().find_map(|id| stored.broken.get(id)) {
            return Err(UpdateError::Unavailable(format!("the origin cannot send the object: {reason}")));
        }
        let locked = self.lock(key).await?;
        let listings = self.findings.open(key);
        let mut edits = listed_edits(&locked.ours, &listings, &stored.ids);
        let mut unnamed = locked.ours.without_tips(wants - &stored.contained);
        for tip in edits.iter().flat_map(|(_, edits)| edits.values().flatten()) {
            unnamed.remove(&tip.id);
        }
        edits.push((None, self.hidden_refs(&unnamed)));
        let (_, has_changed) = self.commit_edits(key, locked, edits, dating, transfer.context).await?;
        Ok(if has_changed { Obtained::Changed } else { Obtained::Unchanged })
    }

    /// Fetches `step`, and then the listed tags on whatever the mirror has by then. The mirror already has `earlier`, without
    /// references. Returns `None` if the origin refuses an id.
    pub(super) async fn download(
        &self,
        key: &Key,
        transfer: &Transfer<'_>,
        ours: &References,
        step: &NewTips,
        earlier: &BTreeSet<ObjectId>,
    ) -> Result<Option<Stored>, UpdateError> {
        let mut bases = bases(ours, &step.edits());
        bases.extend(earlier.iter().take(OTHERS_MAX));
        let Some(mut stored) = self.fetch_absent(key, transfer, step, bases.clone()).await? else { return Ok(None) };
        let tags = self.tags_on_held(key, ours, &step.ids()).await;
        if !tags.is_empty() {
            bases.extend(stored.ids.iter().take(OTHERS_MAX));
            if let Some(tags) = self.fetch_absent(key, transfer, &tags, bases).await? {
                stored.ids.extend(tags.ids);
                stored.broken.extend(tags.broken);
            }
        }
        Ok(Some(stored))
    }

    /// Fetches those of `step` that the mirror lacks. Returns `None` if the origin refuses an id.
    pub(super) async fn fetch_absent(
        &self,
        key: &Key,
        transfer: &Transfer<'_>,
        step: &NewTips,
        mut bases: BTreeSet<ObjectId>,
    ) -> Result<Option<Stored>, UpdateError> {
        let mut absent = step.ids();
        let targets = step.tags().map(|(_, target)| target);
        let present = self.present(key, absent.iter().copied().chain(targets).collect()).await;
        let ids = Vec::from_iter(present.iter().map(|(id, _)| *id));
        let mut stored = Stored::default();
        if !ids.is_empty() && transfer.holds_all(&ids, &bases).await? {
            for (id, kind) in present {
                if matches!(kind, Kind::Tree | Kind::Blob) {
                    stored.contained.insert(id);
                } else {
                    bases.insert(id);
                }
                if absent.remove(&id) {
                    stored.ids.insert(id);
                }
            }
        }
        let Some(broken) = transfer.fetch_all(absent.clone(), bases, &self.findings.broken(key)).await? else {
            return Ok(None);
        };
        stored.ids.extend(absent.into_iter().filter(|id| !broken.contains_key(id)));
        stored.broken = broken;
        Ok(Some(stored))
    }

    /// Returns the listed annotated tags that the mirror lacks although it has their objects, apart from `known`.
    pub(super) async fn tags_on_held(&self, key: &Key, ours: &References, known: &BTreeSet<ObjectId>) -> NewTips {
        let listed = self.findings.new_tips(key);
        let broken = self.findings.broken(key);
        let is_due =
            |tag: &ObjectId| !known.contains(tag) && !broken.contains_key(tag) && !listed.is_committed(tag, ours);
        let tags = Vec::from_iter(listed.tags().filter(|(tag, _)| is_due(tag)));
        let present = self.present(key, tags.iter().map(|(_, target)| *target).collect()).await;
        let held = BTreeSet::from_iter(present.into_iter().map(|(id, _)| id));
        listed.select(&tags.into_iter().filter(|(_, target)| held.contains(target)).map(|(tag, _)| tag).collect())
    }

    /// Returns those of `ids` that the mirror is known to have.
    pub(super) async fn present(&self, key: &Key, ids: BTreeSet<ObjectId>) -> Vec<(ObjectId, Kind)> {
        if ids.len() > LOOKUPS_MAX {
            return Vec::new();
        }
        let infos = self.objects.infos(&self.store.key_dir(key), &Vec::from_iter(ids)).await;
        infos.unwrap_or_default().into_iter().flatten().map(|info| (info.id, info.kind)).collect()
    }
}

/// Returns the references of each listing that can move to `stored`. The latest listing comes first, and wins.
pub(super) fn listed_edits<'a>(
    ours: &References,
    listings: &'a [Listing],
    stored: &BTreeSet<ObjectId>,
) -> Vec<(Option<&'a Listing>, Edits)> {
    let mut edited = ours.clone();
    let mut all: Vec<(Option<&Listing>, Edits)> = Vec::new();
    for listing in listings.iter().filter(|listing| stored.iter().any(|id| listing.new_tips.contains(id))) {
        let mut edits = listing.plan(&edited, &Broken::new()).moves_to(stored);
        edits.retain(|name, _| !all.iter().any(|(_, later)| later.contains_key(name)));
        edited = edited.edited(&edits);
        all.push((Some(listing), edits));
    }
    all
}

/// Waits for other downloads. Each has its own timeout, so the waiting update does not count as stalled.
pub(super) async fn join(running: Vec<CancellationToken>, context: &UpdateContext) {
    for download in running {
        while timeout(JOIN_REPORT_INTERVAL, download.cancelled()).await.is_err() {
            context.note_work();
        }
    }
}
