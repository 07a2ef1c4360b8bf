//! The disk cache. A key with a single small object is one file, a *record*. Any other key is a directory.
//!
//! ```text
//! ROOT/held/3f/3fa4....rec    a record: version, manifest and content
//! ROOT/held/3f/3fa4.../       a directory: a manifest and its blobs
//! ROOT/journal/               recent records, until their own files are synced
//! ```
//!
//! If a key has both, the record counts. So a key changes its form atomically, when its record appears or disappears.
//!
//! | file | concern |
//! | --- | --- |
//! | `state` | opening the cache |
//! | `record`, `directory` | the two forms |
//! | `read`, `inventory` | lookups, which lock no key |
//! | `draft` | the blobs of a running update |
//! | `write`, `key_locks` | commits, removals, and the conversion of directories to records |
//! | `journal`, `segment` | group commit, checkpoints and recovery |
//!
//! **A small key is one file, behind a write-ahead log** (`providers/files/cache/`). Concurrent commits share one sync,
//! and the file system is the index, so eviction frees space at once and needs none. redb and fjall reclaim space by
//! compaction, which suits a cache that is always nearly full poorly, and fjall's background threads would escape the
//! simulator. The price is an inode per key, and two writes of each small file.

mod directory;
mod draft;
mod inventory;
mod journal;
mod key_locks;
mod read;
mod record;
mod segment;
mod state;
#[cfg(test)]
mod tests;
mod write;

#[cfg(test)]
pub(super) use self::{directory::MANIFEST, record::path_of as record_path};
pub(super) use self::{draft::Draft, state::Cache};
