//! Fetches objects by id: those that clients want, such as force-pushed commits, hidden references and pinned submodules.
//!
//! An object that is no listed tip gets the reference `refs/datad-gossip/UNIX_TIME-ID`. It is part of the mirror's version, so
//! peers copy it. The first refresh after it has expired deletes it, and the object is then pruned like any unreachable one.

use std::{
    collections::BTreeSet,
    time::{Duration, UNIX_EPOCH},
};

use futures::future::try_join_all;

use super::{commit::Dating, obtain::Obtained, queries::Presence, store::Mirrors, transfer::Transfer};
use crate::{
    key::Key,
    provider::{UpdateContext, UpdateError},
    providers::git::{
        origin::template::Remote,
        protocol::{
            object::{Format, ObjectId},
            ref_filter::HIDDEN_REFS,
            references::Edits,
        },
    },
};

/// Concurrent fetches in one update.
const CONCURRENCY: usize = 4;

impl Mirrors {
    /// Fetches all of `wants`, or none if the origin refuses one. Returns whether the mirror changed.
    pub(crate) async fn fetch_wants(
        &self,
        key: &Key,
        remote: &Remote,
        wants: &[String],
        dating: Dating,
        context: &UpdateContext,
    ) -> Result<bool, UpdateError> {
        let folder = self.store.key_dir(key);
        let wants = BTreeSet::from_iter(self.valid_ids(key, wants).await?);
        let obtained = self.obtain(key, &Transfer::new(self, &folder, remote, context), &wants, dating).await?;
        Ok(obtained == Obtained::Changed)
    }

    /// Fetches the `wanted` objects that the mirror lacks, and deletes expired references. Returns whether the mirror changed.
    pub(crate) async fn update_hidden_refs(
        &self,
        key: &Key,
        remote: &Remote,
        wanted: &[String],
        context: &UpdateContext,
    ) -> Result<bool, UpdateError> {
        let mut missing = Vec::new();
        for id in self.valid_ids(key, wanted).await? {
            // `has_object` caches a hit, so the waiting request finds it even if the next update starts at once.
            if !self.has_object(key, &id.to_string()).await? && self.fetch_by_id {
                missing.push(id);
            }
        }
        let folder = self.store.key_dir(key);
        let transfer = Transfer::new(self, &folder, remote, context);
        let mut changed = false;
        // Each takes its own fetch, because one unknown id fails a whole request.
        for ids in missing.chunks(CONCURRENCY) {
            let outcomes = try_join_all(ids.iter().map(|id| self.fetch_request(key, &transfer, *id))).await?;
            changed |= outcomes.contains(&Obtained::Changed);
        }
        Ok(self.expire_hidden_refs(key, context).await? || changed)
    }

    async fn valid_ids(&self, key: &Key, texts: &[String]) -> Result<Vec<ObjectId>, UpdateError> {
        let format = self.references(key).await?.format().unwrap_or(Format::Sha1);
        Ok(texts.iter().filter_map(|id| ObjectId::parse(id.as_bytes())).filter(|id| id.format() == format).collect())
    }

    /// Fetches `id` with the other missing objects of its request, or else alone.
    async fn fetch_request(&self, key: &Key, transfer: &Transfer<'_>, id: ObjectId) -> Result<Obtained, UpdateError> {
        let mut all = self.lacking(key, self.findings.take_wants(key, id).into_iter().collect()).await;
        all.insert(id);
        let mut obtained = self.obtain(key, transfer, &all, Dating::Minimal).await?;
        if obtained == Obtained::Refused && all.len() > 1 {
            obtained = self.obtain(key, transfer, &BTreeSet::from([id]), Dating::Minimal).await?;
        }
        if obtained == Obtained::Refused {
            tracing::debug!(%key, %id, "the origin does not serve this object");
        } else {
            self.queries.record(key, &id.to_string(), Presence::Present);
        }
        Ok(obtained)
    }

    async fn expire_hidden_refs(&self, key: &Key, context: &UpdateContext) -> Result<bool, UpdateError> {
        let locked = self.lock(key).await?;
        let now = self.unix_time();
        let expired = locked
            .ours
            .below(HIDDEN_REFS)
            .filter(|one| is_expired(&String::from_utf8_lossy(one.name), now, self.unreachable_kept));
        let edits = Edits::from_iter(expired.map(|one| (one.name.to_vec(), None)));
        let (_, changed) = self.commit_edits(key, locked, vec![(None, edits)], Dating::Minimal, context).await?;
        Ok(changed)
    }

    /// Returns the references that keep `ids`.
    pub(super) fn hidden_refs(&self, ids: &BTreeSet<ObjectId>) -> Edits {
        let now = self.unix_time().as_secs();
        ids.iter().map(|id| (format!("{HIDDEN_REFS}{now}-{id}").into_bytes(), Some((*id).into()))).collect()
    }

    fn unix_time(&self) -> Duration {
        self.store.durable.system().now().duration_since(UNIX_EPOCH).unwrap_or_default()
    }
}

/// Returns whether a hidden reference has outlived `ttl`. A time far in the future comes from a wrong clock, and counts too.
fn is_expired(name: &str, now: Duration, ttl: Duration) -> bool {
    let created = name.strip_prefix(HIDDEN_REFS).and_then(|rest| rest.split_once('-')?.0.parse().ok());
    created.is_some_and(|seconds| now.abs_diff(Duration::from_secs(seconds)) >= ttl)
}
