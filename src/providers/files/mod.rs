//! Files: objects of a directory or an object store, copied to local disk and served from there.
//!
//! Without a key depth each object is a key of its own. With a depth of N, the first N components
//! of a path are the key, which holds all objects below it; a path with fewer components is a key
//! of its own. Concerns and where they live:
//!
//! | file | concern |
//! | --- | --- |
//! | `config`, `setup` | settings, and the provider's parts |
//! | `provider` | the `Provider` interface |
//! | `content`, `source` | what a source reports about an object; directories, HTTP servers, S3 and others |
//! | `web`, `connector` | HTTP servers: their answers and redirects |
//! | `manifest` | the objects of a key (pure) |
//! | `cache` | keeping them on disk, changed in one step |
//! | `memory` | manifests and small objects in memory |
//! | `verify` | finding damage to them |
//! | `fetch` | bringing them up to date, from the source or from peers |
//! | `head`, `respond` | serving |
//! | `preview` | HEAD for objects that no node holds yet |
//!
//! `providers/parts` has what it shares with other contents: checksums, writing, parts of what is being fetched.

mod cache;
mod config;
mod content;
mod fetch;
mod head;
#[cfg(any(test, fuzzing))]
pub(crate) mod malformed;
mod manifest;
mod memory;
mod preview;
mod provider;
mod respond;
mod setup;
mod source;
#[cfg(test)]
mod tests;
mod verify;
#[cfg(test)]
mod web_tests;

pub use self::{
    config::{FilesConfig, FilesError},
    setup::Files,
    source::Symlinks,
};
