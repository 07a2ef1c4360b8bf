//! Maps keys to origin URLs, and sends HTTP requests to origins.

pub(super) mod client;
pub(super) mod discovery;
pub(super) mod lister;
mod operation;
mod splice;
pub(super) mod template;
pub(super) mod templates;
pub(super) mod tiers;
pub(super) mod upload_pack;
