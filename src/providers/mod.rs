//! The providers in this crate, each a [`Provider`](crate::provider::Provider):
//!
//! | provider | a key is | held as |
//! | --- | --- | --- |
//! | [`Git`] | a repository | a bare mirror, served by git's own `http-backend` |
//! | | or an object of Git LFS | a checksummed copy |
//! | [`Files`] | an object, or all objects below a prefix | checksummed copies and a manifest |
//! | [`Exec`] | whatever a program makes of it | in the program's own form |
//! | [`Memory`] | some bytes | in RAM; for tests, examples and simulation |
//! | [`ByPrefix`] | what one of several providers makes of it | as that one holds it |
//!
//! The operator chooses which keys may be fetched at all, with an [`AllowList`], and what is sent
//! to origins, with [`OriginCredentials`].
//!
//! `key_store` defines the layout on disk: a key is named by its hash, so it never becomes a path,
//! and `a` and `a/b` can both be held. `versions` keeps the version of its data beside it.

#[cfg(any(feature = "exec", feature = "files", feature = "git"))]
mod allow;
#[cfg(any(feature = "files", feature = "git"))]
mod app_key;
mod by_prefix;
#[cfg(any(feature = "files", feature = "git"))]
mod client;
#[cfg(any(feature = "files", feature = "git"))]
mod credentials;
#[cfg(any(feature = "files", feature = "git"))]
mod egress_policy;
#[cfg(feature = "exec")]
pub mod exec;
#[cfg(feature = "files")]
pub mod files;
#[cfg(feature = "git")]
pub mod git;
#[cfg(any(feature = "exec", feature = "files", feature = "git"))]
mod key_store;
#[cfg(any(feature = "files", feature = "git"))]
mod later;
mod memory;
#[cfg(any(feature = "files", feature = "git"))]
mod origin_ca;
#[cfg(any(feature = "files", feature = "git"))]
mod origin_error;
#[cfg(any(feature = "files", feature = "git"))]
mod parts;
#[cfg(any(feature = "exec", feature = "git"))]
mod programs;
#[cfg(test)]
mod testing;
#[cfg(any(feature = "exec", feature = "files", feature = "git"))]
mod versions;

#[cfg(any(feature = "files", feature = "git"))]
use self::{egress_policy as reach, exists_at_origin as there_is};
use sha2::{Digest, Sha256};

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

/// Whether the origin has the key, according to its answer.
///
/// # Errors
/// The answer does not tell.
fn exists_at_origin<T>(answer: Result<T, UpdateError>) -> Result<Option<bool>, UpdateError> {
    match answer {
        Ok(_) => Ok(Some(true)),
        Err(UpdateError::NotFound) => Ok(Some(false)),
        Err(UpdateError::Forbidden(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

/// A short name of `data` for [`Description::version`](crate::provider::Description): 48 bits of
/// its SHA-256, enough to tell the few versions apart that replicas of one key may have.
fn version_of(data: &[u8]) -> String {
    hex::encode(&Sha256::digest(data)[..6])
}
