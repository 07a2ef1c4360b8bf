//! Validation of only the part of a key that a request reads, such as one branch of a repository.

use std::{fmt::Debug, time::Duration};

use async_trait::async_trait;
use http::{Response, request::Parts};
use serde::{Deserialize, Serialize};

use super::{UpdateContext, UpdateError, Validation, body::Body, version::DataVersion};
use crate::key::Key;

/// A set of names within a key, given by their prefixes. These are sorted, and none starts with another.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Scope(Vec<String>);

impl Scope {
    pub(crate) fn all() -> Self {
        Self(vec![String::new()])
    }

    #[cfg(feature = "git")]
    pub(crate) fn none() -> Self {
        Self(Vec::new())
    }

    pub(crate) fn is_all(&self) -> bool {
        self.covers(b"")
    }

    pub(crate) fn covers(&self, name: &[u8]) -> bool {
        let before = &self.0[..self.0.partition_point(|prefix| prefix.as_bytes() <= name)];
        before.last().is_some_and(|prefix| name.starts_with(prefix.as_bytes()))
    }

    pub(crate) fn prefixes(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }
}

impl<P: Into<String>> FromIterator<P> for Scope {
    fn from_iter<I: IntoIterator<Item = P>>(prefixes: I) -> Self {
        let mut prefixes: Vec<String> = prefixes.into_iter().map(Into::into).collect();
        prefixes.sort();
        prefixes.dedup_by(|longer, shorter| longer.starts_with(&*shorter));
        Self(prefixes)
    }
}

/// A provider that can check and update a part of a key, also while other updates of that key run.
#[async_trait]
pub trait Scoped: Send + Sync {
    /// Returns what a request with a maximum age reads.
    fn scope_of(&self, request: &Parts, body: &[u8]) -> Scope;

    /// Compares `scope` with the origin.
    async fn validate_scope(&self, key: &Key, scope: &Scope) -> Result<Validation, UpdateError>;

    /// Fetches what the latest validation of `scope` has found, and returns the resulting version.
    async fn update_scope(&self, key: &Key, scope: &Scope, context: &UpdateContext)
    -> Result<DataVersion, UpdateError>;

    /// Returns whether [`Scoped::fetch_part`] may replace a full update.
    fn fetches_parts(&self, key: &Key) -> bool;

    /// Fetches one part by its name, if the origin serves it, and returns the resulting version.
    async fn fetch_part(&self, key: &Key, part: &str, context: &UpdateContext) -> Result<DataVersion, UpdateError>;

    /// Returns whether the copy still needs its first full update.
    async fn is_partial(&self, key: &Key) -> bool;

    /// Describes what updates had to leave out.
    fn skipped(&self, key: &Key) -> Option<String>;

    /// Tells the operator why the latest request to the origin failed, if its error hides that from clients.
    fn hidden_cause(&self, _key: &Key) -> Option<String> {
        None
    }

    /// Returns how long a copy is served as stale while the origin denies the credentials of all holders.
    fn denial_grace(&self) -> Duration {
        Duration::MAX
    }

    /// Tells the user that the last validation has failed for `reason`, if `response` has a way to do so.
    fn warn_stale(&self, response: Response<Body>, _reason: &str) -> Response<Body> {
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scope_covers_what_any_of_its_prefixes_does() {
        let scope = Scope::from_iter(["b/c", "d", "b/", "b/a"]);
        assert!(scope.prefixes().eq(["b/", "d"]) && !scope.is_all());
        assert_eq!(
            ["a", "b", "b/z", "c", "dd"].map(|name| scope.covers(name.as_bytes())),
            [false, false, true, false, true]
        );
    }
}
