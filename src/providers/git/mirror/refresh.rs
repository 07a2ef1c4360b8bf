//! Updates mirrors from an origin or a peer.
//!
//! A new mirror is built in a staging directory and published once it is durable. An existing one is first compared
//! with the remote, which is usually all that is needed. Otherwise git fetches in place, in one reference transaction.
//! Unreachable objects stay for a while (`prune`), because a client may be reading them.
//!
//! A killed git leaves lock files and partial packs behind. Updates of a key never overlap, so each one starts by
//! deleting them.

use std::{
    io,
    path::{Path, PathBuf},
};

use super::{
    indexing::is_unfinished_index,
    packs::{files, files_below},
    store::{Mirrors, path_text, source_of},
};
use crate::{
    durable::Durable,
    key::Key,
    provider::{DataVersion, UpdateContext, UpdateError},
    providers::{
        git::{
            origin::template::Remote,
            process::{program::Outcome, progress::monitored, stderr::is_reference_conflict, tools::Run},
            protocol::{
                listing::{Head, Listing, Source},
                references::Format,
            },
        },
        key_store::KEY_FILE,
        versions::{announce_version, settle_version},
    },
};

/// Each fetch adds a pack. Above this number they are merged, to keep reads fast.
const PACKS_MAX: usize = 24;
/// Each fetch writes loose references. Above this number they are packed.
const LOOSE_MAX: usize = 256;
/// A refresh fetches once more if HEAD moved during the fetch, because the default branch may have changed.
const FETCH_ROUNDS_MAX: usize = 2;

impl Mirrors {
    /// Durably makes the mirror of `key` equal to `remote`, and returns whether it changed. Dropping the future kills git.
    ///
    /// # Errors
    /// The existing mirror remains usable.
    pub(crate) async fn update_from(
        &self,
        key: &Key,
        remote: &Remote,
        context: &UpdateContext,
    ) -> Result<bool, UpdateError> {
        let (listing, mut changed) = self.clone_or_refresh(key, remote, context).await?;
        if source_of(context) == Source::Origin {
            changed |= self.update_unmirrored_refs(key, remote, &listing, context).await?;
        }
        Ok(changed)
    }

    async fn clone_or_refresh(
        &self,
        key: &Key,
        remote: &Remote,
        context: &UpdateContext,
    ) -> Result<(Listing, bool), UpdateError> {
        if !context.is_damaged() && self.store.holds(key, KEY_FILE).await? {
            match self.refresh(key, remote, context).await {
                Err(UpdateError::NoRoom(reason)) => {
                    self.sweep(self.store.key_dir(key)).await?;
                    return Err(UpdateError::NoRoom(reason));
                }
                // The mirror itself may be corrupt.
                Err(UpdateError::Failed(reason)) => {
                    tracing::warn!(%key, %reason, "cannot refresh the mirror; cloning it again")
                }
                result => return result,
            }
        }
        Ok((self.create(key, remote, context).await?, true))
    }

    /// Fetches into an existing mirror. Returns its references, and whether they changed.
    async fn refresh(
        &self,
        key: &Key,
        remote: &Remote,
        context: &UpdateContext,
    ) -> Result<(Listing, bool), UpdateError> {
        let (key_dir, source) = (self.store.key_dir(key), source_of(context));
        let path = path_text(&key_dir)?;
        self.sweep(key_dir.clone()).await?;
        let (mut ours, mut changed) = (self.list_local(&path).await?, false);
        for _ in 0..FETCH_ROUNDS_MAX {
            let theirs = self.monitored(self.list_remote(&path, remote, source), &key_dir, context).await?;
            if ours.matches(&theirs, source) {
                tracing::debug!(%key, "the mirror is up to date");
                self.settle(key, self.next_version(key, &ours, context).await).await?;
                break;
            }
            (ours, changed) = (self.apply(key, remote, &ours, &theirs, context).await?, true);
            if (ours.head(), &ours.head_id) == (theirs.head(), &theirs.head_id) {
                break;
            }
        }
        self.prune(key, &path, context).await;
        Ok((ours, changed))
    }

    /// Changes the references from `ours` to `theirs`, or to a later state of `remote`. Returns the result.
    async fn apply(
        &self,
        key: &Key,
        remote: &Remote,
        ours: &Listing,
        theirs: &Listing,
        context: &UpdateContext,
    ) -> Result<Listing, UpdateError> {
        let key_dir = self.store.key_dir(key);
        let path = path_text(&key_dir)?;
        let head = match theirs.head() {
            // HEAD moves first, so that it never names a missing branch: clones would have no files.
            Some(Head::Branch(branch)) if ours.head() != theirs.head() => {
                if self.switch_default_branch(key, remote, branch, context).await? {
                    theirs.head()
                } else {
                    ours.head()
                }
            }
            head => head,
        };
        let version = self.next_version(key, theirs, context).await;
        self.announce(key, version).await?;
        let detached = theirs.head().filter(|head| matches!(head, Head::Detached(_)));
        if detached.is_some() {
            // The fetch may delete the branch that HEAD still names.
            self.point_head(&path, ours.head_id.as_deref().map(Head::Detached)).await?;
        }
        if self.monitored(self.fetch(&path, remote, head, source_of(context)), &key_dir, context).await? {
            self.schedule_prune(key).await?;
        }
        self.point_head(&path, detached).await?;
        self.compact(&key_dir, &path).await?;
        self.commit(key, version).await
    }

    /// Fetches only `branch`, and points HEAD at it. Returns whether the remote still has it.
    async fn switch_default_branch(
        &self,
        key: &Key,
        remote: &Remote,
        branch: &str,
        context: &UpdateContext,
    ) -> Result<bool, UpdateError> {
        let key_dir = self.store.key_dir(key);
        let path = path_text(&key_dir)?;
        self.announce_partial_change(key).await?;
        let refspec = format!("+{branch}:{branch}");
        let exists = self.monitored(self.fetch_one(&path, remote, &refspec), &key_dir, context).await?.success;
        self.point_head(&path, exists.then_some(Head::Branch(branch))).await?;
        self.commit(key, self.current_version(key).await?).await?;
        Ok(exists)
    }

    /// Returns the version for `listing`. If one update changes a mirror several times, each state is newer than the last.
    async fn next_version(&self, key: &Key, listing: &Listing, context: &UpdateContext) -> DataVersion {
        let version = context.version(listing.digest);
        match self.store.settled_version(key).await {
            Some(current) if source_of(context) == Source::Origin && current.asked_at() >= version.asked_at() => {
                if current.is_same_data(version) {
                    current
                } else {
                    current.next().with_data(listing.digest)
                }
            }
            _ => version,
        }
    }

    async fn current_version(&self, key: &Key) -> Result<DataVersion, UpdateError> {
        // Not `Failed`, which would cause a new clone: the references were readable a moment ago.
        let version = self.data_version(key).await.map_err(|error| UpdateError::Unavailable(error.to_string()))?;
        Ok(version.unwrap_or_default())
    }

    /// Announces a change to a few references. The version advances minimally, because the others get no fresher.
    pub(super) async fn announce_partial_change(&self, key: &Key) -> Result<DataVersion, UpdateError> {
        let version = self.current_version(key).await?.next();
        self.announce(key, version).await?;
        Ok(version)
    }

    async fn announce(&self, key: &Key, version: DataVersion) -> io::Result<()> {
        let key_dir = self.store.key_dir(key);
        self.store.durable.run(move |durable| announce_version(durable, &key_dir, version)).await
    }

    /// Completes an announced change: syncs the references, and records them with the time of `version`.
    pub(super) async fn commit(&self, key: &Key, version: DataVersion) -> Result<Listing, UpdateError> {
        let key_dir = self.store.key_dir(key);
        let path = path_text(&key_dir)?;
        self.store.durable.run(move |durable| sync_references(durable, &key_dir)).await?;
        let listing = self.list_local(&path).await?;
        self.settle(key, version.with_data(listing.digest)).await?;
        Ok(listing)
    }

    async fn settle(&self, key: &Key, version: DataVersion) -> io::Result<()> {
        let key_dir = self.store.key_dir(key);
        if !self.store.settled_version(key).await.is_some_and(|current| current.is_same_data(version)) {
            // A request that races with an update caches the new references under the old digest, and that digest
            // comes back if a push is undone.
            self.pack_cache.forget(&key_dir);
        }
        self.store.durable.run(move |durable| settle_version(durable, &key_dir, version)).await
    }

    /// Fetches a single refspec or object id.
    pub(super) async fn fetch_one(&self, path: &str, remote: &Remote, refspec: &str) -> Result<Outcome, UpdateError> {
        let args = ["--git-dir", path, "fetch", "--no-tags", "--no-write-fetch-head", "--", &remote.url, refspec];
        self.program.run(self.program.to_remote(args, remote)).await
    }

    /// Creates an empty repository at `path`, unless it exists.
    pub(crate) async fn init(&self, path: &Path, format: Format) -> Result<(), UpdateError> {
        let (path, format) = (path_text(path)?, format!("--object-format={}", format.name()));
        let init = ["init", "--quiet", "--bare", "--template=", &format, "--", &path];
        self.program.run(self.program.command(init, None)).await?.checked().map(drop)
    }

    /// Fetches all mirrored references. `head` is the target of the mirror's HEAD, and receives the remote's HEAD.
    /// Returns whether objects may have become unreachable.
    pub(crate) async fn fetch(
        &self,
        path: &str,
        remote: &Remote,
        head: Option<Head<'_>>,
        source: Source,
    ) -> Result<bool, UpdateError> {
        let mut refspecs = match head {
            // The origin may switch its default branch and delete this one at any time. Keep it until HEAD has moved,
            // or clones would have no files.
            Some(Head::Branch(branch)) => vec![format!("^{branch}"), format!("+HEAD:{branch}")],
            // It may be unreachable from all references.
            Some(Head::Detached(_)) => vec!["HEAD".to_owned()],
            None => Vec::new(),
        };
        if source == Source::Origin {
            refspecs.extend(self.ref_filter.negative_refspecs());
        }
        let refspecs: Vec<&str> = refspecs.iter().map(String::as_str).collect();
        let args = |atomic: &'static str| {
            let fetch = ["--git-dir", path, "fetch", "--prune", atomic, "--no-tags", "--no-write-fetch-head"];
            [&fetch[..], &["--no-recurse-submodules", "--", &remote.url, "+refs/*:refs/*"], &refspecs].concat()
        };
        let outcome = self.program.run(self.program.to_remote(args("--atomic"), remote)).await?;
        if outcome.success || !is_reference_conflict(&outcome.stderr) {
            return outcome.checked().map(|outcome| outcome.drops);
        }
        // `a` became `a/b`: git cannot do that in one transaction, so the old ones are pruned
        // first.
        self.program.run(self.program.to_remote(args("--no-atomic"), remote)).await?.checked().map(|_| true)
    }

    /// Points HEAD at `head`, if there is one.
    pub(crate) async fn point_head(&self, path: &str, head: Option<Head<'_>>) -> Result<(), UpdateError> {
        let args = match head {
            Some(Head::Branch(branch)) => vec!["--git-dir", path, "symbolic-ref", "HEAD", branch],
            Some(Head::Detached(id)) => vec!["--git-dir", path, "update-ref", "--no-deref", "HEAD", id],
            None => return Ok(()),
        };
        let outcome = self.program.run(self.program.command(args, None)).await?;
        if !outcome.success {
            // The mirror is usable without it.
            tracing::debug!(path, stderr = outcome.stderr.trim(), "cannot update HEAD");
        }
        Ok(())
    }

    /// Runs `work`, which fetches into `repository`, and reports its progress.
    pub(crate) async fn monitored<T>(
        &self,
        work: impl Future<Output = Result<T, UpdateError>>,
        repository: &Path,
        context: &UpdateContext,
    ) -> Result<T, UpdateError> {
        monitored(Box::pin(work), repository, &self.store, &self.program.tools, context).await
    }

    /// Deletes what git leaves behind in a repository when it is killed.
    pub(crate) async fn sweep(&self, repository: PathBuf) -> io::Result<()> {
        let is_indexing = self.indexing.is_running(&repository);
        self.store.durable.run(move |durable| sweep(durable, &repository, is_indexing)).await
    }

    /// Keeps the number of packs and of loose references small.
    pub(super) async fn compact(&self, key_dir: &Path, path: &str) -> Result<(), UpdateError> {
        let (packs, references) = (key_dir.join("objects/pack"), key_dir.join("refs"));
        let count =
            move |durable: &Durable| Ok((count_packs(durable, &packs)?, files_below(durable, &references)?.len()));
        let (packs, loose) = self.store.durable.run(count).await?;
        if packs > PACKS_MAX {
            self.indexing.stop(key_dir);
        }
        let jobs: [(bool, &[&str]); 2] = [
            (packs > PACKS_MAX, &["repack", "--quiet", "-d", "--geometric=2"]),
            (loose > LOOSE_MAX || packs > PACKS_MAX, &["pack-refs", "--all"]),
        ];
        for (_, job) in jobs.into_iter().filter(|(needed, _)| *needed) {
            let job: Run = self.program.command([&["--git-dir", path], job].concat(), None);
            let outcome = self.program.run(job).await?;
            if !outcome.success {
                tracing::warn!(path, stderr = outcome.stderr.trim(), "cannot compact the mirror");
            }
        }
        if packs > PACKS_MAX { self.make_bundle(key_dir).await } else { Ok(()) }
    }
}

/// Deletes stale locks and partial packs, but spares index files if indexing is running.
fn sweep(durable: &Durable, key_dir: &Path, is_indexing: bool) -> io::Result<()> {
    let locked = |path: &PathBuf| path.extension().is_some_and(|end| end == "lock");
    let of_graph = if is_indexing { Vec::new() } else { files(durable, &key_dir.join("objects/info"))? };
    let with_locks = [files(durable, key_dir)?, of_graph];
    for path in with_locks.into_iter().flatten().chain(files_below(durable, &key_dir.join("refs"))?).filter(locked) {
        durable.system().remove_file(&path)?;
    }
    for path in files(durable, &key_dir.join("objects/pack"))? {
        let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        let is_left = name.starts_with("tmp_") || name.starts_with(".tmp-") || name.ends_with(".lock");
        if is_left && !(is_indexing && is_unfinished_index(&name)) {
            durable.system().remove_file(&path)?;
        }
    }
    Ok(())
}

fn sync_references(durable: &Durable, key_dir: &Path) -> io::Result<()> {
    durable.sync_tree(&key_dir.join("refs"))?;
    ["objects/pack", "objects", ""].iter().try_for_each(|dir| durable.sync(&key_dir.join(dir)))
}

fn count_packs(durable: &Durable, dir: &Path) -> io::Result<usize> {
    Ok(files(durable, dir)?.iter().filter(|path| path.extension().is_some_and(|end| end == "pack")).count())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_sweep_deletes_locks_and_partial_packs_and_nothing_else() {
        let dir = tempfile::tempdir().unwrap();
        let leftovers = [
            "packed-refs.lock",
            "refs/heads/a.lock",
            "objects/info/commit-graph.lock",
            "objects/pack/tmp_pack_x",
            "objects/pack/.tmp-1-pack",
        ];
        let kept = ["HEAD", "refs/heads/a", "objects/pack/pack-1.pack"];
        for name in leftovers.iter().chain(&kept) {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        sweep(&Durable::default(), dir.path(), true).unwrap();
        assert!(dir.path().join("objects/info/commit-graph.lock").exists());
        sweep(&Durable::default(), dir.path(), false).unwrap();
        assert!(leftovers.iter().all(|name| !dir.path().join(name).exists()));
        assert!(kept.iter().all(|name| dir.path().join(name).exists()));
    }
}
