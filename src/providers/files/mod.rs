//! Caches files from a directory, a web server or an object store on local disk.
//!
//! By default each object is a key. With a key depth of N, the first N components of a path are the key, which holds
//! all objects below it. A shorter path is a key of its own.
//!
//! | file | concern |
//! | --- | --- |
//! | `config`, `setup` | settings and construction |
//! | `provider` | the `Provider` implementation |
//! | `source`, `content` | directories, web servers and S3, and what they return |
//! | `manifest` | the objects of a key (pure) |
//! | `cache`, `memory` | the disk cache and the memory cache |
//! | `upstream` | the hook for mirrors |
//! | `validate` | checks against the source |
//! | `verify` | scrubbing |
//! | `fetch` | updates from the source or from peers |
//! | `head`, `respond` | serving |
//! | `blocks`, `downloads` | large files and their ranges |
//! | `head_from_origin` | HEAD for uncached objects |
//!
//! `providers/parts` has the code that is shared with Git LFS.

mod blocks;
mod cache;
mod config;
mod content;
mod downloads;
mod fetch;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz_targets;
mod head;
mod head_from_origin;
mod manifest;
mod memory;
mod pass_through;
mod provider;
mod respond;
mod setup;
mod source;
#[cfg(test)]
mod tests;
mod upstream;
mod validate;
mod verify;
#[cfg(test)]
mod web_tests;

pub(crate) use self::upstream::{Filter, KeptHeaders, Upstream};
pub use self::{
    config::{BlockConfig, FilesConfig, FilesError, Symlinks},
    setup::Files,
};
