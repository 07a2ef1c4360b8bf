//! Streams of an actor's saved states.
//!
//! ```text
//!   Watch, Watch, ...  ->  one subscription for each node and actor  -- long poll -->  the host's table  <-  its rounds and reads
//! ```
//!
//! | file | concern |
//! | --- | --- |
//! | `stream`, `error` | the public API |
//! | `subscription` | what a node's streams share, and when they get an item or an error |
//! | `ask`, `messages` | one poll: parked at the host, or answered at once |
//! | `serve`, `table` | the host's side, around [`Watches`](crate::core::app::watches::Watches) |

mod ask;
mod error;
mod messages;
mod serve;
mod stream;
mod subscription;
pub(super) mod table;

pub use self::{error::WatchError, stream::Watch};
