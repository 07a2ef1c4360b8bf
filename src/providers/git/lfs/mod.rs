//! Git LFS. Each object is a key of its own, placed independently of its repository.
//!
//! ```text
//!   git-lfs   POST org/repo.git/info/lfs/objects/batch    -->  holder of org/repo  -- batch -->  origin
//!             links to the entry node                     <--
//!             GET org/repo.git/info/lfs/objects/OID/SIZE  -->  holder of the object, or the node that fetches it
//! ```
//!
//! An object is named by its hash, so it is fetched once and never revalidated. Uploads and locks go to the origin; see `push`.
//!
//! | file | concern |
//! | --- | --- |
//! | `pointer` | the name and key of an object (pure) |
//! | `messages` | the batch API, as a server and as a client (pure) |
//! | `origin` | requests to an origin's LFS server |
//! | `batch_cache` | recent batches and their results (pure) |
//! | `batch` | responding to batch requests, and requesting links in batches |
//! | `object` | fetching, serving and verifying one object |

mod batch;
mod batch_cache;
mod messages;
mod object;
mod origin;
pub(super) mod pointer;

pub(super) use self::{
    messages::{is_upload, refusal},
    object::LfsObjects,
    pointer::Pointer,
};
