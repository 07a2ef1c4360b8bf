//! The identity of a request's client.

use http::HeaderName;

/// The request header that identifies a client, for providers that schedule their work fairly. Its opaque value is the
/// same at every node. Requests of the application itself and of copying peers have none.
pub const CLIENT: HeaderName = HeaderName::from_static("x-datad-client");
