//! Fetches a pack with one request and two programs: `git index-pack`, and `git rev-list` to check that it is complete.
//!
//! `git fetch` takes six programs, a new connection and one more request for the same. It still does all that is unusual: whatever
//! this does not understand before the pack begins is left to it.

use std::{collections::BTreeSet, time::Duration};

use bytes::{Buf, Bytes, BytesMut};
use futures::{
    Stream, StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use http::{Request, Response, StatusCode, header};
use tokio::time::timeout;

use super::{scratch::Scratch, transfer::Transfer};
use crate::{
    provider::{Body, UpdateError, full},
    providers::{
        git::{
            origin::{discovery::VERSION_2, template::url_encoded, upload_pack::REQUEST_TYPE},
            process::program::Outcome,
            protocol::{
                capabilities::Protocol,
                object::ObjectId,
                pack_request::{self, Negotiation, Preface},
                packets::{self, LENGTH_BYTES, Packet},
            },
        },
        origin::{client::chunks, error::OriginError},
    },
};

/// With more bases, git's negotiation sends less than one request with all of them.
const HAVES_MAX: usize = 3_000;
/// The largest length that a packet's four hex digits can express.
const PACKET_BYTES_MAX: usize = 0xffff;

type Chunks = BoxStream<'static, Result<Bytes, UpdateError>>;

/// What a pack may rely on.
#[derive(Clone, Copy)]
pub(super) enum Completeness {
    /// The mirror's objects. A walk from its tips checks that nothing is missing.
    Thin,
    /// Nothing. `git index-pack` checks all links, so only the tips are looked up afterwards, as `git clone` does.
    SelfContained,
}

impl Transfer<'_> {
    /// Fetches `ids` into `scratch`. Returns `None` if `git fetch` has to do it, in a new scratch repository.
    pub(super) async fn receive(
        &self,
        scratch: &Scratch,
        ids: &[ObjectId],
        bases: &BTreeSet<ObjectId>,
    ) -> Result<Option<Outcome>, UpdateError> {
        let Some(response) = self.request_pack(ids, bases).await? else { return Ok(None) };
        match self.pack_in(response).await {
            Ok(pack) => self.store_pack(scratch, pack, ids, Completeness::Thin).await,
            Err(refusal) => Ok(refusal),
        }
    }

    /// Reads a response up to the first bytes of its pack.
    ///
    /// # Errors
    /// The remote's refusal, or `None` if the response is unusual.
    pub(super) async fn pack_in(&self, response: Response<Body>) -> Result<Chunks, Option<Outcome>> {
        let mut packets = Packets::new(response, self.mirrors.stall);
        loop {
            let bytes = packets.next().await.map_err(|_| None)?;
            match packets::first(&bytes).map_or(Preface::Unusual, |(packet, _)| pack_request::preface(packet)) {
                Preface::Continues => {}
                Preface::Pack(data) => {
                    return Ok(stream::iter([Ok(bytes.slice_ref(data))]).chain(packets.pack()).boxed());
                }
                Preface::Refused(message) => return Err(Some(refusal(message))),
                Preface::Unusual => return Err(None),
            }
        }
    }

    /// Stores `pack` in `scratch`. Returns `None` if it is broken, or lacks something that `ids` reach.
    pub(super) async fn store_pack(
        &self,
        scratch: &Scratch,
        pack: Chunks,
        ids: &[ObjectId],
        completeness: Completeness,
    ) -> Result<Option<Outcome>, UpdateError> {
        let program = &self.mirrors.program;
        let option = match completeness {
            Completeness::Thin => "--fix-thin",
            Completeness::SelfContained => "--check-self-contained-and-connected",
        };
        let index = program.command(["index-pack", "--stdin", option], None).at_priority(self.remote.priority);
        match program.feed(scratch.enter(index), pack).await?.checked() {
            Ok(outcome) => Ok(self.is_complete(scratch, ids, completeness).await?.then_some(outcome)),
            Err(error @ UpdateError::NoRoom(_)) => Err(error),
            Err(_) => Ok(None),
        }
    }

    /// Returns whether the repository already has all that `ids` reach.
    pub(super) async fn holds_all(&self, ids: &[ObjectId], bases: &BTreeSet<ObjectId>) -> Result<bool, UpdateError> {
        let _permit = self.mirrors.fetch_permits.acquire().await;
        self.is_complete(&self.scratch(ids, bases).await?, ids, Completeness::Thin).await
    }

    /// Returns whether `scratch` and its mirror have all that `ids` reach.
    async fn is_complete(
        &self,
        scratch: &Scratch,
        ids: &[ObjectId],
        completeness: Completeness,
    ) -> Result<bool, UpdateError> {
        let program = &self.mirrors.program;
        let arguments: &[&str] = match completeness {
            Completeness::Thin => &["rev-list", "--quiet", "--objects", "--stdin", "--not", "--all"],
            Completeness::SelfContained => &["rev-list", "--quiet", "--no-walk", "--stdin"],
        };
        let mut check = scratch.enter(program.command(arguments, None).at_priority(self.remote.priority));
        check.set("GIT_NO_REPLACE_OBJECTS", "1");
        let input = String::from_iter(ids.iter().map(|id| format!("{id}\n")));
        Ok(program.run_with_input(check, input.into()).await?.success)
    }

    /// Returns whether the remote is known to understand the request, and one round of negotiation is likely to do.
    pub(super) fn may_receive(&self, bases: &BTreeSet<ObjectId>) -> bool {
        let is_understood = self.peer.is_some() || self.mirrors.origin.speaks_version_2(self.remote) == Some(true);
        is_understood && (1..=HAVES_MAX).contains(&bases.len())
    }

    async fn request_pack(
        &self,
        ids: &[ObjectId],
        bases: &BTreeSet<ObjectId>,
    ) -> Result<Option<Response<Body>>, UpdateError> {
        let Self { mirrors, remote, context, .. } = *self;
        if let Some((peer, key)) = self.peer {
            let request = Request::post(format!("/{}.git/git-upload-pack", url_encoded(key)));
            let request = request.header(VERSION_2.0, VERSION_2.1).header(header::CONTENT_TYPE, REQUEST_TYPE);
            let Ok(request) = request.body(full(pack_request::encode(ids, bases, Negotiation::Done))) else {
                return Ok(None);
            };
            let response = context.fetch(peer, key, request).await.ok();
            return Ok(response.filter(|response| response.status() == StatusCode::OK));
        }
        let command = pack_request::encode(ids, bases, Negotiation::OneRound);
        let Ok((url, response)) = mirrors.origin.post(remote, &remote.url, Protocol::V2, command).await else {
            return Ok(None);
        };
        match response.status().as_u16() {
            200 => Ok(Some(response)),
            401 | 429 | 502.. => Err(OriginError::from_response(&url, response.status(), response.headers()).into()),
            _ => Ok(None),
        }
    }
}

/// Words a server's refusal as git does.
fn refusal(message: &[u8]) -> Outcome {
    let message = String::from_utf8_lossy(message).replace(char::is_control, " ");
    Outcome { success: false, stdout: String::new(), stderr: format!("fatal: remote error: {message}\n") }
}

/// Splits a response into packets.
struct Packets {
    chunks: Chunks,
    buffer: BytesMut,
    /// How long the response may pause.
    stall: Duration,
}

impl Packets {
    fn new(response: Response<Body>, stall: Duration) -> Self {
        Self { chunks: chunks(response.into_body()), buffer: BytesMut::new(), stall }
    }

    /// Returns the next packet, with its length prefix.
    async fn next(&mut self) -> Result<Bytes, UpdateError> {
        let failed = |why: &str| UpdateError::Unavailable(format!("the response with the pack {why}"));
        loop {
            if let Some((_, rest)) = packets::first(&self.buffer) {
                let length = self.buffer.len() - rest.len();
                return Ok(self.buffer.split_to(length).freeze());
            }
            if self.buffer.len() > PACKET_BYTES_MAX {
                return Err(failed("is malformed"));
            }
            let chunk = timeout(self.stall, self.chunks.try_next()).await.map_err(|_| failed("has stalled"))??;
            self.buffer.extend_from_slice(&chunk.ok_or_else(|| failed("ends early"))?);
        }
    }

    /// Streams the rest of the pack. A fatal message ends it, so that `git index-pack` fails.
    fn pack(self) -> impl Stream<Item = Result<Bytes, UpdateError>> + Send {
        stream::try_unfold(self, |mut packets| async move {
            loop {
                let mut bytes = packets.next().await?;
                match packets::first(&bytes) {
                    Some((Packet::Data([1, ..]), _)) => {
                        bytes.advance(LENGTH_BYTES + 1);
                        return Ok(Some((bytes, packets)));
                    }
                    Some((Packet::Data([2, ..]), _)) => {}
                    _ => return Ok(None),
                }
            }
        })
    }
}
