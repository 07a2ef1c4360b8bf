//! Serves a mirror through the CGI program `git http-backend`.
//!
//! ```text
//!  request body --> stdin  [ http-backend -> upload-pack -> pack-objects ]  stdout --> head, response body
//! ```
//!
//! Both bodies are streamed. Each request gets a process group that is killed when the response body is dropped. A fair
//! queue limits how many run at once.

use std::{io, path::Path};

use bytes::{Bytes, BytesMut};
use futures::{Stream, stream};
use http::{HeaderMap, HeaderValue, Method, Request, Response, header, request};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_util::task::AbortOnDropHandle;

use super::long_request::LongRequest;
use crate::{
    fs::Durable,
    provider::{
        AtLeast, Body, BoxError, CLIENT, SECOND_OPINION, ServeError, body, empty, full, header_names::SEC_PURPOSE,
    },
    providers::{
        git::{
            freshness::is_listing,
            mirror::readers::{ReadGuard, Readers},
            process::{
                program::{Program, configure, tail},
                stderr::is_shortage,
                tools::{Input, Output, Process, Run, Running},
            },
            protocol::{
                cgi::{HEAD_BYTES_MAX, parse_head},
                object::Format,
                packets::{Packet, REQUEST_BYTES_MAX, first},
                ref_filter::HIDDEN_REFS,
            },
            resource::Caller,
        },
        programs::{FairQueue, Permit, Priority, Requester},
    },
    util::body::buffer_prefix,
};

/// This much of a request is buffered before it takes a permit, so that a slow client holds none. A longer one has been
/// spooled, unless it comes from a peer that copies the mirror.
pub(crate) const PREBUFFER_BYTES_MAX: usize = 256 << 10;
/// The read size for responses.
const CHUNK_BYTES: usize = 64 << 10;
/// How many repeated progress messages are held back. After that, the client needs a sign of life.
const UPDATES_HELD_MAX: usize = 3;
/// The maximum length of a header value that is passed to git.
const VALUE_BYTES_MAX: usize = 1 << 10;

/// Runs `http-backend` with limited concurrency.
#[derive(Debug)]
pub(crate) struct Backend {
    pub(super) caller: Caller,
    program: Program,
    durable: Durable,
    pub(crate) queue: FairQueue,
    readers: Readers,
}

impl Backend {
    pub(crate) fn new(
        caller: Caller,
        program: Program,
        durable: Durable,
        concurrency: usize,
        readers: Readers,
    ) -> Self {
        Self { caller, program, durable, queue: FairQueue::new(concurrency), readers }
    }

    /// Returns the priority that a new process for this client would get.
    pub(crate) fn priority_of(&self, client: Option<&HeaderValue>) -> Priority {
        self.queue.priority_of(client)
    }

    /// Serves a request that the caller has classified as a fetch. `service` is the end of its path, such as
    /// `/info/refs`.
    ///
    /// # Errors
    /// git cannot be run, or cannot read the mirror. [`ServeError::NotHeld`] if the mirror is removed or replaced under it.
    pub(crate) async fn exchange(
        &self,
        key_dir: &Path,
        service: &str,
        request: Request<Body>,
    ) -> Result<Response<Body>, ServeError> {
        let (head, request_body) = request.into_parts();
        let sent =
            buffer_prefix(request_body, PREBUFFER_BYTES_MAX).await.map_err(|error| ServeError::Failed(error.0))?;
        let sent = sent.into_bytes();
        let outline = LongRequest::of(&head).map(|long| &long.outline.bytes[..]);
        let is_listing = is_listing(&head, outline.or(sent.as_deref().ok()).unwrap_or_default());
        let request_body = sent.map_or_else(|long| long, full);
        let requester = Requester { client: head.headers.get(CLIENT).cloned(), key_dir: key_dir.to_owned() };
        let (permit, priority) = self.queue.take(requester).await?;
        let reading = self.readers.enter(key_dir);
        let is_copy = self.caller == Caller::Peer && head.headers.contains_key(SEC_PURPOSE);
        let mut run =
            self.run(key_dir, service, &head).await.at_priority(if is_copy { Priority::Copy } else { priority });
        // Not for a fetch, because git deepens a shallow clone only from visible references.
        if self.caller == Caller::Client && is_listing {
            configure(&mut run, vec![("uploadpack.hideRefs".to_owned(), HIDDEN_REFS.into())]);
        }
        let Running { process, stdin, stdout, stderr } = self.program.start_for(&run, head.extensions.get())?;
        let stdin = stdin.expect("`run` asks for it");
        let mut reply = Reply {
            process,
            stdout,
            buffer: BytesMut::new(),
            request: AbortOnDropHandle::new(tokio::spawn(pump(request_body, stdin))),
            stderr: Some(AbortOnDropHandle::new(tokio::spawn(tail(stderr)))),
            stderr_text: String::new(),
            start: ResponseStart::Data,
            _permit: permit,
            reading,
        };
        let parts = reply.begin(&head.method).await;
        if reply.reading.is_disturbed() {
            return Err(ServeError::NotHeld);
        }
        let parts = parts?;
        let reply = if head.method == Method::HEAD { empty() } else { body(StreamBody::new(reply.frames())) };
        Ok(Response::from_parts(parts, reply))
    }

    async fn run(&self, key_dir: &Path, service: &str, head: &request::Parts) -> Run {
        let mut run = self.program.command(["http-backend"], None);
        run.has_input = true;
        let name = key_dir.file_name().expect("a mirror's path has a name").to_string_lossy();
        run.set("GIT_PROJECT_ROOT", key_dir.parent().expect("a mirror's path has a parent"))
            .set("GIT_HTTP_EXPORT_ALL", "1")
            .set("GIT_HTTP_MAX_REQUEST_BUFFER", self.request_bytes_max(key_dir).await.to_string())
            .set("GATEWAY_INTERFACE", "CGI/1.1")
            .set("SERVER_PROTOCOL", "HTTP/1.1")
            .set("PATH_INFO", format!("/{name}{service}"))
            .set("REQUEST_METHOD", head.method.as_str())
            .set("QUERY_STRING", head.uri.query().unwrap_or(""));
        let inherited = [
            ("CONTENT_TYPE", "content-type"),
            ("CONTENT_LENGTH", "content-length"),
            ("HTTP_CONTENT_ENCODING", "content-encoding"),
            ("GIT_PROTOCOL", "git-protocol"),
        ];
        for (variable, name) in inherited {
            if let Some(value) = plain(&head.headers, name) {
                run.set(variable, value);
            }
        }
        run
    }

    /// Returns the size limit for a request, which git buffers in memory. A peer's clone sends 50 bytes for each
    /// reference, which is less than each takes in `packed-refs`.
    async fn request_bytes_max(&self, key_dir: &Path) -> u64 {
        let packed = key_dir.join("packed-refs");
        let found = self.durable.run(move |durable| durable.system().about(&packed)).await;
        REQUEST_BYTES_MAX as u64 + found.map_or(0, |file| file.length).saturating_mul(2)
    }
}

/// Blames the mirror for a failure, unless git ran out of resources.
fn failed(stderr: &str, reason: String) -> ServeError {
    if is_shortage(stderr) { ServeError::shortage(reason) } else { ServeError::Failed(reason.into()) }
}

/// Reports a failure that may be caused by either the mirror or the request.
fn suspect(output: &str, reason: String) -> ServeError {
    if is_shortage(output) { ServeError::shortage(reason) } else { ServeError::Suspect(reason) }
}

/// The start of git's response to a fetch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ResponseStart {
    /// Acknowledgments or progress; the pack may follow.
    Preface,
    /// Pack data, or the progress of a pack that takes long.
    Pack,
    /// Another valid response.
    Data,
    /// An error packet (gitprotocol-common(5), `error-line`).
    Refusal,
    /// A fatal error on the sideband.
    Fatal,
}

fn response_start(mut bytes: &[u8]) -> ResponseStart {
    loop {
        match first(bytes) {
            // A data packet need not be complete yet.
            None if bytes.get(4) == Some(&1) => return ResponseStart::Pack,
            None => return ResponseStart::Preface,
            Some((Packet::Data(data), _)) if data.starts_with(b"ERR ") => return ResponseStart::Refusal,
            Some((Packet::Data([1, ..]), _)) => return ResponseStart::Pack,
            Some((Packet::Data([3, ..]), _)) => return ResponseStart::Fatal,
            Some((Packet::Flush | Packet::End, _)) => return ResponseStart::Data,
            Some((_, rest)) => bytes = rest,
        }
    }
}

/// Returns whether git has accepted all wanted objects, and has reported several times that it is still at the same step.
fn is_long_running(start: &[u8]) -> bool {
    let step = |line: &[u8]| {
        let rest = &line[memchr::memmem::rfind(line, b" objects: ")?..];
        Some(memchr::memchr(b'%', rest).map(|end| rest[..end].to_vec()))
    };
    let steps = Vec::from_iter(start.split(|byte| *byte == b'\r').filter_map(step));
    steps.windows(2).filter(|pair| pair[0] == pair[1]).count() > UPDATES_HELD_MAX
}

/// Extracts the missing object from an error packet.
fn wanted(refusal: &[u8]) -> Option<AtLeast> {
    let (_, rest) = std::str::from_utf8(refusal).ok()?.split_once("not our ref ")?;
    rest.split_whitespace().next().filter(|name| Format::of(name).is_some())?.parse().ok()
}

/// Returns a header value if it is short and printable.
fn plain<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    headers.get(name)?.to_str().ok().filter(|value| value.len() <= VALUE_BYTES_MAX)
}

/// Copies the request body to stdin. A truncated body fails the response, whatever git returned.
async fn pump(mut body: Body, mut stdin: Input) -> Result<(), BoxError> {
    while let Some(frame) = body.frame().await {
        if let Ok(data) = frame?.into_data()
            && stdin.write_all(&data).await.is_err()
        {
            // git has stopped reading. Its response reports any error.
            return Ok(());
        }
    }
    let _ = stdin.shutdown().await;
    Ok(())
}

/// A response in progress. Dropping it kills the processes before the permit is released.
struct Reply {
    process: Box<dyn Process>,
    stdout: Output,
    /// Bytes that were read and not yet passed on.
    buffer: BytesMut,
    request: AbortOnDropHandle<Result<(), BoxError>>,
    stderr: Option<AbortOnDropHandle<String>>,
    /// The result of `stderr`, once that has ended.
    stderr_text: String,
    start: ResponseStart,
    _permit: Permit,
    reading: ReadGuard,
}

impl Reply {
    /// Reads the head, and enough of the body to judge it.
    async fn begin(&mut self, method: &Method) -> Result<http::response::Parts, ServeError> {
        let mut parts = self.head().await?;
        if parts.status.is_server_error() || parts.status == http::StatusCode::NOT_FOUND {
            let stderr = self.stderr().await;
            return Err(failed(&stderr, format!("git responded with {}: {stderr}", parts.status)));
        }
        if method != Method::POST {
            while self.buffer.len() < CHUNK_BYTES && self.read().await? > 0 {}
            return Ok(parts);
        }
        self.start = self.response_start().await?;
        if self.start == ResponseStart::Fatal {
            return Err(suspect(&String::from_utf8_lossy(&self.buffer), "git cannot create a pack".to_owned()));
        }
        if self.start == ResponseStart::Refusal {
            self.require_readable().await?;
            // The client most likely wants an object that has not been fetched yet.
            let wanted = wanted(&self.buffer).map(|object| object.to_value());
            parts.headers.insert(SECOND_OPINION, wanted.unwrap_or(HeaderValue::from_static("?1")));
        }
        Ok(parts)
    }

    async fn head(&mut self) -> Result<http::response::Parts, ServeError> {
        loop {
            let wrong = |reason| ServeError::Failed(format!("cannot parse git's response: {reason}").into());
            if let Some((mut parts, length)) = parse_head(&self.buffer).map_err(wrong)? {
                let _ = self.buffer.split_to(length);
                parts.headers.remove(header::CONNECTION);
                return Ok(parts);
            }
            self.buffer.reserve(HEAD_BYTES_MAX);
            if self.stdout.read_buf(&mut self.buffer).await? == 0 {
                let stderr = self.stderr().await;
                return Err(failed(&stderr, format!("git exited without a response: {stderr}")));
            }
        }
    }

    /// Waits for pack data or an error, however slow git is. Once a byte is sent, the request can no longer fail over.
    async fn response_start(&mut self) -> Result<ResponseStart, ServeError> {
        loop {
            let start = response_start(&self.buffer);
            if start == ResponseStart::Preface && is_long_running(&self.buffer) {
                return Ok(ResponseStart::Pack);
            }
            if start != ResponseStart::Preface || self.buffer.len() >= CHUNK_BYTES {
                return Ok(start);
            }
            if self.read().await? == 0 {
                // If a wanted object is damaged, git may exit without an error packet.
                self.require_readable().await?;
                return Ok(start);
            }
        }
    }

    /// Waits until git has ended, and fails if it has found an object that it cannot read.
    async fn require_readable(&mut self) -> Result<(), ServeError> {
        let stderr = self.stderr().await;
        if stderr.lines().any(|line| line.starts_with("error: ")) {
            return Err(suspect(&stderr, stderr.clone()));
        }
        Ok(())
    }

    /// Appends to the buffer, and returns the number of bytes.
    async fn read(&mut self) -> io::Result<usize> {
        self.buffer.reserve(CHUNK_BYTES);
        self.stdout.read_buf(&mut self.buffer).await
    }

    fn frames(self) -> impl Stream<Item = Result<Frame<Bytes>, BoxError>> + Send {
        stream::try_unfold(self, |mut reply| async move {
            Ok(reply.chunk().await?.map(|bytes| (Frame::data(bytes), reply)))
        })
    }

    async fn chunk(&mut self) -> Result<Option<Bytes>, BoxError> {
        if self.buffer.is_empty() {
            if self.read().await? == 0 {
                return self.end().await.map(|()| None);
            }
            // git keeps its packs open, and a client checks the one that it gets.
            if self.start != ResponseStart::Pack && self.reading.is_disturbed() {
                return Err("the mirror was removed or replaced during the response".into());
            }
        }
        Ok(Some(self.buffer.split().freeze()))
    }

    /// Fails the response body unless both git and the request body completed.
    async fn end(&mut self) -> Result<(), BoxError> {
        let status = self.process.wait().await?;
        if self.request.is_finished() {
            (&mut self.request).await.map_err(io::Error::other)??;
        }
        if status.success() || self.start == ResponseStart::Refusal && status.code().is_some() {
            return Ok(());
        }
        let stderr = self.stderr().await;
        if self.start == ResponseStart::Preface {
            // The client sees only an empty response.
            tracing::info!(%status, stderr, "git has ended before it answered a fetch");
        }
        Err(format!("git http-backend failed with {status}: {stderr}").into())
    }

    async fn stderr(&mut self) -> String {
        if let Some(stderr) = self.stderr.take() {
            let text = stderr.await.unwrap_or_default();
            self.stderr_text = text.trim().to_owned();
        }
        if !self.stderr_text.is_empty() {
            tracing::debug!(stderr = self.stderr_text, "git http-backend");
        }
        self.stderr_text.clone()
    }
}
