//! The HTTP client for the origins of files, mirrors, git and Git LFS. Only S3 has its own, because it signs each request.
//!
//! ```text
//!   tokens --> client: redirects, credentials, tiers --> transport --> pool: retries --> connections: HTTP/1.1, HTTP/2
//!              (egress, hedge, hosts, progress,          (replaceable)                   (proxy, tls)
//!               upstreams, wrong_content)
//! ```
//!
//! - **One client talks to HTTP origins** (`providers/origin/client.rs`), over a transport that the simulator replaces.
//!   `object_store` serves only S3 and parses WebDAV listings, because it requires a length, invents dates and hides
//!   error responses. The client installs ring as the process's rustls provider if there is none, and reads the
//!   system's CAs once.
//! - **HTTP/2 is for small responses.** Its streams share one TCP window, so bulk requests use HTTP/1.1, and a shared
//!   connection that carries a large response takes no new requests.
//! - **Only a host that has responded as a tier is asked for its deny rules** (`tier_rules`).
//! - **Hosts from keys and redirects are untrusted:** their addresses are checked and pinned. The node follows
//!   redirects in git's place, because git would forward credentials.

pub(super) mod client;
pub(super) mod connections;
pub(super) mod egress;
pub(super) mod error;
pub(super) mod hedge;
pub(super) mod hosts;
pub(crate) mod identity;
pub(super) mod pool;
mod progress;
pub(super) mod proxy;
mod shared_connection;
pub(super) mod tier_rules;
pub(super) mod tls;
pub(super) mod tokens;
pub(super) mod transport;
pub(super) mod upstreams;
mod verifier;
pub(super) mod wrong_content;
