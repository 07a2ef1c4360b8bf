//! Fetches objects by id, without changing references.
//!
//! git reads all local references for a fetch, several times. So it runs in a scratch repository that shares the mirror's
//! objects but has only a few of its references.

use std::{collections::BTreeSet, path::Path};

use super::store::{Mirrors, path_text};
use crate::{
    durable::Durable,
    provider::{UpdateContext, UpdateError},
    providers::git::{
        origin::template::Remote,
        process::{
            program::Outcome,
            stderr::{broken_object, is_object_refused},
        },
        protocol::{
            object::ObjectId,
            plan::Broken,
            ref_filter::HIDDEN_REFS,
            references::{BRANCHES, Edits, Reference, References, TAGS},
        },
    },
};

/// The ids in one fetch. git's work grows with the square of their number.
pub(super) const BATCH_IDS: usize = 10_000;
/// How many branches, and how many other tips of each kind, are offered as a base.
const BRANCHES_MAX: usize = 2_000;
pub(super) const OTHERS_MAX: usize = 200;
/// Bounds the search for broken objects. Each takes about 14 fetches.
const FAILURES_MAX: usize = 256;

/// Fetches from one remote into one repository.
pub(super) struct Transfer<'a> {
    pub(super) mirrors: &'a Mirrors,
    pub(super) folder: &'a Path,
    pub(super) remote: &'a Remote,
    pub(super) context: &'a UpdateContext,
}

/// Returns tips of the mirror that the objects of `edits` are likely to build on.
pub(super) fn bases(ours: &References, edits: &Edits) -> BTreeSet<ObjectId> {
    let replaced = edits.keys().filter_map(|name| ours.get(name)).take(OTHERS_MAX);
    let mut hidden = Vec::from_iter(ours.below(HIDDEN_REFS));
    hidden.reverse();
    let others = ours.below(TAGS).take(OTHERS_MAX).chain(hidden.into_iter().take(OTHERS_MAX));
    let listed = ours.below(BRANCHES).take(BRANCHES_MAX).chain(others).filter_map(Reference::tip);
    replaced.chain(listed).map(|tip| tip.id).chain(ours.head_id()).collect()
}

impl Transfer<'_> {
    /// Fetches `wants`, and bisects to find those that the remote cannot send. `suspects` were broken before.
    ///
    /// Returns `None` if the remote refuses an id, which usually means that its reference has moved again.
    pub(super) async fn fetch_all(
        &self,
        wants: BTreeSet<ObjectId>,
        mut bases: BTreeSet<ObjectId>,
        suspects: &Broken,
    ) -> Result<Option<Broken>, UpdateError> {
        let (suspects, others): (Vec<_>, Vec<_>) = wants.into_iter().partition(|id| suspects.contains_key(id));
        let mut batches = Vec::from_iter(suspects.chunks(BATCH_IDS).chain(others.chunks(BATCH_IDS)));
        let mut broken = Broken::new();
        let mut failures = 0;
        while let Some(ids) = batches.pop() {
            let outcome = self.fetch(ids, &bases).await?;
            match broken_object(&outcome.stderr) {
                _ if outcome.success => bases.extend(ids.iter().take(OTHERS_MAX)),
                Some(reason) if ids.len() == 1 => {
                    broken.insert(ids[0], reason);
                }
                Some(_) if failures < FAILURES_MAX => {
                    failures += 1;
                    batches.extend(ids.chunks(ids.len().div_ceil(2)));
                }
                None if is_object_refused(&outcome.stderr) && !outcome.stderr.contains("HTTP 500") => return Ok(None),
                _ => return outcome.checked().map(|_| None),
            }
        }
        Ok(Some(broken))
    }

    /// Runs one `git fetch`. After a success, the repository has `ids` and all that they reach.
    pub(super) async fn fetch(&self, ids: &[ObjectId], bases: &BTreeSet<ObjectId>) -> Result<Outcome, UpdateError> {
        let Self { mirrors, folder, remote, context } = *self;
        let _permit = mirrors.fetch_permits.acquire().await;
        let format = bases.first().unwrap_or(&ids[0]).format().name();
        let files = [
            ("HEAD", "ref: refs/heads/main\n".to_owned()),
            (
                "config",
                format!(
                    "[core]\n\trepositoryFormatVersion = 1\n\tbare = true\n[extensions]\n\tobjectFormat = {format}\n"
                ),
            ),
            ("packed-refs", bases.iter().map(|id| format!("{id} refs/base/{id}\n")).collect()),
        ];
        let scratch = mirrors.store.staging()?;
        let create = move |durable: &Durable| {
            durable.system().create_folder(&scratch.path().join("refs"))?;
            files
                .iter()
                .try_for_each(|(name, text)| durable.append_unsynced(&scratch.path().join(name), text.as_bytes()))?;
            Ok(scratch)
        };
        let scratch = mirrors.store.durable.run(create).await?;
        let path = path_text(folder)?;
        let options = ["--no-tags", "--no-write-fetch-head", "--no-recurse-submodules", "--no-auto-gc", "--stdin"];
        let mut run =
            mirrors.program.to_remote([&["-C", &path, "fetch"], &options[..], &["--", &remote.url]].concat(), remote);
        run.set("GIT_DIR", scratch.path())
            .set("GIT_OBJECT_DIRECTORY", folder.join("objects"))
            .set("GIT_SHALLOW_FILE", folder.join("shallow"));
        let input = String::from_iter(ids.iter().map(|id| format!("{id}\n")));
        let mut outcome = mirrors.monitored(mirrors.program.run_with_input(run, input.into()), folder, context).await?;
        // git only warns if a shallow origin has sent an incomplete history.
        outcome.success &= !outcome.stderr.contains("shallow roots");
        Ok(outcome)
    }
}
