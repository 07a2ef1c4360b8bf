//! Serving a mirror through `git http-backend`, git's own CGI program.
//!
//! ```text
//!  request body --> stdin  [ http-backend -> upload-pack -> pack-objects ]  stdout --> head, response body
//! ```
//!
//! Both bodies are streamed, so a repository of any size takes a few buffers. Each exchange is a
//! process group that lives exactly as long as the response body: it ends when the client goes
//! away. A limit applies to the number at a time; further requests wait for their turn.

use std::{io, path::Path, time::Duration};

use bytes::{Bytes, BytesMut};
use futures::{Stream, stream};
use http::{HeaderMap, HeaderValue, Method, Request, Response, header, request};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::Instant,
};
use tokio_util::task::AbortOnDropHandle;

use super::bundle::{Bundle, offer};
use crate::{
    durable::Durable,
    provider::{AtLeast, Body, BoxError, CLIENT, SECOND_OPINION, ServeError, body, empty},
    providers::{
        git::{
            mirror::readers::{Readers, Reading},
            process::{
                program::{Program, configure, tail},
                stderr::is_shortage,
                tools::{Input, Output, Process, Run, Running},
            },
            protocol::{
                cgi::{HEAD_BYTES_MAX, parse_head},
                packets::{Packet, first, speaks_version_2},
                ref_filter::HIDDEN_REFS,
                references::Format,
            },
            resource::Caller,
        },
        programs::{Asker, Priority, Turn, Turns},
    },
    util::body::buffer_prefix,
};

/// A request's body is read up to this length before it gets its turn, so that a slow client does
/// not hold a turn. The bodies of git's negotiation are shorter.
pub(crate) const AHEAD_BYTES_MAX: usize = 256 << 10;
/// Size of the pieces that the response is read in.
const CHUNK_BYTES: usize = 64 << 10;
/// How long to wait for the beginning of a pack. git reports at once that it lacks an object, and soon that
/// it cannot read one.
const FIRST_WORDS: Duration = Duration::from_secs(1);
/// The size that a request may have besides its references: git's own limit for a whole request.
const REQUEST_BYTES: u64 = 10 << 20;
/// Longest header value that is passed to git.
const VALUE_BYTES_MAX: usize = 1 << 10;

/// Runs `http-backend`, with a limit on the number at a time.
#[derive(Debug)]
pub(crate) struct Backend {
    pub(super) caller: Caller,
    program: Program,
    durable: Durable,
    turns: Turns,
    readers: Readers,
}

impl Backend {
    pub(crate) fn new(caller: Caller, program: Program, durable: Durable, at_once: usize, readers: Readers) -> Self {
        Self { caller, program, durable, turns: Turns::new(at_once), readers }
    }

    /// The priority of a run for this client, if it began now.
    pub(crate) fn priority_of(&self, client: Option<&HeaderValue>) -> Priority {
        self.turns.priority_of(client)
    }

    /// Answers `request` for the mirror in `slot`, which has checked that it is a fetch. `service`
    /// is the tail of the path, such as `/info/refs`.
    ///
    /// # Errors
    /// git cannot be run, or cannot read the mirror.
    pub(crate) async fn exchange(
        &self,
        slot: &Path,
        service: &str,
        request: Request<Body>,
    ) -> Result<Response<Body>, ServeError> {
        let (head, request_body) = request.into_parts();
        let request_body = buffer_prefix(request_body, AHEAD_BYTES_MAX)
            .await
            .map_err(|error| ServeError::Failed(error.0))?
            .into_body();
        let asker = Asker { client: head.headers.get(CLIENT).cloned(), slot: slot.to_owned() };
        let (turn, priority) = self.turns.take(asker).await?;
        let reading = self.readers.enter(slot);
        let run = Run { gives_way: priority == Priority::Low, ..self.run(slot, service, &head).await };
        let Running { process, stdin, stdout, stderr } = self.program.start(&run)?;
        let stdin = stdin.expect("`run` asks for it");
        let mut reply = Reply {
            process,
            stdout,
            buffer: BytesMut::new(),
            request: AbortOnDropHandle::new(tokio::spawn(pump(request_body, stdin))),
            complaints: Some(AbortOnDropHandle::new(tokio::spawn(tail(stderr)))),
            refused: false,
            _turn: turn,
            _reading: reading,
        };
        let mut parts = reply.head().await?;
        if parts.status.is_server_error() || parts.status == http::StatusCode::NOT_FOUND {
            let complaints = reply.complaints().await;
            return Err(failed(&complaints, format!("git answered {}: {complaints}", parts.status)));
        }
        let first = if head.method == Method::POST { reply.first_words().await? } else { FirstWords::Data };
        if first == FirstWords::Fatal {
            return Err(suspect(&String::from_utf8_lossy(&reply.buffer), "git cannot make a pack".to_owned()));
        }
        if first == FirstWords::Refusal {
            let complaints = reply.complaints().await;
            if complaints.contains("error: ") {
                // It has the object, and cannot read it.
                return Err(suspect(&complaints, complaints.clone()));
            }
            // Most likely the client wants an object that no update has brought here yet.
            let wanted = wanted(&reply.buffer).map(|object| object.to_value());
            parts.headers.insert(SECOND_OPINION, wanted.unwrap_or(HeaderValue::from_static("?1")));
        }
        let reply = if head.method == Method::HEAD { empty() } else { body(StreamBody::new(reply.frames())) };
        let response = Response::from_parts(parts, reply);
        // Here, so that it is a part of the answer that clients share.
        let is_told = head.method == Method::GET && speaks_version_2(&head);
        if is_told && Bundle::is_offered(&self.durable, slot).await? { offer(response).await } else { Ok(response) }
    }

    async fn run(&self, slot: &Path, service: &str, head: &request::Parts) -> Run {
        let mut run = self.program.command(["http-backend"], None);
        run.has_input = true;
        if self.caller == Caller::Client {
            configure(&mut run, vec![("uploadpack.hideRefs".to_owned(), HIDDEN_REFS.into())]);
        }
        let name = slot.file_name().expect("a slot has a name").to_string_lossy();
        run.set("GIT_PROJECT_ROOT", slot.parent().expect("a slot has a parent"))
            .set("GIT_HTTP_EXPORT_ALL", "1")
            .set("GIT_HTTP_MAX_REQUEST_BUFFER", self.request_bytes_max(slot).await.to_string())
            .set("GATEWAY_INTERFACE", "CGI/1.1")
            .set("SERVER_PROTOCOL", "HTTP/1.1")
            .set("PATH_INFO", format!("/{name}{service}"))
            .set("REQUEST_METHOD", head.method.as_str())
            .set("QUERY_STRING", head.uri.query().unwrap_or(""));
        let passed_on = [
            ("CONTENT_TYPE", "content-type"),
            ("CONTENT_LENGTH", "content-length"),
            ("HTTP_CONTENT_ENCODING", "content-encoding"),
            ("GIT_PROTOCOL", "git-protocol"),
        ];
        for (variable, name) in passed_on {
            if let Some(value) = plain(&head.headers, name) {
                run.set(variable, value);
            }
        }
        run
    }

    /// How long a request for the mirror in `slot` may be: git keeps it in memory. A clone names every
    /// object that a reference points to, in 50 bytes; in `packed-refs`, which has all but some hundred
    /// references, each takes more than that.
    async fn request_bytes_max(&self, slot: &Path) -> u64 {
        let packed = slot.join("packed-refs");
        let found = self.durable.run(move |durable| durable.system().about(&packed)).await;
        REQUEST_BYTES + found.map_or(0, |file| file.length).saturating_mul(2)
    }
}

/// The error for a failed exchange: git's complaints show whether the mirror is at fault.
fn failed(complaints: &str, reason: String) -> ServeError {
    if is_shortage(complaints) { ServeError::shortage(reason) } else { ServeError::Failed(reason.into()) }
}

/// The error for an exchange that fails because of the objects that the client wants, or of the way in which it wants
/// them.
fn suspect(words: &str, reason: String) -> ServeError {
    if is_shortage(words) { ServeError::shortage(reason) } else { ServeError::Suspect(reason) }
}

/// How git begins its response to a request for objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FirstWords {
    /// With acknowledgements and messages; the pack may follow.
    Preface,
    /// With a part of the pack, or with something else that a client understands.
    Data,
    /// With an error packet (gitprotocol-common(5), `error-line`).
    Refusal,
    /// With a message that it has to give up.
    Fatal,
}

fn first_words(mut bytes: &[u8]) -> FirstWords {
    loop {
        match first(bytes) {
            // A part of the pack may be longer than what was read.
            None if bytes.get(4) == Some(&1) => return FirstWords::Data,
            None => return FirstWords::Preface,
            Some((Packet::Data(data), _)) if data.starts_with(b"ERR ") => return FirstWords::Refusal,
            Some((Packet::Data([1, ..]), _)) => return FirstWords::Data,
            Some((Packet::Data([3, ..]), _)) => return FirstWords::Fatal,
            Some((Packet::Flush | Packet::End, _)) => return FirstWords::Data,
            Some((_, rest)) => bytes = rest,
        }
    }
}

/// The object that a client wants and git does not have, by its error packet.
fn wanted(refusal: &[u8]) -> Option<AtLeast> {
    let (_, rest) = std::str::from_utf8(refusal).ok()?.split_once("not our ref ")?;
    rest.split_whitespace().next().filter(|name| Format::of(name).is_some())?.parse().ok()
}

/// The value of a header if it is short, printable text.
fn plain<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    headers.get(name)?.to_str().ok().filter(|value| value.len() <= VALUE_BYTES_MAX)
}

/// Copies the request body into the process. A body that breaks off makes the answer fail, whatever
/// git returned.
async fn pump(mut body: Body, mut stdin: Input) -> Result<(), BoxError> {
    while let Some(frame) = body.frame().await {
        if let Ok(data) = frame?.into_data()
            && stdin.write_all(&data).await.is_err()
        {
            // git has read as much as it needs; any error is in its answer.
            return Ok(());
        }
    }
    let _ = stdin.shutdown().await;
    Ok(())
}

/// A running exchange. Dropping it kills the processes first.
struct Reply {
    process: Box<dyn Process>,
    stdout: Output,
    /// Bytes that were read and not yet passed on.
    buffer: BytesMut,
    request: AbortOnDropHandle<Result<(), BoxError>>,
    complaints: Option<AbortOnDropHandle<String>>,
    /// Whether git's answer begins with an error packet. git then ends with a failure status.
    refused: bool,
    _turn: Turn,
    _reading: Reading,
}

impl Reply {
    async fn head(&mut self) -> Result<http::response::Parts, ServeError> {
        loop {
            let wrong = |reason| ServeError::Failed(format!("git's answer cannot be read: {reason}").into());
            if let Some((mut parts, length)) = parse_head(&self.buffer).map_err(wrong)? {
                let _ = self.buffer.split_to(length);
                parts.headers.remove(header::CONNECTION);
                return Ok(parts);
            }
            self.buffer.reserve(HEAD_BYTES_MAX);
            if self.stdout.read_buf(&mut self.buffer).await? == 0 {
                let complaints = self.complaints().await;
                return Err(failed(&complaints, format!("git did not answer: {complaints}")));
            }
        }
    }

    /// Waits a moment for the beginning of the pack, or for the reason why there is none. Once a byte was
    /// sent, the request cannot go to another node any more.
    async fn first_words(&mut self) -> Result<FirstWords, ServeError> {
        let until = Instant::now() + FIRST_WORDS;
        let mut first = first_words(&self.buffer);
        while first == FirstWords::Preface && self.buffer.len() < CHUNK_BYTES {
            self.buffer.reserve(CHUNK_BYTES);
            let read = tokio::time::timeout_at(until, self.stdout.read_buf(&mut self.buffer)).await;
            if read.is_err() || read.is_ok_and(|read| matches!(read, Ok(0))) {
                break;
            }
            first = first_words(&self.buffer);
        }
        self.refused = first == FirstWords::Refusal;
        Ok(first)
    }

    fn frames(self) -> impl Stream<Item = Result<Frame<Bytes>, BoxError>> + Send {
        stream::try_unfold(self, |mut reply| async move {
            Ok(reply.chunk().await?.map(|bytes| (Frame::data(bytes), reply)))
        })
    }

    async fn chunk(&mut self) -> Result<Option<Bytes>, BoxError> {
        if self.buffer.is_empty() {
            self.buffer.reserve(CHUNK_BYTES);
            if self.stdout.read_buf(&mut self.buffer).await? == 0 {
                return self.end().await.map(|()| None);
            }
        }
        Ok(Some(self.buffer.split().freeze()))
    }

    /// The body is complete only if both git and the request ended well.
    async fn end(&mut self) -> Result<(), BoxError> {
        let status = self.process.wait().await?;
        if self.request.is_finished() {
            (&mut self.request).await.map_err(io::Error::other)??;
        }
        if status.success() || self.refused && status.code().is_some() {
            return Ok(());
        }
        Err(format!("git http-backend ended with {status}: {}", self.complaints().await).into())
    }

    async fn complaints(&mut self) -> String {
        let Some(complaints) = self.complaints.take() else { return String::new() };
        let text = complaints.await.unwrap_or_default();
        tracing::debug!(complaints = text.trim(), "git http-backend");
        text.trim().to_owned()
    }
}
