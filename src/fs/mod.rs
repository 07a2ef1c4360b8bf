//! Durable files. Everything that must survive a crash is written through this module.
//!
//! Operations are blocking code on a [`FileSystem`], which reports every short write and failed sync. tokio's files do
//! not: `write_all` only schedules the write, and `sync_all` drops its error. Async callers run each whole operation
//! with [`Durable::run`].
//!
//! Invariants:
//! - When an operation returns `Ok`, the data and its directory entry are on disk.
//! - Replacement is atomic. The new file is read back first, so a truncated file never replaces a good one.
//! - A failed append is truncated away if possible. After a failed sync, the state on disk is unknown: the kernel may
//!   drop the pages and report the error only once (Rebello et al., "Can Applications Recover from fsync Failures?",
//!   2020). The caller must then rewrite the whole file from memory.
//!
//! | file | concern |
//! | --- | --- |
//! | `system` | the file system interface |
//! | `os`, `windows` | the real file system |
//! | `files` | whole files: read, replace, append, rename, sync |
//! | `stream` | streaming writes |
//! | `reader` | chunked reads |
//! | `lookup` | reads that skip the blocking pool |

mod files;
mod lookup;
mod os;
mod reader;
mod stream;
mod system;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(any(windows, test))]
mod windows;

pub use self::system::{About, FileSystem, Listed, OpenAs, OpenFile, Space, Work};
#[cfg(any(feature = "files", feature = "git"))]
pub(crate) use self::{files::ignore_missing, lookup::Reads};
pub(crate) use self::{
    files::{Durable, blocking},
    os::Os,
    reader::{FileReader, PIECE_BYTES},
    stream::FileStream,
};
