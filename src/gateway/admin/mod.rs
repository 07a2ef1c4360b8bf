//! The admin API: everything under `/-/`.
//!
//! | file | job |
//! | --- | --- |
//! | `routes`, `openapi` | the routing table, and its OpenAPI description |
//! | `extract` | extractors that authorize a request and parse its key and parameters |
//! | `redaction` | hides the queries and forwarded headers of keys |
//! | `limits` | size and concurrency limits |
//! | `queries`, `events`, `plan`, `ready`, `page` | read-only endpoints |
//! | `actors` | the application's caches and actors |
//! | `changes`, `webhook` | endpoints that change state |
//! | `background` | updates that continue after a 202 response |
//! | `audit` | the audit log |
//! | `control` | the program's hooks for reloading settings and changing the log filter |

mod actors;
pub(super) mod audit;
pub(super) mod background;
mod bulk_update;
mod changes;
pub(super) mod control;
mod coverage;
mod deny;
mod events;
mod extract;
pub(super) mod limits;
mod openapi;
pub(super) mod page;
mod plan;
mod queries;
mod ready;
mod redaction;
pub(super) mod routes;
mod space;
pub(super) mod webhook;
