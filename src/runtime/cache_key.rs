//! The identity under which requests are coalesced and responses are cached.

use http::{HeaderName, request::Parts};

use crate::{key::Key, provider::CLIENT, util::trace};

/// Everything that the response to a request without a body depends on.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct CacheKey {
    /// A caller may choose the key independently of the path.
    key: Key,
    /// The method, the URI and the headers, separated by newlines, which none of them can contain.
    head: Vec<u8>,
}

impl CacheKey {
    /// Builds the cache key of a request for `key`. The trace context and the client's identity do not affect a response.
    pub(crate) fn new(key: &Key, request: &Parts) -> Self {
        let mut head = format!("{}\n{}", request.method, request.uri).into_bytes();
        let is_relevant = |name: &HeaderName| *name != CLIENT && !trace::FIELDS.contains(name);
        for (name, value) in request.headers.iter().filter(|(name, _)| is_relevant(name)) {
            for part in [b"\n", name.as_str().as_bytes(), b":", value.as_bytes()] {
                head.extend_from_slice(part);
            }
        }
        Self { key: key.clone(), head }
    }

    /// Returns the size in memory, approximately.
    pub(crate) fn bytes(&self) -> usize {
        self.key.as_str().len() + self.head.len()
    }

    #[cfg(test)]
    pub(crate) fn of(key: &str) -> Self {
        Self::new(&Key::new(key).unwrap(), &http::Request::new(()).into_parts().0)
    }
}

#[cfg(test)]
mod tests {
    use http::{Request, request::Builder};

    use super::*;

    #[test]
    fn key_method_uri_and_headers_distinguish_requests_but_traces_do_not() {
        let of =
            |key, request: Builder| CacheKey::new(&Key::new(key).unwrap(), &request.body(()).unwrap().into_parts().0);
        let plain = of("a", Request::get("/"));
        assert_ne!(plain, of("b", Request::get("/")));
        assert_ne!(plain, of("a", Request::head("/")));
        assert_ne!(plain, of("a", Request::get("/?x")));
        assert_ne!(plain, of("a", Request::get("/").header("range", "bytes=1-")));
        assert_eq!(plain, of("a", Request::get("/").header("traceparent", "00-1")));
    }
}
