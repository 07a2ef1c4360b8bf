//! Maps keys to origin URLs, and sends HTTP requests to origins.

pub(super) mod client;
mod discovery;
mod operation;
pub(super) mod template;
pub(super) mod templates;
pub(super) mod tiers;
