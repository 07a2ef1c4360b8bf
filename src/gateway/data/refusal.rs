//! Puts the reason for one of the cluster's own refusals where clients display it.
//!
//! npm, uv, cargo and container clients show the body. git does so only for plain text. pip and pnpm show only the status line.

use axum::{body::Body, response::IntoResponse};
use http::{HeaderValue, Response, StatusCode, header, response::Parts};
use hyper::ext::ReasonPhrase;

use crate::{
    gateway::problem::Problem,
    provider::{
        self, MountError,
        deny::{RefusalReason, encode_header},
        header_names::DENIED,
        tier::{FailureCause, mark},
    },
    route_error::RouteError,
};

/// Turns a refusal into a response, and passes on other errors.
pub(super) fn respond(error: MountError, is_git: bool) -> Result<Response<provider::Body>, MountError> {
    let error = error.with_tiers_denial();
    let MountError::Route(RouteError::Denied { .. } | RouteError::Offline { .. }) = &error else { return Err(error) };
    let reason = error.to_string();
    let mut response = Problem::from(error).into_response().map(provider::body);
    if is_git {
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
        *response.body_mut() = provider::full(format!("{reason}\n"));
    }
    response.extensions_mut().insert(RefusalReason(reason));
    Ok(response)
}

/// Copies the reason to the status line, and to the header that huggingface_hub reads after a HEAD.
pub(super) fn add_reason(head: &mut Parts) {
    let Some(RefusalReason(reason)) = head.extensions.get() else { return };
    let ascii = reason.replace(|letter: char| !matches!(letter, ' '..='~'), "?");
    head.headers.insert("x-error-message", ascii.parse().expect("it is printable ASCII"));
    if head.status == StatusCode::FORBIDDEN {
        head.headers.insert(DENIED, encode_header(reason).parse().expect("it is encoded"));
    }
    head.extensions.insert(ReasonPhrase::try_from(ascii).expect("it is printable ASCII"));
}

/// Marks the result of a lower tier's request, and tells it the cause of an error.
pub(super) fn for_tier(routed: Result<Response<Body>, Problem>) -> Result<Response<Body>, Problem> {
    let mut response = routed.map_err(Problem::for_tier)?;
    let mut cause = response.extensions_mut().remove::<FailureCause>();
    if let Some(RefusalReason(reason)) = response.extensions().get() {
        cause = Some(FailureCause { reason: reason.clone(), is_relayed: false });
        // The 404 of an offline node is no deletion.
        if response.status() == StatusCode::NOT_FOUND {
            *response.status_mut() = StatusCode::BAD_GATEWAY;
        }
    }
    mark(response.headers_mut(), cause.as_ref());
    Ok(response)
}
