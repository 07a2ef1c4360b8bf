//! Maps keys to origin URLs, and sends HTTP requests to origins.

pub(super) mod client;
mod discovery;
pub(super) mod lister;
mod operation;
pub(super) mod template;
pub(super) mod templates;
mod upload_pack;
