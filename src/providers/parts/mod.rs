//! Downloading, storing and serving blobs in pieces, for files and Git LFS.
//!
//! | file | concern |
//! | --- | --- |
//! | `conditional` | conditional and range requests (pure) |
//! | `head` | response headers (pure) |
//! | `checksums` | per-piece checksums (pure) |
//! | `resume` | resuming an interrupted download |
//! | `written` | writing a download to disk |
//! | `incoming` | reading a download in progress |
//! | `spool` | keeping a large body in a temporary file |
//! | `stored` | reading and verifying a stored blob |
//! | `multi_source` | downloading from several holders in parallel |

mod checksums;
mod conditional;
mod head;
mod incoming;
pub(super) mod multi_source;
mod passed;
mod resume;
mod spool;
mod stored;
mod written;

pub(crate) use self::{
    checksums::are_valid,
    conditional::Validators,
    head::{head_of, plain},
    incoming::{Incoming, STREAM_AFTER},
    passed::passed_through,
    resume::{ByteStream, resumable},
    spool::{Spool, SpoolWriter},
    stored::{checked, sums_of},
    written::{Expected, Written, write},
};
#[cfg(feature = "files")]
pub(crate) use self::{
    checksums::is_intact,
    conditional::{Outcome, decide},
    head::CONDITIONS,
    incoming::{Entry, Head},
};
