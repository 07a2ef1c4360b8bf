//! What applications build on: typed caches and actors.
//!
//! | folder | concern |
//! | --- | --- |
//! | `common` | what caches and actors have in common |
//! | `cache` | the typed cache |
//! | `key_actors` | actors with their state in memory |
//! | `durable_actors` | actors with their state in a database |
//! | `inspect` | what operators see of all these |
//! | `methods` | actors of both kinds that are written as methods |
//!
//! Each imports only those above it.

// These are first, because rustdoc lists the methods of `Client` in the order of the modules.
pub(crate) mod cache;
pub mod durable_actors;
pub mod methods;

pub(crate) mod key_actors;

pub(crate) mod common;
pub(crate) mod inspect;
