//! The hook through which a mirror decides how the objects of a web source are requested.

use std::{collections::BTreeMap, fmt, sync::Arc};

use async_trait::async_trait;
use http::{HeaderMap, Method, Response};
use url::Url;

use crate::{
    key::Key,
    provider::{Body, UpdateError},
    providers::parts::ByteStream,
};

/// Sends the requests of a web source.
#[async_trait]
pub(crate) trait Upstream: Send + Sync {
    /// Returns the final URL and its response, which may have the extensions [`KeptHeaders`] and [`Filter`]. `headers` are
    /// conditions and ranges.
    async fn send(&self, method: Method, key: &Key, headers: HeaderMap) -> Result<(Url, Response<Body>), UpdateError>;

    /// Returns whether it has plain files, which are neither rewritten nor verified.
    fn has_plain_files(&self) -> bool;
}

/// Additional headers to store with an object, by lowercase name.
#[derive(Debug, Clone, Default)]
pub(crate) struct KeptHeaders(pub(crate) BTreeMap<String, String>);

/// Wraps a whole download, across resumptions, to verify or rewrite it.
#[derive(Clone)]
pub(crate) struct Filter(pub(crate) Arc<dyn Fn(ByteStream<'static>) -> ByteStream<'static> + Send + Sync>);

impl fmt::Debug for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Filter")
    }
}
