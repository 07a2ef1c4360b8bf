//! The head of an object that no node holds yet: what the source reports about it, without its
//! content.
//!
//! It has to match the head that a holder of the object sends. Fields that follow only from the
//! content, such as a tag where the source has no strong one, are left out.

use headers::{AcceptRanges, ContentLength, HeaderMapExt, LastModified};
use http::{HeaderName, HeaderValue, Response, StatusCode, header, request::Parts};

use super::{
    content::{Metadata, Representation},
    fetch::content_type,
    manifest::Object,
    setup::Files,
};
use crate::{
    key::Key,
    provider::{Body, UpdateError, empty},
    providers::parts::{Answer, decide},
};

/// Preconditions, which may need a tag.
const CONDITIONS: [HeaderName; 4] =
    [header::IF_MATCH, header::IF_NONE_MATCH, header::IF_MODIFIED_SINCE, header::IF_UNMODIFIED_SINCE];

impl Files {
    /// Answers a HEAD from what the source reports. `None`: only a holder of the object can answer.
    pub(super) async fn preview_object(
        &self,
        key: &Key,
        request: &Parts,
    ) -> Result<Option<Response<Body>>, UpdateError> {
        self.check(key)?;
        if self.is_prefix(key) || !self.source.has_metadata() || Key::from_path(request.uri.path()).as_ref() != Ok(key)
        {
            return Ok(None);
        }
        let (metadata, representation) = self.source.describe(key).await.map_err(|error| self.resolve(error, false))?;
        Ok(head_of(key, metadata, representation, request))
    }
}

fn head_of(key: &Key, metadata: Metadata, representation: Representation, request: &Parts) -> Option<Response<Body>> {
    let Metadata { size, modified, validator } = metadata;
    let (is_tagged, content_type) = (validator.starts_with('"'), content_type(key, &representation));
    let is_conditional = CONDITIONS.iter().any(|name| request.headers.contains_key(name));
    if is_conditional && (!is_tagged || size.is_none()) {
        return None;
    }
    // The hash matters only where the source has no tag.
    let sha256 = "0".repeat(64);
    let known = Object {
        size: size.unwrap_or(0),
        sha256,
        modified,
        content_type,
        validator,
        sums: String::new(),
        headers: representation.headers,
    };
    let validators = known.validators();
    let status = match decide(&request.method, &request.headers, &validators) {
        Answer::NotModified => StatusCode::NOT_MODIFIED,
        Answer::PreconditionFailed => StatusCode::PRECONDITION_FAILED,
        Answer::Whole | Answer::Part(_) | Answer::RangeNotSatisfiable => StatusCode::OK,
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
        headers.insert(HeaderName::from_bytes(name.as_bytes()).ok()?, HeaderValue::from_str(value).ok()?);
    }
    if status == StatusCode::OK {
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_str(&known.content_type).ok()?);
        size.into_iter().for_each(|size| headers.typed_insert(ContentLength(size)));
    }
    Some(response)
}
