//! The description of a mirror, which a gateway shows at `/-/mirrors`. `/-/openapi.json` has the other documents of the admin API.

mod actors;
mod app;
mod client_settings;
mod keys;
mod members;
mod mirrors;
mod plan;
mod recording;
#[cfg(feature = "gateway")]
mod schema;
mod space;
mod status;
#[cfg(test)]
mod tests;
pub(crate) mod types;
mod usage;

use std::borrow::Cow;

#[cfg(feature = "gateway")]
pub(crate) use self::actors::parse_cursor;
#[cfg(any(feature = "metrics", test))]
pub(crate) use self::members::state_name;
pub use self::mirrors::Mirror;
pub(crate) use self::types::*;

/// Text that is usually known at compile time.
pub type Text = Cow<'static, str>;

/// Converts each item to its API type.
pub(crate) fn documents<T, D: From<T>>(items: Vec<T>) -> Vec<D> {
    items.into_iter().map(D::from).collect()
}
