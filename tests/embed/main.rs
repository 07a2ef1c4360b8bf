//! What programs that embed nodes use, as such a program uses it.

#![allow(clippy::disallowed_methods, reason = "tests run on the real machine")]

#[allow(dead_code, reason = "its own main is not called")]
#[path = "../../examples/allowance.rs"]
mod allowance;
#[cfg(all(feature = "postgres", feature = "sqlite"))]
#[path = "../../examples/tickets/audit.rs"]
mod audit;
#[allow(dead_code, reason = "its own main is not called")]
#[path = "../../examples/build_cache.rs"]
mod build_cache_example;
#[allow(dead_code, reason = "its own main is not called")]
#[path = "../../examples/cache.rs"]
mod cache_example;
#[path = "../common/mod.rs"]
mod common;
#[allow(dead_code, reason = "its own main is not called")]
#[path = "../../examples/durable_actor.rs"]
mod durable_actor;
#[allow(dead_code, reason = "its own main is not called")]
#[path = "../../examples/grep.rs"]
mod grep;
#[allow(dead_code, reason = "its own main is not called")]
#[path = "../../examples/keep.rs"]
mod keep_example;
#[allow(dead_code, reason = "its own main is not called")]
#[path = "../../examples/service.rs"]
mod service_example;
#[cfg(all(feature = "postgres", feature = "sqlite"))]
#[path = "../../examples/tickets/shop.rs"]
mod shop;
#[allow(dead_code, reason = "its own main is not called")]
#[path = "../../examples/sqlite.rs"]
mod sqlite_example;
#[allow(dead_code, reason = "only its tests run here")]
#[path = "../../examples/billing/subscription.rs"]
mod subscription;

mod alone;
mod build_cache;
mod cache;
mod cache_capacity;
mod cache_keys;
mod cache_limits;
mod cache_outages;
mod client;
mod counter;
mod durable;
mod durable_backlog;
mod durable_clusters;
mod durable_hosts;
mod durable_ids;
mod durable_inner_calls;
mod durable_messages;
mod durable_time;
mod durable_watch;
mod handoff;
mod hosts;
mod kept;
mod key_actors;
mod loaders;
mod logs;
mod messages;
mod methods;
mod missed_updates;
mod observing;
mod overload;
#[cfg(feature = "postgres")]
mod postgres;
mod processes;
mod provider_suite;
mod service;
mod sqlite;
#[cfg(all(feature = "postgres", feature = "sqlite"))]
mod stores;
mod warm_hits;
mod watching;
mod wrappers;
