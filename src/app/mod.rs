//! What applications build on: typed caches and actors.
//!
//! | folder | concern |
//! | --- | --- |
//! | `encoding` | the encodings of an application's values and messages |
//! | `services` | what caches and actors have in common |
//! | `key_actors` | actors with their state in memory |
//! | `durable_actors` | actors with their state in a database |
//! | `cache` | the typed cache |
//! | `inspect` | what operators see of all these |
//! | `methods` | actors of both kinds that are written as methods |
//!
//! Each imports only those above it. `encoding` imports nothing of the node, because providers use it for their messages.

// These are first, because rustdoc lists the methods of `Client` in the order of the modules.
pub(crate) mod cache;
pub mod durable_actors;
pub mod methods;

pub(crate) mod key_actors;

pub(crate) mod encoding;
pub(crate) mod inspect;
pub(crate) mod services;
