//! A body that releases what it holds when it ends, however it ends.

use bytes::Bytes;
use http_body_util::BodyExt;

use crate::provider::{self, Body, BoxError};

/// Keeps `guard` until the body is dropped.
pub(crate) fn guarded<B>(body: B, guard: impl Send + 'static) -> Body
where
    B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    provider::body(body.inspect_frame(move |_| {
        let _captured = &guard;
    }))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn what_a_body_holds_is_released_with_it() {
        let held = Arc::new(());
        let body = guarded(http_body_util::Full::new(Bytes::from_static(b"abc")), held.clone());
        assert_eq!(http_body::Body::size_hint(&body).exact(), Some(3));
        assert_eq!(Arc::strong_count(&held), 2);
        drop(body);
        assert_eq!(Arc::strong_count(&held), 1);
    }
}
