//! Asks git what the tips of a mirror reach, and decides from that whether clients may get its bundle.

use std::{collections::BTreeSet, path::Path};

use super::{
    queries::Question,
    store::{Mirrors, path_text},
};
use crate::{
    key::Key,
    provider::UpdateError,
    providers::{
        git::{
            protocol::{object::ObjectId, ref_filter::HIDDEN_REFS, references::is_cloned},
            serve::bundle::Bundle,
        },
        programs::Priority,
    },
};

/// Returns the input for git that selects what `tips` reach and `excluded` do not.
pub(super) fn revisions(tips: &BTreeSet<ObjectId>, excluded: &BTreeSet<ObjectId>) -> String {
    let included = tips.difference(excluded).map(|id| format!("{id}\n"));
    included.chain(excluded.iter().map(|id| format!("^{id}\n"))).collect()
}

impl Mirrors {
    /// Runs git in the repository at `folder`, and returns the start of its output.
    pub(super) async fn query(
        &self,
        folder: &Path,
        arguments: &[&str],
        input: String,
        priority: Priority,
    ) -> Result<String, UpdateError> {
        let mut run = self.program.command([&["--git-dir", &path_text(folder)?], arguments].concat(), None);
        run.set("GIT_NO_REPLACE_OBJECTS", "1");
        self.program.run_with_input(run.at_priority(priority), input.into()).await?.local_output()
    }

    /// Returns whether the history of `from` includes all `tips`.
    pub(super) async fn is_reachable(
        &self,
        folder: &Path,
        tips: &BTreeSet<ObjectId>,
        from: &BTreeSet<ObjectId>,
        priority: Priority,
    ) -> Result<bool, UpdateError> {
        let list = ["rev-list", "--objects", "-1", "--stdin"];
        Ok(tips.is_subset(from) || self.query(folder, &list, revisions(tips, from), priority).await?.is_empty())
    }

    /// Returns whether the references of `key` reach all `commits`.
    ///
    /// # Errors
    /// Also if the mirror lacks one of them.
    pub(crate) async fn reaches(&self, key: &Key, commits: &BTreeSet<ObjectId>) -> Result<bool, UpdateError> {
        let folder = self.store.key_dir(key);
        let _permit = self.fetch_permits.acquire().await;
        let _reading = self.readers.enter(&folder);
        let tips = self.references(key).await?.ids();
        self.is_reachable(&folder, commits, &tips, Priority::Normal).await
    }

    /// Returns whether a move from `old` to `new` keeps all history.
    pub(super) async fn is_fast_forward(&self, key: &Key, old: ObjectId, new: ObjectId) -> Result<bool, UpdateError> {
        let check =
            async { self.is_reachable(&self.store.key_dir(key), &[old].into(), &[new].into(), Priority::Normal).await };
        self.queries.verdict(Question::FastForwards(old, new), check).await
    }

    /// Returns the `--count` or the `--disk-usage` of the selected objects.
    pub(super) async fn measure(
        &self,
        key: &Key,
        what: &str,
        revisions: String,
        priority: Priority,
    ) -> Result<u64, UpdateError> {
        let list = ["rev-list", "--objects", "--use-bitmap-index", what, "--stdin"];
        let output = self.query(&self.store.key_dir(key), &list, revisions, priority).await?;
        output.parse().map_err(|_| UpdateError::Failed(format!("git rev-list {what} printed {output:?}")))
    }

    /// Returns whether a bundle has only the history of its references. One of an earlier release may also have purged commits.
    pub(super) async fn is_exact(&self, key: &Key, bundle: &Bundle, priority: Priority) -> Result<bool, UpdateError> {
        let all = revisions(&bundle.references().await?.ids(), &BTreeSet::new());
        Ok(self.measure(key, "--count", all, priority).await? == bundle.object_count().await?)
    }

    /// Returns whether the origin would still send all that is in `bundle`.
    pub(crate) async fn is_current(&self, key: &Key, bundle: &Bundle) -> Result<bool, UpdateError> {
        let folder = self.store.key_dir(key);
        let _reading = self.readers.enter(&folder);
        let (digest, ours) = self.current(key).await?;
        let is_reachable = async {
            let bundled = bundle.references().await?;
            // A pull request often keeps a commit that was purged from its branch.
            for kind in [is_cloned, |name: &[u8]| !name.starts_with(HIDDEN_REFS.as_bytes())] {
                if !self
                    .is_reachable(&folder, &bundled.filtered(kind).ids(), &ours.filtered(kind).ids(), Priority::Normal)
                    .await?
                {
                    return Ok(false);
                }
            }
            Ok(true)
        };
        let is_exact = self.is_exact(key, bundle, Priority::Normal);
        Ok(self.queries.verdict(Question::IsReachable(bundle.name.clone(), digest), is_reachable).await?
            && self.queries.verdict(Question::IsExact(bundle.name.clone()), is_exact).await?)
    }
}
