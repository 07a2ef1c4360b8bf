//! The result of parsing a request, which authorization, the memory cache and routing share.

use std::fmt;

use super::{expiry::Lifetime, mount::Mount};
use crate::key::Key;

/// All that follows from the URL of a request. `P` is `dyn Provider`.
pub struct RequestPlan<'p, P: ?Sized> {
    pub(crate) key: Key,
    /// The key that the client needs the right to read.
    pub(crate) acl_key: Key,
    pub(crate) mount: Option<&'p Mount>,
    /// The lifetime of a mirror's key, if a hit can be served without the frontend.
    pub(crate) verbatim: Option<Lifetime>,
    /// The part of a combined provider that has the key. It is never a wrapped provider, so no wrapper is bypassed.
    pub(crate) provider: Option<&'p P>,
}

impl<'p, P: ?Sized> RequestPlan<'p, P> {
    pub(crate) fn new(acl_key: Key, mount: Option<&'p Mount>, key: Key) -> Self {
        let verbatim = mount.and_then(|mount| mount.0.verbatim_lifetime(&key));
        Self { key, acl_key, mount, verbatim, provider: None }
    }

    /// Sets the provider, unless a part of it has been chosen.
    pub(crate) fn within(self, provider: &'p P) -> Self {
        Self { provider: self.provider.or(Some(provider)), ..self }
    }
}

impl<P: ?Sized> fmt::Debug for RequestPlan<'_, P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RequestPlan")
            .field(&self.key)
            .field(&self.acl_key)
            .field(&self.mount)
            .field(&self.verbatim)
            .finish()
    }
}
