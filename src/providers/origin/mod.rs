//! The HTTP client for the origins of files, mirrors, git and Git LFS. Only S3 has its own, because it signs each request.
//!
//! ```text
//!   tokens --> client: redirects, credentials, tiers --> transport --> pool: retries --> connections: HTTP/1.1, HTTP/2
//!              (egress, upstreams, wrong_content)        (replaceable)                   (tls)
//! ```

pub(super) mod client;
pub(super) mod connections;
pub(super) mod egress;
pub(super) mod error;
pub(crate) mod identity;
pub(super) mod pool;
pub(super) mod tls;
pub(super) mod tokens;
pub(super) mod transport;
pub(super) mod upstreams;
pub(super) mod wrong_content;
