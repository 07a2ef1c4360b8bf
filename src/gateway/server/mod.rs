//! The HTTP server: connections, TLS, and protection from slow clients.
//!
//! | file | job |
//! | --- | --- |
//! | `listen` | the accept loop, connection timeouts and graceful shutdown |
//! | `backlog` | closes a listening socket without resetting the connections that wait in it |
//! | `tls` | HTTPS, with certificates that reload |
//! | `embedded` | the gateway as a `tower` service in the program's own server |
//! | `turns` | keeps a crowd of clients from delaying gossip |
//! | `idle_connections` | evicts idle connections at the connection limit |
//! | `slow_readers`, `slow_senders` | idle timeouts for response and request bodies |
//!
//! **A sweep finds stalled clients**, because their responses are not polled. jemalloc returns their memory; glibc
//! keeps it, and mimalloc returns less.

mod backlog;
pub(super) mod embedded;
pub(super) mod idle_connections;
pub(super) mod listen;
pub(super) mod slow_readers;
pub(super) mod slow_senders;
pub(super) mod tls;
mod turns;
