//! The built-in implementations of [`Provider`](crate::provider::Provider):
//!
//! | provider | a key is | held as |
//! | --- | --- | --- |
//! | `Git` | a repository | a bare mirror, served by git's own `http-backend` |
//! | | or an LFS object | a checksummed copy |
//! | `Files` | an object, or all objects below a prefix | checksummed copies and a manifest |
//! | `mirror::Mirror` | a URL, a package index or an artifact | files |
//! | `Exec` | defined by an external program | in the program's own form |
//! | [`Memory`] | some bytes | in RAM; for tests, examples and simulation |
//! | [`ByPrefix`] | defined by the provider of its prefix | as that one holds it |
//!
//! An `AllowList` restricts which keys may be fetched, and `OriginCredentials` authenticate the node to origins.
//!
//! Internally, `key_store` and `versions` define the layout on disk, and `origin` is the HTTP client.

#[cfg(any(feature = "exec", feature = "files", feature = "git"))]
mod allow;
#[cfg(any(feature = "files", feature = "git"))]
mod app_key;
mod by_prefix;
#[cfg(any(feature = "files", feature = "git"))]
mod credentials;
#[cfg(feature = "files")]
mod escape;
#[cfg(feature = "exec")]
pub mod exec;
#[cfg(feature = "files")]
pub mod files;
#[cfg(feature = "git")]
pub mod git;
#[cfg(any(feature = "exec", feature = "files", feature = "git"))]
mod key_store;
mod memory;
#[cfg(feature = "files")]
pub mod mirror;
#[cfg(any(feature = "files", feature = "git"))]
mod origin;
#[cfg(any(feature = "files", feature = "git"))]
mod parts;
#[cfg(any(feature = "exec", feature = "git"))]
pub(crate) mod programs;
#[cfg(any(feature = "exec", feature = "files", feature = "git"))]
mod removal_policies;
#[cfg(test)]
mod testing;
#[cfg(any(feature = "exec", feature = "files", feature = "git"))]
mod versions;

use ring::digest::{SHA256, digest};

use crate::provider::UpdateError;

#[cfg(any(feature = "exec", feature = "files", feature = "git"))]
pub use allow::AllowList;
pub use by_prefix::ByPrefix;
#[cfg(any(feature = "files", feature = "git"))]
pub use credentials::{CredentialsError, OriginCredentials};
#[cfg(feature = "exec")]
pub use exec::{Exec, ExecConfig, ExecError};
#[cfg(feature = "files")]
pub use files::{Files, FilesConfig, FilesError};
#[cfg(feature = "git")]
pub use git::{Git, GitConfig, GitError};
pub use memory::{Memory, Origin};
#[cfg(any(feature = "files", feature = "git"))]
pub use origin::{
    transport::Transport,
    upstreams::{UpstreamUrls, UpstreamUrlsError},
};

/// Converts the result of a probe into that of `Provider::is_at_origin`.
///
/// # Errors
/// The probe was inconclusive.
fn exists_at_origin<T>(result: Result<T, UpdateError>) -> Result<Option<bool>, UpdateError> {
    match result {
        Ok(_) => Ok(Some(true)),
        Err(UpdateError::NotFound) => Ok(Some(false)),
        Err(UpdateError::Forbidden(_) | UpdateError::NoStore) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns a short digest for [`Description::version`](crate::provider::Description). 48 bits of SHA-256 are enough to
/// distinguish the versions of one key.
fn version_of(data: &[u8]) -> String {
    hex::encode(&digest(&SHA256, data).as_ref()[..6])
}
