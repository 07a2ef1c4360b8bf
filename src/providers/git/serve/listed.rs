//! Serves clients while the mirror is behind the origin's last listing.

use bytes::Bytes;
use futures::stream;
use http::{HeaderValue, Method, Response, StatusCode, header, request::Parts};
use http_body::Frame;
use http_body_util::StreamBody;

use super::long_request::all_ids;
use crate::{
    key::Key,
    provider::{Body, BoxError, LISTED, SECOND_OPINION, Scope, ServeError, VALIDATION, body, full},
    providers::{
        git::{
            freshness::is_upload_pack,
            path::{self, GitRequest},
            protocol::{
                advertisement::MEDIA_TYPE,
                capabilities::{Protocol, advertisement},
                ls_refs,
                packets::{Command, packet, result},
                references::References,
            },
            setup::Git,
        },
        parts::plain,
    },
};

/// A request for references that the node can answer without git.
pub(crate) enum Listing {
    /// All references, in protocol version 0.
    Advertisement,
    LsRefs(Command),
}

impl Listing {
    pub(crate) fn read(request: &Parts, body: &[u8]) -> Option<Self> {
        match (path::classify(&request.method, request.uri.path(), request.uri.query()), Protocol::of(request)) {
            (GitRequest::Advertisement, Protocol::V0) if request.method == Method::GET => Some(Self::Advertisement),
            (GitRequest::UploadPack, Protocol::V2) => {
                Command::read(request, body).filter(|command| command.name == "ls-refs").map(Self::LsRefs)
            }
            _ => None,
        }
    }

    pub(super) fn scope(&self) -> Scope {
        match self {
            Self::Advertisement => Scope::all(),
            Self::LsRefs(command) => ls_refs::scope(command),
        }
    }

    /// `is_offered` selects the capabilities of an advertisement.
    pub(super) fn respond(&self, references: References, is_offered: &dyn Fn(&str) -> bool) -> Response<Body> {
        match self {
            Self::Advertisement => advertised(streamed(advertisement(references, is_offered))),
            Self::LsRefs(command) => result(streamed(ls_refs::response(references, command))),
        }
    }
}

impl Git {
    /// Returns the response to a listing, unless git is to list the mirror.
    pub(crate) async fn instead_of_listing(&self, key: &Key, head: &Parts, sent: &[u8]) -> Option<Response<Body>> {
        if head.headers.get(VALIDATION).is_none_or(|state| state != LISTED) {
            return self.refuse_uncovered(key, head, sent).await;
        }
        if let Some(listing) = Listing::read(head, sent)
            && let Some(references) = self.mirrors.listed(key, &listing.scope()).await
        {
            return Some(listing.respond(references, &|_| true));
        }
        let mut response = plain(StatusCode::SERVICE_UNAVAILABLE, "this node does not have the origin's listing\n");
        response.headers_mut().insert(SECOND_OPINION, HeaderValue::from_static("?1"));
        Some(response)
    }

    /// Refuses a fetch of a listed tip that is not committed yet, as git would, but without starting it.
    pub(crate) async fn refuse_awaited(
        &self,
        key: &Key,
        head: &Parts,
        sent: &[u8],
    ) -> Result<Option<Response<Body>>, ServeError> {
        if !is_upload_pack(head) || !self.mirrors.is_behind(key) {
            return Ok(None);
        }
        let wants = all_ids(head, sent, "want").await?;
        let Some(id) = self.mirrors.awaited(key, wants.value).await.pop_first() else { return Ok(None) };
        let mut response = result(full(packet(format!("ERR upload-pack: not our ref {id}").as_bytes())));
        let id = HeaderValue::try_from(id.to_string()).expect("an id has only hexadecimal digits");
        response.headers_mut().insert(SECOND_OPINION, id);
        Ok(Some(response))
    }
}

pub(super) fn advertised(content: Body) -> Response<Body> {
    let mut response = result(content);
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
    response
}

fn streamed(chunks: impl Iterator<Item = Bytes> + Send + 'static) -> Body {
    body(StreamBody::new(stream::iter(chunks.map(|chunk| Ok::<_, BoxError>(Frame::data(chunk))))))
}
