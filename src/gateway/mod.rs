//! A node's HTTP interface. It serves data at the root of the URL space, and the admin API under `/-/`.
//!
//! The two cannot collide, because no component of a key starts with `-`. Start with [`Gateway::builder`].
//!
//! | module | job |
//! | --- | --- |
//! | `builder`, `state` | settings, and the state that all requests share |
//! | `server/` | connections, TLS and slow clients |
//! | `dispatch` | the entry point of a request: authenticates it and dispatches it to `data` or `admin` |
//! | `auth/` | authentication and authorization |
//! | `data`, `headers`, `client_limits` | the data path, its header rules and its per-client limits |
//! | `admin/` | the admin API, webhooks and the status page |
//! | `problem`, `git_errors` | error responses (RFC 9457), and their form for git |
//! | `metrics/`, `access_log`, `request_feed` | observability |
//! | `reloadable` | values that are reloaded when their files change |

mod access_log;
mod admin;
pub(crate) mod auth;
mod builder;
mod client_limits;
mod data;
mod dispatch;
mod git_errors;
mod headers;
mod internal_redirect;
#[cfg(feature = "metrics")]
mod metrics;
mod problem;
mod reloadable;
mod request_feed;
mod server;
mod stale_prefix;
mod state;
#[cfg(test)]
mod tests;

pub use self::{
    access_log::file::AccessLog,
    admin::control::Control,
    auth::{
        jwks::JwksSource,
        origin::OriginRights,
        rights::{JwtConfig, Rights, RightsFiles},
        rules::{Right, Rules, Subject},
        tokens::token_line,
    },
    builder::{Gateway, GatewayBuilder},
    server::{
        embedded::GatewayService,
        tls::{Certificate, ClientCertificate},
    },
};
pub use crate::syntax::lines::ParseError;
