//! The protocol of the simulated git: real requests over HTTP, with plain values instead of packs.

use bytes::Bytes;
use datad_gossip::key::Key;
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::{io::DuplexStream, task::JoinSet};

use super::repository::branch_of;

/// Bytes of a value in one packet.
const PACKET_BYTES: usize = 3_000;
/// The id that a client wants if it does not know the current commit.
pub(super) const NEWEST: &str = "newest";

/// Encodes a pkt-line.
#[must_use]
pub(super) fn packet(text: &[u8]) -> Vec<u8> {
    [format!("{:04x}", text.len() + 4).as_bytes(), text].concat()
}

/// Returns the data packets in `bytes`.
#[must_use]
pub(super) fn packets(mut bytes: &[u8]) -> Vec<&[u8]> {
    let mut found = Vec::new();
    while let Some((length, rest)) = bytes.split_at_checked(4) {
        let length = std::str::from_utf8(length).ok().and_then(|text| usize::from_str_radix(text, 16).ok());
        match length {
            Some(length) if length >= 4 && rest.len() >= length - 4 => {
                found.push(&rest[..length - 4]);
                bytes = &rest[length - 4..];
            }
            Some(0..4) => bytes = rest,
            _ => break,
        }
    }
    found
}

/// Encodes a command of protocol version 2.
#[must_use]
pub(super) fn command(name: &str, arguments: &[&str]) -> Bytes {
    let arguments = arguments.iter().flat_map(|argument| packet(format!("{argument}\n").as_bytes()));
    let body = packet(format!("command={name}\n").as_bytes()).into_iter().chain(*b"0001");
    body.chain(arguments).chain(*b"0000").collect()
}

/// Builds a listing request in protocol version 0.
#[must_use]
pub(super) fn references(key: &Key) -> Request<Bytes> {
    let request = Request::get(format!("/{key}/info/refs?service=git-upload-pack"));
    request.body(Bytes::new()).expect("a valid request")
}

/// Builds a request for only the branches, in protocol version 2.
pub(super) fn branches(key: &Key) -> Request<Bytes> {
    let request = Request::post(format!("/{key}/git-upload-pack")).header("git-protocol", "version=2");
    let request = request.header("content-type", "application/x-git-upload-pack-request");
    request
        .body(command("ls-refs", &["symrefs", "ref-prefix HEAD", "ref-prefix refs/heads/"]))
        .expect("a valid request")
}

/// Returns the advertisement of an origin whose only branch is at `id`.
#[must_use]
pub(super) fn advertisement(id: &str) -> Vec<u8> {
    let branch = branch_of(id);
    let [service, head, tip] =
        ["# service=git-upload-pack\n", &format!("{id} HEAD\0symref=HEAD:{branch}\n"), &format!("{id} {branch}\n")]
            .map(|line| packet(line.as_bytes()));
    [&service[..], b"0000", &head, &tip, b"0000"].concat()
}

/// Builds a fetch request.
#[must_use]
pub(super) fn fetch(path: &str, id: &str) -> Request<Bytes> {
    let request = Request::post(format!("{path}/git-upload-pack")).header("git-protocol", "version=2");
    request.body(command("fetch", &[&format!("want {id}"), "done"])).expect("a valid request")
}

/// Encodes the response to the fetch `request` by a server whose only commit is `id`.
#[must_use]
pub(super) fn response_to_fetch(request: &[u8], id: &str, value: &[u8]) -> Vec<u8> {
    let wants = |wanted: &str| packets(request).contains(&format!("want {wanted}\n").as_bytes());
    if wants(id) || wants(NEWEST) { pack(value) } else { refusal() }
}

#[must_use]
pub(super) fn refusal() -> Vec<u8> {
    packet(b"ERR upload-pack: not our ref\n")
}

fn pack(value: &[u8]) -> Vec<u8> {
    let parts = value.chunks(PACKET_BYTES).flat_map(|part| packet(&[b"\x01", part].concat()));
    packet(b"packfile\n").into_iter().chain(parts).chain(*b"0000").collect()
}

/// The payload of a response.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Content {
    /// The id of the newest commit.
    Id(String),
    /// A value.
    Value(Bytes),
    /// An error message.
    Failure(String),
}

/// Parses a complete response. Returns `None` if it is not from git.
#[must_use]
pub(super) fn content(body: &[u8]) -> Option<Content> {
    let packets = packets(body);
    if packets.first() == Some(&&b"packfile\n"[..]) {
        let on = |band: u8| packets[1..].iter().filter(move |packet| packet.first() == Some(&band));
        let text = |packet: &&[u8]| String::from_utf8_lossy(&packet[1..]).trim().to_owned();
        let value = || on(1).flat_map(|packet| packet[1..].iter().copied()).collect();
        return Some(on(3).map(text).next().map_or_else(|| Content::Value(value()), Content::Failure));
    }
    let mut lines = packets.iter().filter_map(|packet| std::str::from_utf8(packet).ok());
    let named = lines.find_map(|line| line.trim().split_once(' ').filter(|(id, branch)| *branch == branch_of(id)));
    named.map(|(id, _)| Content::Id(id.to_owned()))
}

/// Returns whether `body` is a listing.
#[must_use]
pub(super) fn is_listing(body: &[u8]) -> bool {
    packets(body).first() == Some(&&b"# service=git-upload-pack\n"[..])
}

/// Sends requests over one connection, one after the other, as git does.
pub(super) struct Connection {
    sender: http1::SendRequest<Full<Bytes>>,
    authorization: String,
    _task: JoinSet<()>,
}

impl Connection {
    /// # Errors
    /// The other side does not speak HTTP.
    pub(super) async fn new(stream: DuplexStream, authorization: String) -> Result<Self, String> {
        let (sender, connection) =
            http1::handshake(TokioIo::new(stream)).await.map_err(|error| format!("fatal: {error}\n"))?;
        let mut task = JoinSet::new();
        task.spawn(async move {
            let _ = connection.await;
        });
        Ok(Self { sender, authorization, _task: task })
    }

    /// Sends a request and reads the whole response.
    ///
    /// # Errors
    /// git's message for an error status or a truncated body.
    pub(super) async fn ask(&mut self, request: Request<Bytes>) -> Result<Bytes, String> {
        let mut request = request.map(Full::new);
        let url = request.uri().to_string();
        let headers = request.headers_mut();
        headers.insert("host", http::HeaderValue::from_static("localhost"));
        if let Ok(authorization) = self.authorization.parse() {
            headers.insert("authorization", authorization);
        }
        let answered = self.sender.send_request(request).await;
        let response = answered.map_err(|error| format!("fatal: unable to access '{url}': {error}\n"))?;
        if response.status() != StatusCode::OK {
            let status = response.status().as_u16();
            return Err(format!("fatal: unable to access '{url}': The requested URL returned error: {status}\n"));
        }
        let body = response.into_body().collect().await;
        body.map(http_body_util::Collected::to_bytes).map_err(|_| "fatal: early EOF\n".to_owned())
    }
}
