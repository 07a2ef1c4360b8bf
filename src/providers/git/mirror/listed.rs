//! Answers questions about what the origin has listed and the mirror has not committed yet.

use std::{collections::BTreeSet, time::Duration};

use super::{findings::Listing, obtain::LOOKUPS_MAX, store::Mirrors, sync::check_format};
use crate::{
    key::Key,
    provider::{EarlyListing, Scope, UpdateError},
    providers::git::protocol::{
        object::ObjectId,
        references::{Edits, HEAD, References},
    },
};

impl Mirrors {
    /// Decides whether the listing that the last check of `scope` has kept may be served before its objects are here.
    pub(crate) async fn early_listing(&self, key: &Key, scope: &Scope) -> EarlyListing {
        let Some(listing) = self.servable(key, scope) else { return EarlyListing::Wait };
        let Ok(ours) = self.references(key).await else { return EarlyListing::Wait };
        let plan = listing.plan(&ours, &self.findings.broken(key));
        let has_broken_move = plan.skipped.keys().any(|name| ours.get(name).is_some());
        // An update without a download takes no longer than this.
        let is_plain = check_format(&ours, &listing.references).is_ok() && !plan.wants(&ours).is_empty();
        if has_broken_move || !is_plain || self.is_shallow(key).await {
            return EarlyListing::Wait;
        }
        // No client asks for these by id, so no fetch would wait for them.
        let tags = self.tags_on_held(key, &ours, &BTreeSet::new()).await;
        EarlyListing::After(tags.ids().iter().map(ObjectId::to_string).collect())
    }

    /// Returns the origin's latest answer for `scope`, without the new references that the mirror will skip.
    pub(crate) async fn listed(&self, key: &Key, scope: &Scope) -> Option<References> {
        let listing = self.servable(key, scope)?;
        let ours = self.references(key).await.ok()?;
        let skipped = listing.plan(&ours, &self.findings.broken(key)).skipped;
        let omitted = Edits::from_iter(skipped.into_keys().map(|name| (name, None)));
        Some(if omitted.is_empty() { listing.references } else { listing.references.edited(&omitted) })
    }

    /// Only git can list an unborn HEAD.
    fn servable(&self, key: &Key, scope: &Scope) -> Option<Listing> {
        self.findings.latest_fresh(key, scope).filter(|listing| listing.references.head.is_some())
    }

    /// Only git can list where a shallow history ends.
    async fn is_shallow(&self, key: &Key) -> bool {
        let path = self.store.key_dir(key).join("shallow");
        self.store.durable.run(move |durable| durable.system().about(&path)).await.is_ok()
    }

    /// Keeps what `list` returns for a repository without a mirror.
    pub(crate) async fn keep_listed(
        &self,
        key: &Key,
        scope: &Scope,
        list: impl Future<Output = Result<References, UpdateError>>,
    ) -> Result<References, UpdateError> {
        let turn = self.activities.of(key).turn(scope.clone());
        let references = list.await?;
        self.findings.keep(key, Listing::new(turn, references.clone()));
        Ok(references)
    }

    /// Returns whether all `ids` are tips that a recent listing has, and the mirror had not.
    pub(crate) fn are_listed(&self, key: &Key, ids: &BTreeSet<ObjectId>) -> bool {
        let listings = self.findings.open(key);
        ids.iter().all(|id| listings.iter().any(|listing| listing.new_tips.contains(id)))
    }

    /// Returns whether the mirror or a recent listing has a reference at each of `ids`.
    pub(crate) fn are_tips(&self, key: &Key, ids: &BTreeSet<ObjectId>) -> bool {
        let ours = self.queries.references(key).map(|(_, ours)| ours);
        let mut others = ids.clone();
        for references in self.findings.recent_references(key).iter().chain(&ours) {
            others = references.without_tips(others);
        }
        others.is_empty()
    }

    /// Returns whether the mirror has still to catch up with a listing.
    pub(crate) fn is_behind(&self, key: &Key) -> bool {
        !self.findings.open(key).is_empty()
    }

    /// Returns those of `wants` that are listed tips, and that git cannot serve yet.
    pub(crate) async fn awaited(&self, key: &Key, mut wants: BTreeSet<ObjectId>) -> BTreeSet<ObjectId> {
        let listings = self.findings.open(key);
        wants.retain(|id| listings.iter().any(|listing| listing.new_tips.contains(id)));
        self.lacking(key, wants).await
    }

    /// Returns those of `ids` that the mirror lacks. One that is being downloaded counts, because its tags follow it.
    pub(crate) async fn lacking(&self, key: &Key, mut ids: BTreeSet<ObjectId>) -> BTreeSet<ObjectId> {
        if ids.is_empty() {
            return ids;
        }
        let ours = self.references(key).await.unwrap_or_default();
        let listings = self.findings.open(key);
        ids.retain(|id| !listings.iter().any(|listing| listing.new_tips.is_committed(id, &ours)));
        let activity = self.activities.of(key);
        let idle = Vec::from_iter(ids.iter().copied().filter(|id| !activity.is_downloading(id)));
        for batch in idle.chunks(LOOKUPS_MAX) {
            for (id, _) in self.present(key, batch.iter().copied().collect()).await {
                if !activity.is_downloading(&id) {
                    ids.remove(&id);
                }
            }
        }
        ids
    }

    /// Returns the time since a download of any of these listed tips first began. If none has, it counts as beginning now.
    pub(crate) fn download_age(&self, key: &Key, ids: &BTreeSet<ObjectId>) -> Duration {
        self.activities.of(key).download_age(ids)
    }

    /// Returns the references that recent listings have at `ids`, and the mirror has not.
    pub(crate) fn names_of(&self, key: &Key, ids: &BTreeSet<ObjectId>) -> Vec<(String, ObjectId)> {
        let listings = self.findings.recent(key);
        let ours = self.queries.references(key).map(|(_, ours)| ours).unwrap_or_default();
        let mut names = Vec::new();
        for Listing { references, .. } in &listings {
            let head = references.head_id().map(|id| (HEAD.as_bytes(), id));
            let tips = references.iter().filter_map(|one| Some((one.name, one.tip()?.id)));
            for (name, id) in head.into_iter().chain(tips).filter(|(_, id)| ids.contains(id)) {
                if ours.get(name).is_none_or(|tip| tip.id != id) {
                    names.push((String::from_utf8_lossy(name).into_owned(), id));
                }
            }
        }
        names
    }
}
