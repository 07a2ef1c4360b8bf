//! Fetches objects by id, without changing references.

use std::{collections::BTreeSet, path::Path};

use super::{scratch::Scratch, store::Mirrors};
use crate::{
    key::{Key, NodeName},
    provider::{UpdateContext, UpdateError},
    providers::{
        git::{
            origin::template::Remote,
            process::{
                program::Outcome,
                stderr::{broken_object, is_object_refused},
            },
            protocol::{bases::OTHERS_MAX, object::ObjectId, plan::Broken},
        },
        origin::hedge,
    },
};

/// The ids in one fetch. git's work grows with the square of their number.
pub(super) const BATCH_IDS: usize = 10_000;
/// Bounds the search for broken objects. Each takes about 14 fetches.
const FAILURES_MAX: usize = 256;

/// Fetches from one remote into one repository.
pub(super) struct Transfer<'a> {
    pub(super) mirrors: &'a Mirrors,
    pub(super) folder: &'a Path,
    pub(super) remote: &'a Remote,
    pub(super) context: &'a UpdateContext,
    /// The node and the key that `remote` leads to, if it is not the origin.
    pub(super) peer: Option<(&'a NodeName, &'a Key)>,
}

impl<'a> Transfer<'a> {
    pub(super) fn new(mirrors: &'a Mirrors, folder: &'a Path, remote: &'a Remote, context: &'a UpdateContext) -> Self {
        Self { mirrors, folder, remote, context, peer: None }
    }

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

    /// Fetches one pack. After a success, the repository has `ids` and all that they reach.
    pub(super) async fn fetch(&self, ids: &[ObjectId], bases: &BTreeSet<ObjectId>) -> Result<Outcome, UpdateError> {
        // A hedged attempt shares this permit, because stalled transfers may hold all the others.
        let _permit = self.mirrors.fetch_permits.acquire().await;
        let (scratch, outcome) = hedge::transfer(|| self.stage(ids, bases), has_succeeded).await?;
        self.publish(scratch, outcome).await
    }

    /// Fetches one pack into a new scratch repository.
    async fn stage(&self, ids: &[ObjectId], bases: &BTreeSet<ObjectId>) -> Result<(Scratch, Outcome), UpdateError> {
        let Self { mirrors, remote, context, .. } = *self;
        if self.may_receive(bases) {
            let scratch = self.scratch(ids, bases).await?;
            if let Some(outcome) =
                mirrors.monitored(self.receive(&scratch, ids, bases), scratch.path(), context).await?
            {
                return Ok((scratch, outcome));
            }
        }
        let scratch = self.scratch(ids, bases).await?;
        let options = ["--no-tags", "--no-write-fetch-head", "--no-recurse-submodules", "--no-auto-gc", "--stdin"];
        let run =
            scratch.enter(mirrors.program.to_remote([&["fetch"], &options[..], &["--", &remote.url]].concat(), remote));
        let input = String::from_iter(ids.iter().map(|id| format!("{id}\n")));
        let mut outcome =
            mirrors.monitored(mirrors.program.run_with_input(run, input.into()), scratch.path(), context).await?;
        // git only warns if a shallow origin has sent an incomplete history.
        outcome.success &= !outcome.stderr.contains("shallow roots");
        Ok((scratch, outcome))
    }

    pub(super) async fn scratch(&self, ids: &[ObjectId], bases: &BTreeSet<ObjectId>) -> std::io::Result<Scratch> {
        let format = bases.first().unwrap_or(&ids[0]).format();
        Scratch::new(&self.mirrors.store, self.folder, format, bases).await
    }

    pub(super) async fn publish(&self, scratch: Scratch, outcome: Outcome) -> Result<Outcome, UpdateError> {
        if outcome.success {
            self.mirrors.store.durable.run(move |durable| scratch.publish(durable)).await?;
        }
        Ok(outcome)
    }
}

/// Returns whether git has filled the folder of a transfer.
pub(super) fn has_succeeded<F>(staged: &Result<(F, Outcome), UpdateError>) -> bool {
    staged.as_ref().is_ok_and(|(_, outcome)| outcome.success)
}
