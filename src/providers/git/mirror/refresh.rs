//! Refreshing bare mirrors.
//!
//! A new mirror is made beside the store (`fresh`) and moved into it when it is complete and on disk. An
//! existing one is first compared with the remote, which costs one request and usually ends there;
//! otherwise git fetches into it in place, in one reference transaction, so that readers see either
//! the old or the new references. Objects that are no longer reachable stay for a while (`prune`):
//! a client may be reading them.
//!
//! A killed git leaves lock files and partial packs behind. Only one update of a key runs at a time
//! and nothing else writes to the store, so each update begins by deleting them.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    indexing::is_unfinished_index,
    packs::{files, files_below},
    pending::Advertised,
    store::Mirrors,
};
use crate::{
    durable::Durable,
    key::Key,
    provider::{DataVersion, ProviderError, UpdateContext, UpdateError},
    providers::{
        git::{
            origin::template::{Remote, Scheme},
            process::{
                program::{Outcome, Program},
                progress::watched,
                stderr::{classify, is_reference_conflict},
                tools::Run,
            },
            protocol::references::{Format, References},
        },
        key_store::KEY_FILE,
        version_of,
        versions::{announce_version, settle_version},
    },
};

/// Each refresh adds a pack; with more than this number they are combined, so that reading stays
/// fast.
const PACKS_MAX: usize = 24;
/// Each refresh writes new references into files of their own; with more than this number they are
/// packed into one.
const LOOSE_MAX: usize = 256;
/// Longest list of references that is sent to clients while a mirror is being made: some hundred
/// thousand references. With more, clients wait for the mirror.
const ADVERTISED_BYTES_MAX: usize = 8 << 20;

impl Mirrors {
    /// Makes the mirror of `key` equal to `remote`, durably. Returns whether that changed it.
    /// Dropping the future kills git and leaves the old mirror.
    ///
    /// # Errors
    /// The old mirror stays.
    pub(crate) async fn update_from(
        &self,
        key: &Key,
        remote: &Remote,
        context: &UpdateContext,
    ) -> Result<bool, UpdateError> {
        if context.is_damaged() || !self.store.holds(key, KEY_FILE).await? {
            return self.make(key, remote, context).await.map(|()| true);
        }
        match self.refresh(key, remote, context).await {
            // Unfinished files of git take up space.
            Err(UpdateError::NoRoom(reason)) => {
                self.sweep(self.store.slot(key)).await?;
                Err(UpdateError::NoRoom(reason))
            }
            // The mirror itself may be corrupt, and a new one repairs that.
            Err(UpdateError::Failed(reason)) => {
                tracing::warn!(%key, %reason, "the mirror cannot be refreshed and is made anew");
                self.make(key, remote, context).await.map(|()| true)
            }
            outcome => outcome,
        }
    }

    /// The references that clients are sent for the mirror of `key` while it is being made; `None`
    /// if it is not, or the origin's references are not known.
    pub(crate) async fn advertised(&self, key: &Key) -> Option<Arc<Advertised>> {
        let program = self.program.clone();
        self.pending.advertised(key, |remote| references_of_origin(program, remote)).await
    }

    /// Makes an empty repository at `path`, unless it exists.
    pub(crate) async fn init(&self, path: &Path, format: Format) -> Result<(), UpdateError> {
        let (path, format) = (path_text(path)?, format!("--object-format={}", format.name()));
        let init = ["init", "--quiet", "--bare", "--template=", &format, "--", &path];
        succeed(self.program.run(self.program.command(init, None)).await?).map(drop)
    }

    /// Whether anything has changed.
    async fn refresh(&self, key: &Key, remote: &Remote, context: &UpdateContext) -> Result<bool, UpdateError> {
        let mut followed = self.follow(key, remote, context).await?;
        if followed == Followed::InMotion {
            followed = self.follow(key, remote, context).await?;
        }
        Ok(followed != Followed::Same)
    }

    async fn follow(&self, key: &Key, remote: &Remote, context: &UpdateContext) -> Result<Followed, UpdateError> {
        let slot = self.store.slot(key);
        let path = path_text(&slot)?;
        self.sweep(slot.clone()).await?;
        // The mirror's path changes nothing for git, and shows which mirror the process works for.
        let ask = ["--git-dir", &path, "ls-remote", "--symref", "--", &remote.url];
        let ask = self.program.to_remote(ask, remote);
        let theirs = succeed(self.watched(self.program.run(ask), &slot, context).await?)?;
        let ours = self.references(&path).await?;
        if theirs.digest == ours.digest {
            tracing::debug!(%key, "the mirror is up to date");
            self.settle(slot, context.version(ours.digest)).await?;
            self.prune(key, &path, context).await;
            return Ok(Followed::Same);
        }
        let (mut head, has_head) = (head_of(&ours.stdout), head_of(&theirs.stdout).is_some());
        if let Some(Head::Branch(branch)) = head_of(&theirs.stdout)
            && head != Some(Head::Branch(branch))
            // First, so that HEAD never points to a branch that is not there: clients would get no files.
            && self.take_head(key, remote, branch, &theirs.stdout, context).await?
        {
            head = head_of(&theirs.stdout);
        }
        self.announce(slot.clone(), context.version(theirs.digest)).await?;
        let is_detached = matches!(head_of(&theirs.stdout), Some(Head::Detached(_)));
        if is_detached && let Some(commit) = commit_of_head(&ours.stdout) {
            // The branch that it names may be deleted before HEAD has changed.
            self.point_head(&path, &format!("{commit}\tHEAD")).await?;
        }
        let kept = if is_detached { head_of(&theirs.stdout) } else { head.filter(|_| has_head) };
        let drops = self.watched(self.fetch(&path, remote, kept), &slot, context).await?;
        if drops {
            let marked = slot.clone();
            self.store.durable.run(move |durable| Self::mark(durable, &marked)).await?;
        }
        if is_detached {
            self.point_head(&path, &theirs.stdout).await?;
        }
        self.tidy(&slot, &path).await?;
        let synced = slot.clone();
        self.store.durable.run(move |durable| sync_references(durable, &synced)).await?;
        let ours = self.references(&path).await?;
        self.settle(slot, context.version(ours.digest)).await?;
        self.prune(key, &path, context).await;
        let is_head_theirs = head_of(&theirs.stdout) == head_of(&ours.stdout)
            && commit_of_head(&theirs.stdout) == commit_of_head(&ours.stdout);
        Ok(if is_head_theirs { Followed::Changed } else { Followed::InMotion })
    }

    /// Fetches `branch` alone, and points HEAD to it as `advertised`. Returns whether the remote still has it.
    ///
    /// Clients see the result, so it has a version: just newer than the one before, because the other references are as
    /// old as they were.
    async fn take_head(
        &self,
        key: &Key,
        remote: &Remote,
        branch: &str,
        advertised: &str,
        context: &UpdateContext,
    ) -> Result<bool, UpdateError> {
        let slot = self.store.slot(key);
        let path = path_text(&slot)?;
        // No reason to make the mirror anew: its references were read a moment ago.
        let unavailable = |error: ProviderError| UpdateError::Unavailable(error.to_string());
        let present = async || self.data_version(key).await.map(Option::unwrap_or_default).map_err(unavailable);
        self.announce(slot.clone(), present().await?.next()).await?;
        let one = format!("+{branch}:{branch}");
        let fetch = ["--git-dir", &path, "fetch", "--no-tags", "--no-write-fetch-head", "--", &remote.url, &one];
        let fetched = self.program.run(self.program.to_remote(fetch, remote));
        let is_there = self.watched(fetched, &slot, context).await?.success;
        if is_there {
            self.point_head(&path, advertised).await?;
        }
        let synced = slot.clone();
        self.store.durable.run(move |durable| sync_references(durable, &synced)).await?;
        self.settle(slot, present().await?).await?;
        Ok(is_there)
    }

    async fn announce(&self, slot: PathBuf, version: DataVersion) -> io::Result<()> {
        self.store.durable.run(move |durable| announce_version(durable, &slot, version)).await
    }

    async fn settle(&self, slot: PathBuf, version: DataVersion) -> io::Result<()> {
        self.store.durable.run(move |durable| settle_version(durable, &slot, version)).await
    }

    /// The version of the mirror of `key`, if it is known.
    pub(crate) async fn data_version(&self, key: &Key) -> Result<Option<DataVersion>, ProviderError> {
        let content = async {
            let references = self.references(&path_text(&self.store.slot(key))?).await;
            Ok(references.map_err(ProviderError::new)?.digest)
        };
        self.store.version(key, content).await
    }

    /// The version that the references of `key` have at this moment, while an update changes them. Clients see new
    /// references before the update ends, and a node has to know that to keep older ones from them afterwards.
    pub(crate) async fn unsettled_version(&self, key: &Key) -> Option<DataVersion> {
        self.queries.version(key, async { self.data_version(key).await.ok()? }).await
    }

    /// Whether the mirror of `key` has the object with this full name, and references that are not older. While an
    /// update changes the mirror, the answer is no: objects arrive before references.
    pub(crate) async fn has_object(&self, key: &Key, name: &str) -> Result<bool, ProviderError> {
        let version = self.store.settled_version(key).await.filter(|_| Format::of(name).is_some());
        let Some(version) = version else { return Ok(false) };
        let _turn = self.queries.turns.acquire().await.map_err(ProviderError::new)?;
        if let Some(answer) = self.queries.answer(key, version, name) {
            return Ok(answer);
        }
        let path = path_text(&self.store.slot(key))?;
        let ask = self.program.command(["--git-dir", &path, "cat-file", "-e", name], None);
        let answer = self.program.run(ask).await.map_err(ProviderError::new)?.success;
        if self.store.settled_version(key).await != Some(version) {
            return Ok(false);
        }
        self.queries.note(key, version, name, answer);
        Ok(answer)
    }

    /// Whether `remote` is a repository with a HEAD. The mirror of `key` stays as it is.
    pub(crate) async fn has_head(&self, key: &Key, remote: &Remote) -> Result<bool, UpdateError> {
        // The mirror's path changes nothing for git, and shows which mirror the process works for.
        let path = path_text(&self.store.slot(key))?;
        let ask = ["--git-dir", &path, "ls-remote", "--", &remote.url, "HEAD"];
        let answer = succeed(self.program.run(self.program.to_remote(ask, remote)).await?)?;
        Ok(!answer.stdout.trim().is_empty())
    }

    /// The references of a mirror; `None` if git needs this many bytes to list them.
    pub(crate) async fn references_up_to(&self, path: &str, bytes: usize) -> Result<Option<String>, UpdateError> {
        let listed = self.program.run_and_keep(self.list(path), bytes).await?;
        Ok(Some(succeed(listed)?.stdout).filter(|text| text.len() < bytes))
    }

    fn list(&self, path: &str) -> Run {
        self.program.command(["ls-remote", "--symref", "--", path], Some(Scheme::File))
    }

    /// The references of a mirror.
    pub(crate) async fn references(&self, path: &str) -> Result<Outcome, UpdateError> {
        let ours = self.program.run(self.list(path)).await?;
        if ours.success {
            return Ok(ours);
        }
        Err(UpdateError::Failed(format!("the mirror cannot be read: {}", ours.stderr.trim())))
    }

    /// A short name for the targets of all references of the mirror.
    ///
    /// # Errors
    /// The mirror does not exist, or cannot be read.
    pub(crate) async fn version(&self, key: &Key) -> Result<String, UpdateError> {
        let references = self.references(&path_text(&self.store.slot(key))?).await?;
        Ok(version_of(&references.digest))
    }

    /// Fetches new objects, and what `head`, to which the mirror's HEAD points, is at the origin. Returns whether there
    /// may be unreachable objects now.
    pub(crate) async fn fetch(&self, path: &str, remote: &Remote, head: Option<Head<'_>>) -> Result<bool, UpdateError> {
        let head = match head {
            // The origin may choose another default branch at any time, and delete this one. It stays here until HEAD
            // has changed as well: without it, clients would get no files.
            Some(Head::Branch(branch)) => vec![format!("^{branch}"), format!("+HEAD:{branch}")],
            // It may point outside all references.
            Some(Head::Detached(_)) => vec!["HEAD".to_owned()],
            None => Vec::new(),
        };
        let head: Vec<&str> = head.iter().map(String::as_str).collect();
        let args = |atomic: &'static str| {
            let fetch = ["--git-dir", path, "fetch", "--prune", atomic, "--no-tags", "--no-write-fetch-head"];
            [&fetch[..], &["--no-recurse-submodules", "--", &remote.url, "+refs/*:refs/*"], &head].concat()
        };
        let outcome = self.program.run(self.program.to_remote(args("--atomic"), remote)).await?;
        if outcome.success || !is_reference_conflict(&outcome.stderr) {
            return succeed(outcome).map(|outcome| outcome.drops);
        }
        // `a` became `a/b`: git cannot do that in one transaction, so the old ones are pruned
        // first.
        succeed(self.program.run(self.program.to_remote(args("--no-atomic"), remote)).await?).map(|_| true)
    }

    /// Points HEAD to the target of the remote's HEAD in the output of `ls-remote --symref`.
    pub(crate) async fn point_head(&self, path: &str, advertised: &str) -> Result<(), UpdateError> {
        let args = match head_of(advertised) {
            Some(Head::Branch(branch)) => vec!["--git-dir", path, "symbolic-ref", "HEAD", branch],
            Some(Head::Detached(id)) => vec!["--git-dir", path, "update-ref", "--no-deref", "HEAD", id],
            None => return Ok(()),
        };
        let outcome = self.program.run(self.program.command(args, None)).await?;
        if !outcome.success {
            // The mirror is usable without it.
            tracing::debug!(path, complaint = outcome.stderr.trim(), "HEAD stays where it was");
        }
        Ok(())
    }

    /// Runs `work`, which fetches into `repository`, and reports its progress.
    pub(crate) async fn watched<T>(
        &self,
        work: impl Future<Output = Result<T, UpdateError>>,
        repository: &Path,
        context: &UpdateContext,
    ) -> Result<T, UpdateError> {
        watched(work, repository, &self.store, &self.program.tools, context).await
    }

    /// Deletes what git leaves behind in a repository when it is killed.
    pub(crate) async fn sweep(&self, repository: PathBuf) -> io::Result<()> {
        let is_indexed = self.indexing.is_under_way(&repository);
        self.store.durable.run(move |durable| sweep(durable, &repository, is_indexed)).await
    }

    /// Keeps the number of packs and of loose references small.
    async fn tidy(&self, slot: &Path, path: &str) -> Result<(), UpdateError> {
        let (packs, references) = (slot.join("objects/pack"), slot.join("refs"));
        let count =
            move |durable: &Durable| Ok((count_packs(durable, &packs)?, files_below(durable, &references)?.len()));
        let (packs, loose) = self.store.durable.run(count).await?;
        if packs > PACKS_MAX {
            self.indexing.stop(slot);
        }
        let jobs: [(bool, &[&str]); 2] = [
            (packs > PACKS_MAX, &["repack", "--quiet", "-d", "--geometric=2"]),
            (loose > LOOSE_MAX || packs > PACKS_MAX, &["pack-refs", "--all"]),
        ];
        for (_, job) in jobs.into_iter().filter(|(needed, _)| *needed) {
            let job: Run = self.program.command([&["--git-dir", path], job].concat(), None);
            let outcome = self.program.run(job).await?;
            if !outcome.success {
                tracing::warn!(path, complaint = outcome.stderr.trim(), "tidying a mirror failed");
            }
        }
        if packs > PACKS_MAX { self.make_bundle(slot).await } else { Ok(()) }
    }
}

/// What became of a mirror that followed its origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Followed {
    Same,
    Changed,
    /// It changed, and the origin's HEAD did so meanwhile.
    InMotion,
}

/// Asks the origin for its references, for clients. `None`: they are not known.
async fn references_of_origin(program: Program, remote: Remote) -> Option<Advertised> {
    let ask = program.to_remote(["ls-remote", "--symref", "--", &remote.url], &remote);
    let outcome = program.run_and_keep(ask, ADVERTISED_BYTES_MAX).await.ok()?;
    if !outcome.success || outcome.stdout.len() >= ADVERTISED_BYTES_MAX {
        tracing::debug!(complaint = outcome.stderr.trim(), "clients wait for the mirror");
        return None;
    }
    Some(Advertised { references: References::parse(&outcome.stdout)?, digest: outcome.digest })
}

pub(crate) fn succeed(outcome: Outcome) -> Result<Outcome, UpdateError> {
    if outcome.success { Ok(outcome) } else { Err(classify(&outcome.stderr)) }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Head<'t> {
    Branch(&'t str),
    Detached(&'t str),
}

pub(crate) fn head_of(advertised: &str) -> Option<Head<'_>> {
    let lines = || advertised.lines().filter_map(|line| line.strip_suffix("\tHEAD"));
    let branch = lines().find_map(|line| line.strip_prefix("ref: ")).filter(|name| name.starts_with("refs/"));
    let id = || lines().find(|line| line.len() >= 40 && line.bytes().all(|b| b.is_ascii_hexdigit()));
    branch.map(Head::Branch).or_else(|| id().map(Head::Detached))
}

fn commit_of_head(advertised: &str) -> Option<&str> {
    let mut lines = advertised.lines().filter_map(|line| line.strip_suffix("\tHEAD"));
    lines.find(|line| !line.starts_with("ref: "))
}

pub(crate) fn path_text(path: &Path) -> io::Result<String> {
    path.to_str().map(str::to_owned).ok_or_else(|| io::Error::other("the data directory's name is not UTF-8"))
}

/// Deletes what killed runs of git have left. `is_indexed`: one may be writing indexes now.
fn sweep(durable: &Durable, slot: &Path, is_indexed: bool) -> io::Result<()> {
    let locked = |path: &PathBuf| path.extension().is_some_and(|end| end == "lock");
    let of_graph = if is_indexed { Vec::new() } else { files(durable, &slot.join("objects/info"))? };
    let with_locks = [files(durable, slot)?, of_graph];
    for path in with_locks.into_iter().flatten().chain(files_below(durable, &slot.join("refs"))?).filter(locked) {
        durable.system().remove_file(&path)?;
    }
    for path in files(durable, &slot.join("objects/pack"))? {
        let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        let is_left = name.starts_with("tmp_") || name.starts_with(".tmp-") || name.ends_with(".lock");
        if is_left && !(is_indexed && is_unfinished_index(&name)) {
            durable.system().remove_file(&path)?;
        }
    }
    Ok(())
}

fn sync_references(durable: &Durable, slot: &Path) -> io::Result<()> {
    durable.sync_tree(&slot.join("refs"))?;
    ["objects/pack", "objects", ""].iter().try_for_each(|dir| durable.sync(&slot.join(dir)))
}

fn count_packs(durable: &Durable, dir: &Path) -> io::Result<usize> {
    Ok(files(durable, dir)?.iter().filter(|path| path.extension().is_some_and(|end| end == "pack")).count())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn head_is_read_from_the_advertisement() {
        let id = "0123456789012345678901234567890123456789";
        let text = format!("ref: refs/heads/main\tHEAD\n{id}\tHEAD\n{id}\trefs/heads/main\n");
        assert_eq!(head_of(&text), Some(Head::Branch("refs/heads/main")));
        assert_eq!(commit_of_head(&text), Some(id));
        assert_eq!(head_of(&format!("{id}\tHEAD\n{id}\trefs/heads/x\n")), Some(Head::Detached(id)));
        assert_eq!(head_of(""), None);
        assert_eq!(head_of("ref: --exec=x\tHEAD\n"), None);
    }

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
