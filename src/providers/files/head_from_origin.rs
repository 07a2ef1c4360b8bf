//! Responds to HEAD for an uncached object from the source's metadata.
//!
//! The response must agree with a holder's, so it omits headers that depend on the content, such as a generated `ETag`.

use headers::{AcceptRanges, ContentLength, HeaderMapExt, LastModified};
use http::{HeaderName, Response, StatusCode, header, request::Parts};
use tokio::time::Instant;

use super::{
    content::{Metadata, Representation},
    manifest::Object,
    respond::object_name,
    setup::Files,
};
use crate::{
    key::Key,
    provider::{Body, UpdateError, empty, expiry::Lifetime, tier::OriginCall},
    providers::parts::{Outcome, decide},
    util::header::header_value,
};

/// Preconditions, which may need an `ETag`.
const CONDITIONS: [HeaderName; 4] =
    [header::IF_MATCH, header::IF_NONE_MATCH, header::IF_MODIFIED_SINCE, header::IF_UNMODIFIED_SINCE];

impl Files {
    /// Responds to HEAD, or returns `None` if the object must be fetched first.
    pub(super) async fn head_from_source(
        &self,
        key: &Key,
        request: &Parts,
    ) -> Result<Option<Response<Body>>, UpdateError> {
        self.check(key)?;
        if self.is_prefix(key)
            || !self.source.has_metadata()
            || object_name(key, request.uri.path()).as_ref() != Some(key)
        {
            return Ok(None);
        }
        let began = Instant::now();
        let mut described = self.source.describe(key).await;
        let upstream = OriginCall::upstream_age();
        // An upstream tier has described an older copy, but the ranges that follow may be checked with the real origin.
        if upstream.stale.is_none()
            && !upstream.is_current(began.elapsed())
            && matches!(request.extensions.get(), Some(Lifetime::Origin | Lifetime::AtMost(_)))
            && described.as_ref().is_ok_and(|(metadata, _)| metadata.size.is_some_and(|size| self.may_split(size)))
        {
            OriginCall::restart_as_refresh();
            described = self.source.describe(key).await;
        }
        let (metadata, representation) = described.map_err(|error| self.resolve(error, false))?;
        Ok(head_of(key, metadata, representation, request))
    }
}

fn head_of(key: &Key, metadata: Metadata, representation: Representation, request: &Parts) -> Option<Response<Body>> {
    let size = metadata.size;
    let is_tagged = metadata.validator.starts_with('"');
    let is_conditional = CONDITIONS.iter().any(|name| request.headers.contains_key(name));
    if is_conditional && (!is_tagged || size.is_none()) {
        return None;
    }
    let known = Object::announced(key, metadata, representation);
    let validators = known.validators();
    let status = match decide(&request.method, &request.headers, &validators) {
        Outcome::NotModified => StatusCode::NOT_MODIFIED,
        Outcome::PreconditionFailed => StatusCode::PRECONDITION_FAILED,
        Outcome::Whole | Outcome::Part(_) | Outcome::RangeNotSatisfiable => StatusCode::OK,
    };
    let mut response = Response::new(empty());
    *response.status_mut() = status;
    let headers = response.headers_mut();
    if is_tagged {
        headers.typed_insert(validators.etag);
    }
    if let Some(modified) = validators.modified {
        headers.typed_insert(LastModified::from(modified));
    }
    headers.typed_insert(AcceptRanges::bytes());
    for (name, value) in &known.headers {
        headers.insert(HeaderName::from_bytes(name.as_bytes()).ok()?, header_value(value).ok()?);
    }
    if status == StatusCode::OK {
        headers.insert(header::CONTENT_TYPE, header_value(&known.content_type).ok()?);
        if let Some(size) = size {
            headers.typed_insert(ContentLength(size));
        }
    }
    Some(response)
}
