//! Mirrors git repositories with the system's git, and serves them to any git client over smart HTTP.
//!
//! A key is the path of a repository without `.git`. A template such as `https://{key}.git` maps a key to its origin.
//! If `{key}` directly follows the scheme, the key includes the host.
//!
//! | module | responsibility |
//! | --- | --- |
//! | `config`, `setup` | settings and construction |
//! | `provider`, `scoped` | the `Provider` implementation, and its part for single references |
//! | `path` | maps a request to its key and its kind (pure) |
//! | `freshness` | the maximum age of a request (pure) |
//! | `protocol` | git's wire formats (pure) |
//! | `origin`, `app` | origin URLs, credentials and HTTP requests |
//! | `process` | git as a child process |
//! | `mirror` | cloning, refreshing and maintaining mirrors |
//! | `serve` | `git http-backend`, the pack cache, bundles, relays and early responses |
//! | `browse` | files, archives, history and search without a clone |
//! | `lfs` | Git LFS objects, each under its own key |
//!
//! Clones and fetches are supported, including shallow and partial ones. Mirrors are read-only, and the dumb HTTP
//! protocol is not served.

mod app;
mod browse;
mod config;
mod freshness;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz_targets;
mod lfs;
mod mirror;
mod origin;
mod path;
pub(crate) mod process;
mod protocol;
mod provider;
mod push;
mod repository;
mod resource;
mod scoped;
mod serve;
mod setup;
#[cfg(test)]
mod tests;

pub use self::{
    config::{GitConfig, GitError, PushPolicy},
    process::version::GitVersion,
    setup::Git,
};
