//! Why a request fails, and its problem document (RFC 9457). Pure.

use std::{io, process::ExitStatus, time::Duration};

use http::{HeaderValue, Response, StatusCode, header};

use crate::{
    provider::{AtLeast, Body, SECOND_OPINION, ServeError, full, problem::Problem},
    providers::git::{protocol::object::ObjectId, serve::pack_cache::clone_error},
};

pub(super) type Result<T, E = BrowseError> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum BrowseError {
    #[error("{0}")]
    Invalid(String),
    #[error("only GET and HEAD are allowed")]
    Method,
    #[error(
        "the routes of a repository are raw, archive, tree, refs, commit, commits, diff, merge-base, blame and grep"
    )]
    NoRoute,
    #[error("{0}")]
    NoRevision(String),
    /// Another holder or the origin may have it.
    #[error("the repository has no commit {0}")]
    MissingCommit(ObjectId),
    #[error("{0}")]
    NoPath(String),
    /// The request needs too much memory or output. A retry does not help.
    #[error("{0}")]
    Limit(String),
    #[error("git exceeded the time limit of {0:?}; request fewer paths, lines or commits, or clone the repository")]
    TimedOut(Duration),
    /// git ended without a message, as it does when a signal kills it.
    #[error("git crashed with {0}")]
    Crashed(ExitStatus),
    /// This node cannot respond, but another holder may.
    #[error(transparent)]
    Serve(#[from] ServeError),
}

impl BrowseError {
    /// Reports data or output that git should not have produced, so that the node verifies the mirror.
    pub(super) fn suspect(reason: impl Into<String>) -> Self {
        ServeError::Suspect(reason.into()).into()
    }

    pub(super) fn unknown(revision: &[u8]) -> Self {
        Self::NoRevision(format!("no branch, tag or unique commit id matches `{}`", String::from_utf8_lossy(revision)))
    }

    /// Builds the response for the client, unless the request should fail over.
    pub(crate) fn into_response(self) -> Result<Response<Body>, ServeError> {
        let (status, name, title) = match self {
            Self::Serve(error) => return Err(error),
            Self::Crashed(_) => return Err(ServeError::Suspect(self.to_string())),
            Self::Invalid(_) => (StatusCode::BAD_REQUEST, "bad-request", "Bad request"),
            Self::Method => (StatusCode::METHOD_NOT_ALLOWED, "method", "Method not allowed"),
            Self::NoRoute => (StatusCode::NOT_FOUND, "unknown-operation", "No such endpoint"),
            Self::NoRevision(_) | Self::MissingCommit(_) => (StatusCode::NOT_FOUND, "no-revision", "No such revision"),
            Self::NoPath(_) => (StatusCode::NOT_FOUND, "no-path", "No such file or directory"),
            Self::Limit(_) | Self::TimedOut(_) => {
                (StatusCode::UNPROCESSABLE_ENTITY, "limit-exceeded", "The request exceeds a limit")
            }
        };
        let problem = Problem {
            kind: format!("urn:datad-gossip:problem:{name}"),
            title: title.into(),
            status: status.as_u16(),
            detail: self.to_string(),
            key: None,
            attempts: None,
        };
        let mut response = Response::new(full(serde_json::to_vec(&problem).expect("a problem is valid JSON")));
        *response.status_mut() = status;
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        headers.extend(match self {
            Self::Method => Some((header::ALLOW, HeaderValue::from_static("GET, HEAD"))),
            Self::MissingCommit(id) => Some((SECOND_OPINION, AtLeast::Part(id.to_string()).to_value())),
            _ => None,
        });
        Ok(response)
    }
}

impl Clone for BrowseError {
    fn clone(&self) -> Self {
        match self {
            Self::Invalid(reason) => Self::Invalid(reason.clone()),
            Self::Method => Self::Method,
            Self::NoRoute => Self::NoRoute,
            Self::NoRevision(reason) => Self::NoRevision(reason.clone()),
            Self::MissingCommit(id) => Self::MissingCommit(*id),
            Self::NoPath(reason) => Self::NoPath(reason.clone()),
            Self::Limit(reason) => Self::Limit(reason.clone()),
            Self::TimedOut(limit) => Self::TimedOut(*limit),
            Self::Crashed(status) => Self::Crashed(*status),
            Self::Serve(error) => Self::Serve(clone_error(error)),
        }
    }
}

impl From<io::Error> for BrowseError {
    /// A failed pipe or spawn says nothing about the mirror.
    fn from(error: io::Error) -> Self {
        ServeError::shortage(error).into()
    }
}
