//! Maps keys to origin URLs, and sends HTTP requests to origins.

pub(super) mod client;
pub(super) mod template;
pub(super) mod templates;
