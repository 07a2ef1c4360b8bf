//! Fetches objects that no advertised reference reaches: force-pushed commits, hidden references, pinned submodules.
//!
//! Each such object gets the reference `refs/datad-gossip/UNIX_TIME-ID`. It is part of the mirror's version, so peers copy
//! it. The first refresh after it has expired deletes it, and the object is then pruned like any unreachable one.

use std::time::{Duration, UNIX_EPOCH};

use futures::future::try_join_all;

use super::{
    queries::Presence,
    store::{Mirrors, path_text},
};
use crate::{
    key::Key,
    provider::{UpdateContext, UpdateError},
    providers::git::{
        origin::template::Remote,
        process::stderr::is_object_refused,
        protocol::{listing::Listing, ref_filter::HIDDEN_REFS, references::Format},
    },
};

/// Concurrent fetches in one update. They change no references, so they cannot conflict.
const CONCURRENCY: usize = 4;

impl Mirrors {
    /// Fetches the objects that requests are waiting for, and deletes expired and excluded references. `listing` is the
    /// mirror's current state. Returns whether the mirror changed.
    pub(super) async fn update_unmirrored_refs(
        &self,
        key: &Key,
        remote: &Remote,
        listing: &Listing,
        context: &UpdateContext,
    ) -> Result<bool, UpdateError> {
        let fetched = self.fetch_wanted(key, remote, listing, context).await?;
        let now = self.store.durable.system().now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let expired = listing.hidden.iter().filter(|name| is_expired(name, now, self.unreachable_kept));
        let mut commands = Vec::new();
        for name in expired.map(String::as_bytes).chain(listing.excluded.iter().map(Vec::as_slice)) {
            commands.extend([b"delete ", name, b"\n"].concat());
        }
        if !commands.is_empty() {
            self.schedule_prune(key).await?;
        }
        for id in &fetched {
            commands.extend(format!("update {HIDDEN_REFS}{}-{id} {id}\n", now.as_secs()).bytes());
        }
        if commands.is_empty() {
            return Ok(false);
        }
        let key_dir = self.store.key_dir(key);
        let path = path_text(&key_dir)?;
        let version = self.announce_partial_change(key).await?;
        let run = self.program.command(["--git-dir", &path, "update-ref", "--stdin"], None);
        self.program.run_with_input(run, commands.into()).await?.checked()?;
        self.compact(&key_dir, &path).await?;
        self.commit(key, version).await?;
        fetched.iter().for_each(|id| self.queries.record(key, id, Presence::Present));
        Ok(true)
    }

    /// Fetches the wanted objects that the mirror still lacks, and returns those that the origin served. Each takes its
    /// own fetch, because one unknown id fails a whole request.
    async fn fetch_wanted<'a>(
        &self,
        key: &Key,
        remote: &Remote,
        listing: &Listing,
        context: &'a UpdateContext,
    ) -> Result<Vec<&'a str>, UpdateError> {
        let key_dir = self.store.key_dir(key);
        let (path, mut missing) = (path_text(&key_dir)?, Vec::new());
        for id in context.wanted_parts() {
            let is_valid = Format::of(id).is_some_and(|format| listing.format.is_none_or(|ours| ours == format));
            // `has_object` caches a hit, so the waiting request finds it even if the next update starts at once.
            if is_valid && !self.has_object(key, id).await? && self.fetch_by_id {
                missing.push(id.as_str());
            }
        }
        let mut fetched = Vec::new();
        for ids in missing.chunks(CONCURRENCY) {
            let batch = try_join_all(ids.iter().map(|&id| self.fetch_object(&path, remote, id)));
            fetched.extend(self.monitored(batch, &key_dir, context).await?.into_iter().flatten());
        }
        Ok(fetched)
    }

    /// Fetches one object without a reference. Returns its id, or `None` if the origin does not serve it.
    async fn fetch_object<'a>(&self, path: &str, remote: &Remote, id: &'a str) -> Result<Option<&'a str>, UpdateError> {
        let outcome = self.fetch_one(path, remote, id).await?;
        if !outcome.success && is_object_refused(&outcome.stderr) {
            tracing::debug!(url = remote.url, id, "the origin does not serve this object");
            return Ok(None);
        }
        outcome.checked().map(|_| Some(id))
    }
}

/// Returns whether a hidden reference has outlived `ttl`. A time far in the future comes from a wrong clock, and counts too.
fn is_expired(name: &str, now: Duration, ttl: Duration) -> bool {
    let created = name.strip_prefix(HIDDEN_REFS).and_then(|rest| rest.split_once('-')?.0.parse().ok());
    created.is_none_or(|seconds| now.abs_diff(Duration::from_secs(seconds)) >= ttl)
}
