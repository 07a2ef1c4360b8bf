//! Fetching from an origin: where it may be, its credentials, and redirects.
//!
//! ```text
//!   host from the key? --resolve--> public? --pin its addresses-->  git, which follows no redirect
//!                                                                    |  3xx
//!                                      our own request <-------------+
//!                                      same host? --> git again, at the new URL
//! ```
//!
//! git itself would follow a redirect to any host, and send it the credentials of the first.

use url::Position;

use super::{
    origin::{
        client::redact,
        template::{Remote, Scheme},
    },
    process::stderr::{is_redirect, may_say_when},
    setup::Git,
};
use crate::{
    key::Key,
    provider::{UpdateContext, UpdateError},
};

/// The purpose of a request to an origin.
#[derive(Clone, Copy)]
pub(super) enum OriginOperation<'c> {
    /// Make the mirror equal to the origin.
    Update(&'c UpdateContext),
    /// Find out whether the origin has the repository.
    Probe,
}

impl Git {
    /// Updates the mirror of `key` from its origin. Returns whether that changed it.
    pub(super) async fn fetch(&self, key: &Key, remote: Remote, context: &UpdateContext) -> Result<bool, UpdateError> {
        let host_from_key = remote.host_from_key;
        let brought = self.reach(key, remote, OriginOperation::Update(context)).await;
        brought.map_err(|error| if host_from_key { redact(key, error) } else { error })
    }

    /// Runs `operation` at the origin of `key`. Returns whether that changed the mirror, or whether
    /// the repository is there.
    pub(super) async fn reach(
        &self,
        key: &Key,
        mut remote: Remote,
        operation: OriginOperation<'_>,
    ) -> Result<bool, UpdateError> {
        if remote.scheme == Scheme::File {
            return self.run(key, &remote, operation).await;
        }
        let url = self.origin.prepare(&mut remote).await?;
        if remote.scheme == Scheme::Ssh {
            return self.run(key, &remote, operation).await;
        }
        match self.run(key, &remote, operation).await {
            Err(UpdateError::Unavailable(reason)) if is_redirect(&reason) => {}
            Err(UpdateError::Unavailable(reason)) if may_say_when(&reason).is_some() => {
                return Err(self.origin.refusal(&url, &remote, reason).await);
            }
            brought => return brought,
        }
        let moved = self.origin.moved(&url, &remote).await?;
        tracing::debug!(%key, to = %moved, "the origin has moved");
        remote.origin = format!("{}/", &moved[..Position::BeforePath]);
        remote.scheme = if moved.scheme() == "https" { Scheme::Https } else { Scheme::Http };
        remote.url = moved.into();
        self.run(key, &remote, operation).await
    }

    async fn run(&self, key: &Key, remote: &Remote, operation: OriginOperation<'_>) -> Result<bool, UpdateError> {
        match operation {
            OriginOperation::Update(context) => self.mirrors.update_from(key, remote, context).await,
            OriginOperation::Probe => self.mirrors.has_head(key, remote).await,
        }
    }
}
