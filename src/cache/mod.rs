//! A typed, read-through cache in the memory of all nodes.
//!
//! ```text
//!   get  ->  this node's memory  ->  the key's leader  ->  its neighbours on the ring  ->  the loader
//! ```
//!
//! Every node keeps what it reads, and a key's owners keep it so that it survives a death. Values are not in the
//! registry, where each would cost memory on all nodes.
//!
//! | file | concern |
//! | --- | --- |
//! | `handle`, `builder`, `settings`, `error` | the public API |
//! | `messages` | the calls between nodes |
//! | `store` | one node's values, and who may add to them |
//! | `local` | a cache on a running node |
//! | `read` | a miss, from the caller to the loader |
//! | `replicate` | copies to a key's owners |
//! | `invalidate` | the two rounds of an invalidation |
//! | `lease` | whether this node may have missed one |
//! | `service` | registers a cache with a node |

mod builder;
mod error;
mod handle;
mod invalidate;
mod lease;
mod local;
mod messages;
mod read;
mod replicate;
mod service;
mod settings;
mod store;

pub use self::{
    builder::CacheBuilder,
    error::CacheError,
    handle::{Cache, CacheUsage},
    settings::{Cacheable, LoadContext},
};
