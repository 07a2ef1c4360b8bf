//! Keeps clients waiting while the mirror downloads what they want, which can outlast their timeouts. The steps before the pack
//! do not wait, so the wait is in a step that shows progress:
//!
//! ```text
//!   "packfile" or "NAK", then every second the progress of the mirror, then the pack itself
//! ```
//!
//! A fetch whose response does not start with the pack waits without progress messages: the protocol has none there.
//! git shows them from version 2.26 on.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use bytesize::ByteSize;
use futures::{Stream, stream};
use http::{Method, Request, Response, StatusCode, request::Parts};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};

use crate::{
    provider::{Body, BoxError, MissPolicy, PendingResponse, body},
    providers::git::{
        freshness::is_listing,
        path::{self, GitRequest},
        protocol::{
            fetch::FetchRequest,
            packets::{self, Channel, Command, FLUSH, KEEP_ALIVE, NAK, PACKFILE, Packet, on, result},
        },
    },
    route_error::RouteError,
};

/// The interval of progress or keep-alive packets. That of git's own server, 5 s, is the socket timeout of Node.js.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum length of an error message for a client.
const REASON_CHARS_MAX: usize = 1_000;
/// The maximum size of a response's first packet.
const START_BYTES_MAX: usize = 64 << 10;

/// Returns how `request` is handled while there is no mirror.
pub(crate) fn miss_policy(request: &Parts, body: &[u8]) -> MissPolicy {
    match path::classify(&request.method, request.uri.path(), request.uri.query()) {
        GitRequest::Advertisement if request.method == Method::GET => MissPolicy::Part { on: true },
        GitRequest::Batch => MissPolicy::Part { on: true },
        // git probes the server before a long request.
        GitRequest::UploadPack if body == FLUSH => MissPolicy::Part { on: true },
        GitRequest::UploadPack if is_listing(request, body) => MissPolicy::Part { on: true },
        GitRequest::UploadPack => {
            let is_early = |fetch: FetchRequest| fetch.is_limited() || fetch.opening_of_whole_pack().is_some();
            match (FetchRequest::read(request, body).is_some_and(is_early), Opening::of(request, body)) {
                (true, Some(_)) => MissPolicy::PartOrBegin,
                (true, None) => MissPolicy::Part { on: true },
                (false, Some(_)) => MissPolicy::Begin,
                (false, None) => MissPolicy::WaitOn,
            }
        }
        _ => MissPolicy::Wait,
    }
}

/// What is known of a response before there is a mirror.
struct Opening {
    /// The packet before the pack.
    packet: &'static [u8],
    /// Whether the client wants no progress messages.
    quiet: bool,
}

impl Opening {
    fn of(request: &Parts, body: &[u8]) -> Option<Self> {
        if packets::speaks_version_2(request) {
            let command =
                Command::read(request, body).filter(|command| command.name == "fetch" && command.begins_with_pack())?;
            return Some(Self { packet: PACKFILE, quiet: command.has("no-progress") });
        }
        let fetch = FetchRequest::read(request, body).filter(FetchRequest::begins_with_nak)?;
        Some(Self { packet: NAK, quiet: fetch.has_flag("no-progress") })
    }
}

/// Starts the response to a fetch with progress messages.
pub(crate) fn begin(request: &Request<Bytes>, pending: PendingResponse) -> Result<Response<Body>, PendingResponse> {
    let (parts, ()) = request.clone().map(drop).into_parts();
    let Some(opening) = Opening::of(&parts, request.body()) else { return Err(pending) };
    let fetch = Fetch { opening, step: Step::Starting(pending) };
    Ok(result(body(StreamBody::new(fetch.frames()))))
}

/// A response that begins before its content exists.
struct Fetch {
    opening: Opening,
    step: Step,
}

enum Step {
    Starting(PendingResponse),
    Waiting(PendingResponse),
    /// Forwarding the mirror's response.
    Forwarding(Body),
    Ended,
}

impl Fetch {
    fn frames(self) -> impl Stream<Item = Result<Frame<Bytes>, BoxError>> + Send {
        stream::try_unfold(
            self,
            |mut fetch| async move { Ok(fetch.next().await?.map(|bytes| (Frame::data(bytes), fetch))) },
        )
    }

    async fn next(&mut self) -> Result<Option<Bytes>, BoxError> {
        match std::mem::replace(&mut self.step, Step::Ended) {
            Step::Starting(pending) => {
                self.step = Step::Waiting(pending);
                let message = self.message("Waiting for the mirror\r");
                Ok(Some([self.opening.packet, &message[..]].concat().into()))
            }
            Step::Waiting(mut pending) => {
                tokio::select! {
                    response = pending.response() => self.resume(response).await.map(Some),
                    () = tokio::time::sleep(KEEP_ALIVE_INTERVAL) => {
                        let message = match pending.progress().await {
                            Some(bytes) => format!("Waiting for the mirror: {} received\r", ByteSize(bytes).display().iec()),
                            None => "Waiting for the mirror\r".to_owned(),
                        };
                        self.step = Step::Waiting(pending);
                        Ok(Some(self.message(&message)))
                    }
                }
            }
            Step::Forwarding(mut body) => {
                while let Some(frame) = body.frame().await {
                    if let Ok(data) = frame?.into_data() {
                        self.step = Step::Forwarding(body);
                        return Ok(Some(data));
                    }
                }
                Ok(None)
            }
            Step::Ended => Ok(None),
        }
    }

    fn message(&self, message: &str) -> Bytes {
        if self.opening.quiet { Bytes::from_static(KEEP_ALIVE) } else { on(Channel::Progress, message) }
    }

    /// Switches to the mirror's response, skipping the section header that was already sent.
    async fn resume(&mut self, response: Result<Response<Body>, RouteError>) -> Result<Bytes, BoxError> {
        let response = match response {
            Ok(response) if response.status() == StatusCode::OK => response,
            Ok(response) => return Ok(fatal(&format!("the mirror responded with {}", response.status()))),
            Err(error) => return Ok(fatal(&error.to_string())),
        };
        let mut rest = response.into_body();
        let mut start = BytesMut::new();
        while packets::first(&start).is_none()
            && start.len() < START_BYTES_MAX
            && let Some(frame) = rest.frame().await
        {
            start.extend_from_slice(&frame?.into_data().unwrap_or_default());
        }
        match packets::first(&start) {
            Some((_, more)) if start.starts_with(self.opening.packet) => {
                let message = self.message("Waiting for the mirror: done\n");
                let bytes = [&message[..], more].concat();
                self.step = Step::Forwarding(rest);
                Ok(bytes.into())
            }
            Some((Packet::Data(text), _)) if text.starts_with(b"ERR ") => {
                Ok(fatal(&String::from_utf8_lossy(&text[b"ERR ".len()..])))
            }
            _ => Ok(fatal("the mirror is ready, but this response cannot continue; try again")),
        }
    }
}

/// Ends a response with an error that git shows to its user.
fn fatal(reason: &str) -> Bytes {
    let reason: String = reason.trim().chars().take(REASON_CHARS_MAX).collect();
    [&on(Channel::Fatal, &format!("{reason}\n"))[..], FLUSH].concat().into()
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::{key::Key, provider::full, providers::git::protocol::packets::packet};

    fn fetch(arguments: &[&str]) -> Request<Bytes> {
        let lines = [&["want 1"], arguments, &["done"]].concat();
        let lines: Vec<u8> = lines.iter().flat_map(|line| packet(format!("{line}\n").as_bytes())).collect();
        let body = [packet(b"command=fetch\n"), b"0001".to_vec(), lines, FLUSH.to_vec()].concat();
        let request = Request::post("/a/git-upload-pack").header("git-protocol", "version=2");
        request.body(body.into()).unwrap()
    }

    fn pack(parts: &[&'static str]) -> Response<Body> {
        let frames = parts.iter().map(|part| Ok::<_, BoxError>(Frame::data(Bytes::from_static(part.as_bytes()))));
        Response::new(body(StreamBody::new(stream::iter(frames.collect::<Vec<_>>()))))
    }

    /// Returns what a client reads if `response` arrives after two and a half seconds.
    async fn read(request: &Request<Bytes>, response: Result<Response<Body>, RouteError>) -> Result<String, BoxError> {
        let made = async {
            tokio::time::sleep(Duration::from_millis(2_500)).await;
            response
        };
        let pending = PendingResponse::new(made, || async { Some(5 << 19) }.boxed());
        let response = begin(request, pending).unwrap();
        Ok(String::from_utf8(response.into_body().collect().await?.to_bytes().to_vec())?)
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_gets_the_progress_of_the_mirror_and_then_the_pack() {
        let text = read(&fetch(&[]), Ok(pack(&["000", "dpackfi", "le\n000", "bx\u{1}PACK0000"]))).await.unwrap();
        assert!(text.starts_with("000dpackfile\n001c\u{2}Waiting for the mirror\r"), "{text:?}");
        assert_eq!(text.matches("2.5 MiB received\r").count(), 2, "{text:?}");
        assert!(text.ends_with("done\n000bx\u{1}PACK0000"), "{text:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_wants_no_progress_gets_keep_alive_packets() {
        let text = read(&fetch(&["no-progress"]), Ok(pack(&["000dpackfile\nPACK"]))).await.unwrap();
        assert_eq!(text, format!("000dpackfile\n{}PACK", "0005\u{1}".repeat(4)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_that_cannot_continue_ends_with_the_reason() {
        let gone = RouteError::NotFound { key: Key::new("a").unwrap() };
        let refused = Response::builder().status(500).body(full("no")).unwrap();
        for (response, reason) in [
            (Err(gone), "there is no key a"),
            (Ok(refused), "500"),
            (Ok(pack(&["000fERR not ours"])), "not our"),
            (Ok(pack(&["0011shallow-info\n"])), "try again"),
            (Ok(pack(&["000dpack"])), "try again"),
        ] {
            let text = read(&fetch(&["no-progress"]), response).await.unwrap();
            let (_, said) = text.rsplit_once('\u{3}').unwrap();
            assert!(said.contains(reason) && said.ends_with("\n0000"), "{text:?}");
        }
        let broken = stream::iter([Ok(Frame::data(Bytes::from_static(b"000dpackfile\nPA"))), Err("gone")]);
        assert!(read(&fetch(&[]), Ok(Response::new(body(StreamBody::new(broken))))).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_that_does_not_begin_with_a_packet_is_not_read_for_ever() {
        let endless = stream::repeat_with(|| Ok::<_, BoxError>(Frame::data(Bytes::from_static(b"no packet"))));
        let text = read(&fetch(&[]), Ok(Response::new(body(StreamBody::new(endless))))).await.unwrap();
        assert!(text.contains("try again"), "{text:?}");
    }

    #[test]
    fn the_kind_of_early_response_follows_from_the_request() {
        let ask = |request: &Request<Bytes>| {
            let (parts, body) = request.clone().into_parts();
            miss_policy(&parts, &body)
        };
        assert_eq!(ask(&fetch(&[])), MissPolicy::Begin);
        assert_eq!(ask(&fetch(&["deepen 1"])), MissPolicy::WaitOn);
        let refs = |version: &str| {
            let request = Request::get("/a/info/refs?service=git-upload-pack").header("git-protocol", version);
            request.body(Bytes::new()).unwrap()
        };
        assert_eq!(ask(&refs("version=2")), MissPolicy::Part { on: true });
        assert_eq!(ask(&refs("version=1")), MissPolicy::Part { on: true });
        let mut old = fetch(&[]);
        old.headers_mut().clear();
        assert_eq!(ask(&old), MissPolicy::WaitOn);
    }
}
