//! Large files and their ranges.
//!
//! The store knows nothing about blocks. To it, a block is an ordinary object, and so is the *stub* of a split file: an
//! object with the file's headers, whose content is its [`BlockMap`](crate::provider::BlockMap).
//!
//! | file | concern |
//! | --- | --- |
//! | `download` | what an update stores: a whole file, a stub or a block |
//! | `stub` | writing stubs, and responding from them |
//! | `first_range` | a range of a file whose headers have not arrived |
//! | `late_range` | ranges that a running download has not reached |

mod download;
mod first_range;
mod late_range;
mod stub;

pub(super) use self::stub::{map_of, resolve_stub};
