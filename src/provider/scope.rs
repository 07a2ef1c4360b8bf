//! Validation of only the part of a key that a request reads, such as one branch of a repository.

use std::{
    fmt::{self, Debug},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use http::{Request, Response, request::Parts};
use serde::{Deserialize, Serialize};

use super::{
    ServeError, UpdateContext, UpdateError, Validation,
    body::{Body, full},
    version::DataVersion,
};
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

/// What a response shows of the origin, and no copy may have yet. It is an extension of that response.
#[derive(Debug, Clone, Default)]
pub(crate) struct Unstored {
    /// The names that it lists.
    pub(crate) scope: Option<Scope>,
    /// The names that it implies a change of, without listing them.
    pub(crate) unlisted: Option<Scope>,
    /// The parts that it sends.
    pub(crate) parts: Vec<String>,
    /// The names that the origin has for what it sends, each with its part.
    pub(crate) tips: Vec<(String, String)>,
}

impl Unstored {
    pub(crate) fn listing(scope: Scope) -> Self {
        Self { scope: Some(scope), ..Self::default() }
    }
}

/// Whether a listing that differs from the copy may be served before the copy is updated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EarlyListing {
    /// Once the copy has these small parts, of which there are usually none.
    After(Vec<String>),
    /// Only after the update.
    Wait,
}

/// What a request wants, and the copy lacks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Miss {
    pub(crate) parts: Vec<String>,
    /// What the response also covers if the origin has it.
    pub(crate) optional: Vec<String>,
    /// Whether the origin has recently listed all of `parts`.
    pub(crate) is_listed: bool,
    /// How long the request waits for their download before it is relayed.
    pub(crate) relay_delay: Duration,
}

/// A request body that is too long for memory, and is kept elsewhere. It is an extension of its request.
#[derive(Clone)]
pub struct Spooled {
    /// A shortened form of the body, which providers get wherever they take the body as bytes.
    pub(crate) outline: Bytes,
    pub(crate) whole: Arc<dyn Fn() -> Body + Send + Sync>,
}

impl Debug for Spooled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Spooled").field("outline", &self.outline).finish_non_exhaustive()
    }
}

impl Spooled {
    /// Returns a kept request with its whole body.
    pub(crate) fn restore(request: Request<Bytes>) -> Request<Body> {
        let whole = request.extensions().get::<Self>().map(|spooled| (spooled.whole)());
        request.map(|kept| whole.unwrap_or_else(|| full(kept)))
    }
}

/// A provider that can check and update a part of a key, also while other updates of that key run.
#[async_trait]
pub trait Scoped: Send + Sync {
    /// Returns what a request with a maximum age reads.
    fn scope_of(&self, request: &Parts, body: &[u8]) -> Scope;

    /// Returns whether [`Scoped::spool`] takes the body of `request` if that is long.
    fn spools(&self, _request: &Parts) -> bool {
        false
    }

    /// Reads a long body, so that its request can be inspected and repeated as a short one is. It has its own limits in size and time.
    ///
    /// # Errors
    /// [`ServeError::Overloaded`] if there is no space, and [`ServeError::Failed`] if the request is at fault.
    async fn spool(&self, _request: &mut Parts, _body: Body) -> Result<Spooled, ServeError> {
        Err(ServeError::Failed("its body is too long".into()))
    }

    /// Compares `scope` with the origin.
    async fn validate_scope(&self, key: &Key, scope: &Scope) -> Result<Validation, UpdateError>;

    /// Fetches what the latest validation of `scope` has found, and returns the resulting version.
    async fn update_scope(&self, key: &Key, scope: &Scope, context: &UpdateContext)
    -> Result<DataVersion, UpdateError>;

    /// Returns whether [`Scoped::fetch_part`] may replace a full update.
    fn fetches_parts(&self, key: &Key) -> bool;

    /// Fetches one part by its name, if the origin serves it, and returns the resulting version.
    async fn fetch_part(&self, key: &Key, part: &str, context: &UpdateContext) -> Result<DataVersion, UpdateError>;

    /// Returns whether a request only lists names, so that a check alone can answer it.
    fn is_listing(&self, _request: &Parts, _body: &[u8]) -> bool {
        false
    }

    /// Returns whether a request extends a shallow history. A copy that doubts its answer asks for a check. If the doubt
    /// remains, [`Scoped::miss`] names the parts that may be missing.
    fn deepens(&self, _request: &Parts, _body: &[u8]) -> bool {
        false
    }

    /// Returns the names that have probably moved if the origin has a part that no listing has shown.
    fn main_names(&self) -> Option<Scope> {
        None
    }

    /// Returns whether a request for what the origin recently lacked has the origin asked again.
    fn rechecks_absence(&self, _key: &Key) -> bool {
        false
    }

    /// Asks the origin about a key that no node holds, as cheaply as possible.
    ///
    /// # Errors
    /// [`UpdateError::NotFound`] if it lacks the key.
    async fn probe_absent(&self, _key: &Key) -> Result<(), UpdateError> {
        Err(UpdateError::NotFound)
    }

    /// Returns whether the origin can probably answer a request, so that it need not wait for disk space.
    fn can_relay(&self, _key: &Key, _request: &Parts) -> bool {
        false
    }

    /// Decides about the listing that the latest validation of `scope` has found.
    async fn early_listing(&self, _key: &Key, _scope: &Scope) -> EarlyListing {
        EarlyListing::Wait
    }

    /// Returns whether a request for a key without a copy should be relayed before the key's fetch starts.
    fn relays_first(&self, _key: &Key, _request: &Parts, _body: &[u8]) -> bool {
        false
    }

    /// Returns `None` if there is no copy, or the request wants no parts.
    async fn miss(&self, _key: &Key, _request: &Parts, _body: &[u8]) -> Option<Miss> {
        None
    }

    /// Fetches only `wants`, unless the origin refuses one of them, and returns the resulting version.
    async fn fetch_wants(
        &self,
        key: &Key,
        wants: &[String],
        context: &UpdateContext,
    ) -> Result<DataVersion, UpdateError> {
        let mut version = DataVersion::UNKNOWN;
        for part in wants {
            version = self.fetch_part(key, part, context).await?;
        }
        Ok(version)
    }

    /// Returns those of `parts` that the copy is known to lack.
    async fn lacking(&self, _key: &Key, _parts: &[String]) -> Vec<String> {
        Vec::new()
    }

    /// Returns whether the copy still needs its first full update.
    async fn is_partial(&self, key: &Key) -> bool;

    /// Describes what updates had to leave out.
    fn skipped(&self, key: &Key) -> Option<String>;

    /// Tells the operator why the latest request to the origin failed, if its error hides that from clients.
    fn hidden_cause(&self, _key: &Key) -> Option<String> {
        None
    }

    /// Tells the user why `request` gets no stale copy, and how to get one. The check has failed for `reason`, and the last
    /// successful one was `age` ago.
    fn explain_refusal(&self, request: &Parts, reason: &str, age: Option<Duration>) -> String;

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
