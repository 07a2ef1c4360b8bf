//! Sends commands to `git-upload-pack` of an HTTP origin, without a git process.

use std::{sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use futures::{
    FutureExt, StreamExt, TryStreamExt,
    future::{BoxFuture, ready},
    stream::{self, BoxStream},
};
use http::{HeaderMap, HeaderValue, Method, Request, Response, header};
use http_body::Frame;
use http_body_util::StreamBody;
use tokio::time::timeout;
use url::Url;

use super::{
    client::OriginClient,
    discovery::VERSION_2,
    splice::{self, Position},
    template::Remote,
};
use crate::{
    provider::{Body, SECOND_OPINION, UpdateError, body, tier::OriginCall},
    providers::{
        git::protocol::{
            capabilities::Protocol,
            fetch::FetchRequest,
            packets::{self, FLUSH, result},
        },
        origin::{
            client::{OriginHttp, Target, chunks, request},
            error::{parse_url, successful},
            hedge,
            transport::Bulk,
        },
    },
};

pub(crate) const REQUEST_TYPE: HeaderValue = HeaderValue::from_static("application/x-git-upload-pack-request");
const RESULT_TYPE: HeaderValue = HeaderValue::from_static("application/x-git-upload-pack-result");
/// How long a pack may pause. A server that is still computing sends keep-alive packets.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// Enough of a response to recognize an error packet.
const START_BYTES: usize = 8;

type Chunks = BoxStream<'static, Result<Bytes, UpdateError>>;
/// Returns the body of a request. It is called for each attempt, so that a long one is not in memory during the response.
pub(crate) type EncodeCommand = Arc<dyn Fn() -> BoxFuture<'static, Result<Bytes, UpdateError>> + Send + Sync>;

impl OriginClient {
    /// Returns the final URL and its response, whatever the status.
    pub(crate) async fn post(
        &self,
        remote: &Remote,
        repository: &str,
        protocol: Protocol,
        command: Bytes,
    ) -> Result<(Url, Response<Body>), UpdateError> {
        let (url, request) = command_request(repository, protocol, command)?;
        self.http(url.clone(), remote, Target::Repository).send(&url, request).await
    }

    /// Sends a client's fetch with the node's credentials. No header passes in either direction. A refusal by git is marked with
    /// [`SECOND_OPINION`], and the body of an incomplete response fails, so that neither is cached.
    pub(crate) async fn relay(&self, remote: &Remote, fetch: FetchRequest) -> Result<Response<Body>, UpdateError> {
        let command = fetch.encode();
        self.relay_encoded(remote, Arc::new(move || ready(Ok(command.clone())).boxed()), fetch).await
    }

    /// Like [`Self::relay`], but `encode` supplies the body. `fetch` may be only the
    /// [outline](crate::providers::git::protocol::outline) of a long request.
    pub(crate) async fn relay_encoded(
        &self,
        remote: &Remote,
        encode: EncodeCommand,
        fetch: FetchRequest,
    ) -> Result<Response<Body>, UpdateError> {
        let (url, request) = command_request(&remote.url, fetch.protocol, ())?;
        let http = self.http(url.clone(), remote, Target::Repository);
        let command = encode().await?;
        let response = successful(http.send(&url, request.clone().map(|()| command)).await?)?;
        let mut rest = chunks(hedged(response.into_body(), http, url, request, encode)).fuse().boxed();
        let mut start = BytesMut::new();
        while start.len() < START_BYTES
            && let Some(chunk) = next(&mut rest).await?
        {
            start.extend_from_slice(&chunk);
        }
        if !start.get(..packets::LENGTH_BYTES).is_some_and(|length| length.iter().all(u8::is_ascii_hexdigit)) {
            return Err(UpdateError::Unavailable(format!("{} did not respond to a fetch as git does", remote.origin)));
        }
        let is_refusal = start[packets::LENGTH_BYTES..].starts_with(b"ERR ");
        let all = stream::iter([Ok(start.freeze())]).chain(rest).boxed();
        let all = if is_refusal { all } else { until_complete(all, fetch) };
        let mut response = result(body(StreamBody::new(all.map_ok(Frame::data))));
        if is_refusal {
            response.headers_mut().insert(SECOND_OPINION, HeaderValue::from_static("?1"));
        }
        Ok(response)
    }
}

fn command_request<B>(repository: &str, protocol: Protocol, command: B) -> Result<(Url, Request<B>), UpdateError> {
    let url = parse_url(&format!("{}/git-upload-pack", repository.trim_end_matches('/')))?;
    let mut headers = HeaderMap::from_iter([(header::CONTENT_TYPE, REQUEST_TYPE), (header::ACCEPT, RESULT_TYPE)]);
    headers.extend((protocol == Protocol::V2).then_some(VERSION_2));
    Ok((url, request(Method::POST, headers).map(|_| command)))
}

/// Gives the response to `request` a second attempt if it falls silent. The pack cache reads it in a task of its own.
fn hedged(response: Body, http: OriginHttp, url: Url, request: Request<()>, encode: EncodeCommand) -> Body {
    let all = hedge::stream(chunks(response), move |sent: &Position| {
        let sent = sent.clone();
        let http = http.clone();
        let url = url.clone();
        let mut request = request.clone();
        request.extensions_mut().insert(Bulk);
        let command = encode();
        let rest = async move {
            let command = command.await.ok()?;
            let second = successful(http.send(&url, request.map(|()| command)).await.ok()?).ok()?;
            splice::rest_after(sent, chunks(second.into_body())).await.map(hedge::Rest::Bytes)
        };
        rest.boxed()
    });
    OriginCall::for_part().scope_body(body(StreamBody::new(all.map_ok(Frame::data))))
}

/// Fails at the end of a response that git has aborted. A web server in front of it ends that like any other.
fn until_complete(all: Chunks, fetch: FetchRequest) -> Chunks {
    let checked = stream::try_unfold((all, fetch, Vec::new()), |(mut all, fetch, mut end)| async move {
        let Some(chunk) = next(&mut all).await? else {
            let aborted = || UpdateError::Unavailable("the origin has aborted its pack".to_owned());
            return if fetch.may_end_with(&end) { Ok(None) } else { Err(aborted()) };
        };
        end.extend_from_slice(&chunk[chunk.len().saturating_sub(FLUSH.len())..]);
        end.drain(..end.len().saturating_sub(FLUSH.len()));
        Ok(Some((chunk, (all, fetch, end))))
    });
    checked.boxed()
}

async fn next(all: &mut Chunks) -> Result<Option<Bytes>, UpdateError> {
    timeout(IDLE_TIMEOUT, all.try_next())
        .await
        .map_err(|_| UpdateError::Unavailable("the origin's pack has stalled".to_owned()))?
}
