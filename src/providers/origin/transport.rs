//! The interface between the origin client and the network.

use std::{fmt, net::SocketAddr};

use bytes::Bytes;
use http::{Request, Response};

use crate::provider::{Body, UpdateError, async_trait};

/// Carries requests to origins. The simulator replaces it.
#[async_trait]
pub trait Transport: fmt::Debug + Send + Sync + 'static {
    /// Sends a request that is safe to repeat, and does not follow redirects. The addresses of host names are not checked before.
    ///
    /// # Errors
    /// There is no response. Clients see this message and those of the body, so they may name the host, but not the URL.
    async fn send(&self, request: Request<Bytes>) -> Result<Response<Body>, UpdateError>;
}

/// A request extension: the addresses that its host may have.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reach {
    #[default]
    Any,
    Public,
    Only(Vec<SocketAddr>),
}

impl Reach {
    /// Allows only `addresses`, if there are some.
    pub(crate) fn pinned(addresses: &[SocketAddr]) -> Self {
        if addresses.is_empty() { Self::Any } else { Self::Only(addresses.to_vec()) }
    }
}

/// A request extension: the response is probably large, so it gets a connection to itself.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Bulk;
