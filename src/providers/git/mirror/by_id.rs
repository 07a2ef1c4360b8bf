//! Fetches objects that no advertised reference reaches: force-pushed commits, hidden references, pinned submodules.
//!
//! Each such object gets the reference `refs/datad-gossip/UNIX_TIME-ID`. It is part of the mirror's version, so peers copy
//! it. The first refresh after it has expired deletes it, and the object is then pruned like any unreachable one.

use std::time::{Duration, UNIX_EPOCH};

use futures::future::try_join_all;

use super::{queries::Presence, store::Mirrors, sync::Dating, transfer::Transfer};
use crate::providers::git::protocol::bases::bases;
use crate::{
    key::Key,
    provider::{Scope, UpdateContext, UpdateError},
    providers::git::{
        origin::template::Remote,
        process::stderr::is_object_refused,
        protocol::{
            object::{Format, ObjectId},
            plan::Plan,
            ref_filter::HIDDEN_REFS,
            references::{Edits, References},
        },
    },
};

/// Concurrent fetches in one update. They change no references, so they cannot conflict.
const CONCURRENCY: usize = 4;

impl Mirrors {
    /// Fetches the `wanted` objects that the mirror lacks, and deletes expired references. Returns whether the mirror changed.
    pub(crate) async fn update_hidden_refs(
        &self,
        key: &Key,
        remote: &Remote,
        wanted: &[String],
        context: &UpdateContext,
    ) -> Result<bool, UpdateError> {
        let turn = self.activities.of(key).turn(Scope::none());
        let ours = self.references(key).await?;
        let mut missing = Vec::new();
        let is_valid = |id: &ObjectId| ours.format().unwrap_or(Format::Sha1) == id.format();
        for id in wanted.iter().filter_map(|id| ObjectId::parse(id.as_bytes())).filter(is_valid) {
            // `has_object` caches a hit, so the waiting request finds it even if the next update starts at once.
            if !self.has_object(key, &id.to_string()).await? && self.fetches_by_id() {
                missing.push(id);
            }
        }
        let update = async {
            let _objects = turn.activity.objects.read().await;
            let mut fetched = Vec::new();
            let transfer = Transfer { mirrors: self, folder: &self.store.key_dir(key), remote, context };
            // Each takes its own fetch, because one unknown id fails a whole request.
            for ids in missing.chunks(CONCURRENCY) {
                fetched.extend(
                    try_join_all(ids.iter().map(|id| self.fetch_request(key, &transfer, &ours, *id))).await?.concat(),
                );
            }
            self.commit_hidden(key, &fetched, context).await
        };
        turn.guard(update).await
    }

    /// Fetches `id` with the other missing objects of its request. Returns those that the origin has served.
    async fn fetch_request(
        &self,
        key: &Key,
        transfer: &Transfer<'_>,
        ours: &References,
        id: ObjectId,
    ) -> Result<Vec<ObjectId>, UpdateError> {
        let wants = self.findings.take_wants(key, id);
        let present = self.objects.infos(transfer.folder, &wants).await.unwrap_or_default();
        let others = wants.into_iter().zip(present).filter(|(other, info)| *other != id && info.is_none());
        let all = Vec::from_iter([id].into_iter().chain(others.map(|(other, _)| other)));
        for ids in Some(all).filter(|all| all.len() > 1).into_iter().chain([vec![id]]) {
            let outcome = transfer.fetch(&ids, &bases(ours, &Edits::new())).await?;
            if outcome.success || !is_object_refused(&outcome.stderr) {
                return outcome.checked().map(|_| ids);
            }
        }
        tracing::debug!(%key, %id, "the origin does not serve this object");
        Ok(Vec::new())
    }

    async fn commit_hidden(
        &self,
        key: &Key,
        fetched: &[ObjectId],
        context: &UpdateContext,
    ) -> Result<bool, UpdateError> {
        let locked = self.lock(key).await?;
        let now = self.store.durable.system().now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let expired = locked
            .ours
            .below(HIDDEN_REFS)
            .filter(|one| is_expired(&String::from_utf8_lossy(one.name), now, self.unreachable_kept));
        let mut edits = Edits::from_iter(expired.map(|one| (one.name.to_vec(), None)));
        if edits.is_empty() && fetched.is_empty() {
            return Ok(false);
        }
        edits.extend(hidden_refs(fetched, now));
        let version = Dating::Minimal.after(locked.version, context);
        self.commit(key, locked, Plan { edits, ..Plan::default() }, version).await?;
        for id in fetched.iter().rev() {
            self.queries.record(key, &id.to_string(), Presence::Present);
        }
        Ok(true)
    }
}

/// Returns the references that keep `ids`.
pub(super) fn hidden_refs(ids: &[ObjectId], now: Duration) -> Edits {
    ids.iter().map(|id| (format!("{HIDDEN_REFS}{}-{id}", now.as_secs()).into_bytes(), Some((*id).into()))).collect()
}

/// Returns whether a hidden reference has outlived `ttl`. A time far in the future comes from a wrong clock, and counts too.
fn is_expired(name: &str, now: Duration, ttl: Duration) -> bool {
    let created = name.strip_prefix(HIDDEN_REFS).and_then(|rest| rest.split_once('-')?.0.parse().ok());
    created.is_some_and(|seconds| now.abs_diff(Duration::from_secs(seconds)) >= ttl)
}
