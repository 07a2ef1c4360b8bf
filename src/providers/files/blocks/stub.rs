//! The stub of a split file: its headers, and its block map in place of the content.

use bytes::Bytes;
use futures::{StreamExt, stream};
use headers::{HeaderMapExt, LastModified};
use http::{HeaderMap, Method, Response, StatusCode, header, request::Parts};

use crate::{
    key::Key,
    provider::{
        BLOCK_MAP, BlockMap, Body, ServeError, VERSION,
        header_names::{DIGEST, SHA256, SPLIT},
    },
    providers::{
        files::{content::Content, manifest::Object},
        parts::{Validators, head_of},
    },
};

/// Turns a download into its stub, which cancels it. The map is also the content, so the key's version changes with it.
pub(super) fn replace_content(mut content: Content, map: &BlockMap) -> Content {
    let text = map.to_string();
    content.metadata.size = Some(text.len() as u64);
    content.representation.headers.insert(BLOCK_MAP.to_string(), text.clone());
    content
        .representation
        .headers
        .extend(content.representation.digest.take().map(|digest| (DIGEST.to_string(), digest.to_string())));
    Content { bytes: stream::iter([Ok(Bytes::from(text))]).boxed(), ..content }
}

/// Returns the map in `object`, if it is a stub.
pub(in crate::providers::files) fn map_of(file: &Key, object: &Object) -> Option<BlockMap> {
    BlockMap::parse(file, object.headers.get(BLOCK_MAP.as_str())?)
}

/// Corrects the store's `response` if it describes a stub instead of the file. `ask_store` sends it another request.
pub(in crate::providers::files) async fn resolve_stub<F>(
    file: &Key,
    request: &Parts,
    response: Response<Body>,
    ask_store: impl FnOnce(Parts) -> F,
) -> Result<Response<Body>, ServeError>
where
    F: Future<Output = Result<Response<Body>, ServeError>>,
{
    if response.status() != StatusCode::RANGE_NOT_SATISFIABLE {
        return Ok(respond(file, request, response.headers()).unwrap_or(response));
    }
    // The range may only exceed the stub, and this response lacks the headers that would show it.
    let mut head = request.clone();
    head.method = Method::HEAD;
    head.headers = HeaderMap::new();
    let stored = Box::pin(ask_store(head)).await?;
    Ok(respond(file, request, stored.headers()).unwrap_or(response))
}

/// Evaluates `request` against the file that a stub with these headers stands for. If the response needs a body, it has
/// the map and no length.
fn respond(file: &Key, request: &Parts, stored: &HeaderMap) -> Option<Response<Body>> {
    let size = BlockMap::from_headers(file, stored)?.version().size;
    let modified = stored.typed_get::<LastModified>().map(Into::into);
    let (mut response, range) = head_of(request, Validators { size, etag: stored.typed_get()?, modified });
    let is_error = response.status().is_client_error();
    for (name, value) in stored {
        if name == VERSION || !(is_error || name == header::CONTENT_LENGTH || name == header::CONTENT_RANGE) {
            response.headers_mut().insert(name, value.clone());
        }
    }
    let headers = response.headers_mut();
    // That is the hash of the stub.
    headers.remove(SHA256);
    if range.is_some() {
        headers.remove(header::CONTENT_LENGTH);
    } else {
        headers.remove(BLOCK_MAP);
        headers.insert(SPLIT, stored.get(BLOCK_MAP)?.clone());
    }
    Some(response)
}
