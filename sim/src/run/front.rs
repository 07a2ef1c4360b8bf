//! Clients of the HTTP interface of a node: its real bytes, over streams in memory.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use bytes::Bytes;
use datad_gossip::key::Key;
use futures::StreamExt;
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::{
    body::{Body, Frame, Incoming},
    client::conn::{http1, http2},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream},
    time::Instant,
};

use super::received::{Received, STEADY, note, retry_after};
use crate::{
    cluster::{ADMIN_TOKEN, Front},
    model::Answer,
};

/// Bytes that a stream has room for while its reader does not read.
const STREAM_BYTES: usize = 64 << 10;
/// Where nearly all clients seem to come from.
const CLIENT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 40_000);
/// The pause of a slow but steady client after each piece of 8 KiB.
const STEADY_PAUSE: Duration = Duration::from_secs(2);
const PIECE_BYTES: usize = 8 << 10;
/// How long a client that stands still reads nothing.
const STALL: Duration = Duration::from_secs(25);
/// How long a client waits at most that goes away.
const GIVEN_UP_MS: u64 = 2_000;
/// New keys that a client wants at most before it is refused, and how often it asks again without waiting.
const WANTED_MAX: u64 = 20;
const IMPATIENT: usize = 5;

/// Sends a request over HTTP/2, or over HTTP/1.1 if not `two`, and reads the answer.
pub(super) async fn get(front: &Front, request: Request<Bytes>, two: bool, received: &Received) -> Answer {
    let response = match ask(front, request, two).await {
        Ok(response) => response,
        Err(error) => return Answer::BrokenOff(error),
    };
    note(received, response.headers());
    read(response).await
}

/// The same over HTTP/1.1, but reads slowly at first.
pub(super) async fn get_steadily(front: &Front, request: Request<Bytes>, received: &Received) -> Answer {
    let response = match ask(front, request, false).await {
        Ok(response) => response,
        Err(error) => return Answer::BrokenOff(error),
    };
    note(received, response.headers());
    let end = Instant::now() + STEADY;
    let (head, body) = response.into_parts();
    let pieces = body.into_data_stream().then(|piece| async move {
        if Instant::now() < end && piece.as_ref().is_ok_and(|piece| piece.len() >= PIECE_BYTES / 2) {
            tokio::time::sleep(STEADY_PAUSE).await;
        }
        piece.map(Frame::data)
    });
    read(Response::from_parts(head, StreamBody::new(pieces))).await
}

/// Sends a request over HTTP/1.1, and then the same with the tag of its response in `If-None-Match`.
pub(super) async fn get_if_changed(front: &Front, mut request: Request<Bytes>) -> Answer {
    let get = async |request| match ask(front, request, false).await {
        Ok(response) => (response.headers().get(header::ETAG).cloned(), read(response).await),
        Err(error) => (None, Answer::BrokenOff(error)),
    };
    let tag = match get(request.clone()).await {
        (Some(tag), Answer::Body(StatusCode::OK, _)) => tag,
        (_, answer) => return answer,
    };
    request.headers_mut().insert(header::IF_NONE_MATCH, tag.clone());
    match get(request).await {
        (_, Answer::Body(StatusCode::NOT_MODIFIED, bytes)) if bytes.is_empty() => Answer::Ended("not modified".into()),
        (Some(same), Answer::Body(status, _)) if same == tag => {
            Answer::Problem(status, "expected 304, because the ETag matches If-None-Match".into())
        }
        (_, answer) => answer,
    }
}

/// Reads nothing for longer than a node puts up with.
pub(super) async fn stall(front: &Front, request: Request<Bytes>, received: &Received) -> Answer {
    let response = match ask(front, request, false).await {
        Ok(response) => response,
        Err(error) => return Answer::BrokenOff(error),
    };
    note(received, response.headers());
    tokio::time::sleep(STALL).await;
    match read(response).await {
        Answer::BrokenOff(error) => Answer::Ended(error),
        answer => answer,
    }
}

/// Goes away after a moment, which depends on `number`.
pub(super) async fn give_up(front: &Front, request: Request<Bytes>, number: u64) -> Answer {
    let patience = Duration::from_millis(number.wrapping_mul(0x9e37_79b9) % GIVEN_UP_MS);
    match tokio::time::timeout(patience, get(front, request, false, &Received::default())).await {
        Ok(answer) => answer,
        Err(_) => Answer::Ended("the client disconnected".into()),
    }
}

/// Requests keys that no node has, one after the other, until the node refuses one; goes on for a moment; then waits as long
/// as the node says, and requests one more. `number` gives each call a client of its own.
pub(super) async fn heed(front: &Front, key: &Key, number: u64) -> Answer {
    let [.., high, low] = number.to_be_bytes();
    let client = SocketAddr::new(Ipv4Addr::new(198, 18, high, low).into(), 40_000);
    let refused = async |wanted: u64| {
        let request = Request::get(format!("/{key}.{number}.{wanted}")).body(Bytes::new()).expect("keys are paths");
        let response = ask_as(client, front, request, false).await.ok()?;
        (response.status() == StatusCode::TOO_MANY_REQUESTS)
            .then(|| retry_after(response.headers()).unwrap_or_default())
    };
    for wanted in 0..WANTED_MAX {
        if refused(wanted).await.is_none() {
            continue;
        }
        let mut last = Duration::ZERO;
        for _ in 0..IMPATIENT {
            last = refused(wanted).await.unwrap_or_default();
        }
        tokio::time::sleep(last).await;
        if let Some(more) = refused(wanted).await {
            let why =
                format!("the client waited for the Retry-After of {last:?}, but was told to wait another {more:?}");
            return Answer::Problem(StatusCode::TOO_MANY_REQUESTS, why);
        }
        return Answer::Ended("accepted after waiting for Retry-After".into());
    }
    Answer::Ended("never rate-limited".into())
}

/// Says that the upstream has new data of `key`.
pub(super) async fn push(front: &Front, key: &Key) -> Answer {
    let request = Request::post(format!("/-/update/{key}"))
        .header(header::AUTHORIZATION, format!("Bearer {ADMIN_TOKEN}"))
        .body(Bytes::new())
        .expect("keys are paths");
    match ask(front, request, false).await {
        Ok(response) if response.status() == StatusCode::ACCEPTED => Answer::Accepted,
        Ok(response) => read(response).await,
        Err(error) => Answer::BrokenOff(error),
    }
}

/// Asks whether the node is ready.
pub(super) async fn ready(front: &Front) -> Answer {
    let request = Request::get("/-/readyz").body(Bytes::new()).expect("a path");
    match ask(front, request, false).await {
        Ok(response) => match read(response).await {
            Answer::Body(StatusCode::OK, _) => Answer::Ready(Ok(())),
            Answer::Problem(StatusCode::SERVICE_UNAVAILABLE, why) => Answer::Ready(Err(why)),
            answer => answer,
        },
        Err(error) => Answer::BrokenOff(error),
    }
}

/// Sends a request for `key` whose body breaks off, is damaged or stands still; `number` determines
/// how, and at which byte.
pub(super) async fn send_broken(front: &Front, key: &Key, number: u64) -> Answer {
    let fields = format!("POST /{key} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n");
    let mut bytes = if number.is_multiple_of(2) {
        format!("{fields}transfer-encoding: chunked\r\n\r\n4\r\nabcd\r\n3;x=y\r\nefg\r\n0\r\n\r\n")
    } else {
        format!("{fields}content-length: 9\r\n\r\n012345678")
    };
    let body = bytes.find("\r\n\r\n").map_or(0, |end| end + 4);
    let at = body + (number / 6) as usize % (bytes.len() - body);
    match number / 2 % 3 {
        0 => bytes.replace_range(at..=at, "Z"),
        _ => bytes.truncate(at),
    }
    let closes = number / 2 % 3 == 1;
    let Some(mut stream) = connect(CLIENT, front).await else { return Answer::BrokenOff("no connection".into()) };
    // The node may have answered and closed before it read all.
    let _ = stream.write_all(bytes.as_bytes()).await;
    if closes {
        let _ = stream.shutdown().await;
    }
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer).await;
    let first_line = answer.split(|byte| *byte == b'\r').next().unwrap_or_default();
    Answer::Ended(String::from_utf8_lossy(first_line).into_owned())
}

async fn connect(client: SocketAddr, front: &Front) -> Option<DuplexStream> {
    let (ours, theirs) = tokio::io::duplex(STREAM_BYTES);
    front.send((theirs, client)).await.ok()?;
    Some(ours)
}

/// # Errors
/// The connection broke off before the head of the response.
async fn ask(front: &Front, request: Request<Bytes>, two: bool) -> Result<Response<Incoming>, String> {
    ask_as(CLIENT, front, request, two).await
}

/// The same, as the client with this address.
async fn ask_as(
    client: SocketAddr,
    front: &Front,
    request: Request<Bytes>,
    two: bool,
) -> Result<Response<Incoming>, String> {
    let stream = TokioIo::new(connect(client, front).await.ok_or("no connection")?);
    let mut request = request.map(Full::new);
    *request.uri_mut() = format!("http://localhost{}", request.uri()).parse().expect("a valid address");
    let answered = if two {
        let (mut sender, connection) =
            http2::handshake(TokioExecutor::new(), stream).await.map_err(|error| error.to_string())?;
        tokio::spawn(connection);
        sender.send_request(request).await
    } else {
        let (mut sender, connection) = http1::Builder::new()
            .max_buf_size(PIECE_BYTES)
            .handshake(stream)
            .await
            .map_err(|error| error.to_string())?;
        tokio::spawn(connection);
        sender.send_request(request).await
    };
    answered.map_err(|error| error.to_string())
}

async fn read<B: Body<Data = Bytes, Error = hyper::Error>>(response: Response<B>) -> Answer {
    // The only range of these clients is the whole value.
    let status = if response.status() == StatusCode::PARTIAL_CONTENT { StatusCode::OK } else { response.status() };
    let problem = HeaderValue::from_static("application/problem+json");
    let is_problem = response.headers().get(header::CONTENT_TYPE) == Some(&problem);
    match response.into_body().collect().await {
        Err(error) => Answer::BrokenOff(error.to_string()),
        Ok(body) if is_problem => problem_of(status, &body.to_bytes()),
        Ok(body) => Answer::Body(status, body.to_bytes()),
    }
}

fn problem_of(status: StatusCode, body: &[u8]) -> Answer {
    let document: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
    Answer::Problem(status, document["detail"].as_str().unwrap_or("no error detail").to_owned())
}
