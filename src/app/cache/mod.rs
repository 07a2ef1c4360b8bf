//! A typed, read-through cache in the memory of all nodes.
//!
//! ```text
//!   get  ->  this node's memory  ->  the key's leader  ->  its neighbours, if they may know more  ->  the loader
//! ```
//!
//! Every node keeps what it reads, and a key's owners keep it so that it survives a death, while there is room. Values are not in the
//! registry, where each would cost memory on all nodes.
//!
//! | file | concern |
//! | --- | --- |
//! | `handle`, `builder`, `bounds`, `settings`, `error` | the public API |
//! | `untyped`, `codec` | hide the types of keys and values from all that follows |
//! | `messages` | the calls between nodes |
//! | `store`, `entries`, `shard`, `expiry` | one node's values, and who may add to them |
//! | `local` | a cache on a running node |
//! | `key`, `entry` | how keys and values are held |
//! | `read` | what a reader gets, and how long it waits |
//! | `find` | a miss, from the caller to the leader |
//! | `neighbours` | the leader's search at other nodes |
//! | `batch` | combines the calls and loads of many misses |
//! | `load`, `slots`, `demand` | runs the loaders, within their limit, and only for those who wait |
//! | `failover` | repeats a failed load at other nodes |
//! | `transfer` | values between nodes whose types may differ |
//! | `replicate`, `repair` | copies to a key's owners: after a load, and when the owners change |
//! | `invalidate` | the two rounds of an invalidation |
//! | `write` | an invalidation that follows the application's write |
//! | `lease` | whether this node may have missed one, and the replay of those that it has |
//! | `report` | what operators see |
//! | `registration` | registers a cache with a node |

mod batch;
mod bounds;
mod builder;
mod codec;
mod demand;
mod entries;
mod entry;
mod error;
mod expiry;
mod failover;
mod find;
mod handle;
mod invalidate;
mod key;
mod lease;
mod load;
mod local;
mod messages;
mod neighbours;
mod read;
mod registration;
mod repair;
mod replicate;
mod report;
mod settings;
mod shard;
mod slots;
mod store;
mod transfer;
mod untyped;
mod write;

pub use self::{
    bounds::{CacheKey, Cacheable},
    builder::CacheBuilder,
    error::CacheError,
    handle::Cache,
    settings::LoadContext,
    write::Written,
};
pub use crate::core::app::CacheUsage;
