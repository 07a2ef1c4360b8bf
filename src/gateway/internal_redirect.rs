//! Follows a provider's redirect on behalf of the client, as nginx does for `X-Accel-Redirect`.
//!
//! The content of a file may be another key, such as an LFS object, which other nodes hold. The second request is
//! authorized and limited like the first, and is never redirected again.

use axum::{body::Body, response::Response};
use http::{HeaderMap, HeaderName, Method, Request, StatusCode, Uri, header};

use super::problem::Problem;
use crate::provider::{
    VALIDATION, VERSION,
    header_names::{COMMIT, INTERNAL_REDIRECT},
};

/// The request headers that also apply to the target.
static REPEATED: [HeaderName; 5] =
    [header::AUTHORIZATION, header::RANGE, header::IF_RANGE, header::IF_MATCH, header::IF_NONE_MATCH];
/// The response headers that describe the requested URL, and so replace those of the target.
static INHERITED: [HeaderName; 4] = [header::CACHE_CONTROL, COMMIT, VALIDATION, VERSION];

/// Sends `request`, and a second one if the response is an internal redirect.
pub(super) async fn follow<F>(request: Request<Body>, send: impl Fn(Request<Body>) -> F) -> Result<Response, Problem>
where
    F: Future<Output = Result<Response, Problem>>,
{
    let method = request.method().clone();
    let headers = select(request.headers(), &REPEATED);
    let first = send(request).await?;
    let Some(uri) = target(&first).filter(|_| matches!(method, Method::GET | Method::HEAD)) else { return Ok(first) };
    let inherited = select(&first.into_parts().0.headers, &INHERITED);
    let mut request = Request::new(Body::empty());
    *request.method_mut() = method;
    *request.uri_mut() = uri;
    *request.headers_mut() = headers;
    let mut response = Box::pin(send(request)).await?;
    if response.status().is_success() || response.status() == StatusCode::NOT_MODIFIED {
        response.headers_mut().extend(inherited);
    }
    Ok(response)
}

fn target(response: &Response) -> Option<Uri> {
    if response.status() != StatusCode::TEMPORARY_REDIRECT || !response.headers().contains_key(INTERNAL_REDIRECT) {
        return None;
    }
    Uri::try_from(response.headers().get(header::LOCATION)?.as_bytes()).ok().filter(|uri| uri.authority().is_none())
}

fn select(headers: &HeaderMap, names: &[HeaderName]) -> HeaderMap {
    headers.iter().filter(|(name, _)| names.contains(name)).map(|(name, value)| (name.clone(), value.clone())).collect()
}
