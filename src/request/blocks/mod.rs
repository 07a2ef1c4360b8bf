//! Assembles the response for a file that is kept in [blocks](crate::provider::BlockMap).
//!
//! ```text
//!   entry node                 holder of the file      leaders and holders of its blocks     origin
//!    |-- GET file -------------------->|                             |                          |
//!    |<-- headers and block map -------|                             |                          |
//!    |-- Ensure the next few blocks -------------------------------->|-- Range, If-Match ------>|
//!    |-- GET one block after the other ----------------------------->|                          |
//! ```
//!
//! Each block request is routed like any other, so it has single flight, failover and resumption. Prefetched blocks go
//! to their owners' disks, so a download buffers no more than two ordinary responses.
//!
//! | file | concern |
//! | --- | --- |
//! | `assemble` | the response, and starting over if the origin has a new version |
//! | `reader` | its body: order, read-ahead and retries |
//! | `segment` | one part of the body, from the cluster or the origin |
//! | `verify`, `checksums` | checking a file against its digest once, and each of its blocks from then on |
//! | `admission` | whether a file is cached at all |
//! | `completeness` | whether a file is only partly held, and so has no lifetime |
//!
//! **A block's key contains its file's ETag**, so blocks are immutable, any node can fetch one by name, and versions
//! cannot mix. The entry node assembles the file, so each byte crosses the cluster once. A holder does it for observers
//! and older members.

mod admission;
mod assemble;
mod checksums;
pub(crate) mod completeness;
mod reader;
mod segment;
mod verify;

pub(crate) use self::{
    admission::fits_in_cache,
    assemble::{Confirmed, assemble, needs_assembly},
    checksums::report_corrupt,
    completeness::is_cold,
    verify::verify,
};
