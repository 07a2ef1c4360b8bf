//! Which of two responses to one request a client gets.

use http::{Response, header, request::Parts};

use crate::provider::{Body, version_in};

/// The mark of a response that lacks nothing that its client asked for, whatever its age.
#[derive(Clone)]
pub(super) struct Whole;

/// Whether both lack nothing, and `other` has newer data.
pub(super) fn is_surpassed(response: &Response<Body>, other: &Response<Body>) -> bool {
    let are_whole = [response, other].iter().all(|one| one.extensions().get::<Whole>().is_some());
    let versions = version_in(response.headers()).zip(version_in(other.headers()));
    are_whole && versions.is_some_and(|(here, there)| here.is_older_than(there))
}

/// Whether `response` is of the same bytes as the response whose rest `request` asks for.
pub(super) fn has_same_bytes(request: &Parts, response: &Response<Body>) -> bool {
    response.headers().get(header::ETAG) == request.headers.get(header::IF_RANGE)
}
