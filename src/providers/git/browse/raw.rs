//! `raw/REV/PATH`: the content of a file. Its media type is never one that a browser would render or run.

use std::sync::Arc;

use bytes::Bytes;
use futures::stream;
use headers::ETag;
use http::{Response, StatusCode, header};
use tokio::io::{AsyncBufReadExt, AsyncReadExt};

use super::{
    command::{CHUNK_BYTES, Command},
    error::Result,
    query::{Query, encode},
    repo::{Location, Repo, streamed},
    response::{BINARY, TEXT, conditional, typed},
};
use crate::{
    provider::{Body, Unchecked, empty, header_names::INTERNAL_REDIRECT},
    providers::{
        git::{
            lfs::pointer::{OBJECTS, Pointer},
            protocol::object::ObjectInfo,
        },
        parts::{Validators, head_of},
    },
};

/// Larger files are unpacked into the pack cache, so that slow clients hold no memory and ranges are cheap.
const IN_MEMORY_BYTES_MAX: u64 = 1 << 20;
/// As in git, a file is binary if it has a NUL within this many bytes.
const SNIFF_BYTES: usize = 8_000;

pub(super) struct Options {
    resolve_lfs: bool,
}

impl Options {
    pub(super) fn parse(query: &mut Query<'_>) -> Result<Self> {
        Ok(Self { resolve_lfs: query.flag("lfs")?.unwrap_or(true) })
    }
}

pub(super) async fn respond(repo: &Arc<Repo>, at: &Location, options: Options) -> Result<Response<Body>> {
    let blob = repo.file(at).await?;
    let etag = format!("\"{}\"", blob.id).parse().expect("hexadecimal digits in quotes are a tag");
    if blob.size > IN_MEMORY_BYTES_MAX {
        return large(repo, blob, etag).await;
    }
    let content = repo.content(blob.id).await?;
    if let Some(pointer) = Pointer::in_file(&content).filter(|_| options.resolve_lfs) {
        let location = format!("/{}{OBJECTS}{pointer}", encode(repo.key.as_str().as_bytes()));
        let redirect = Response::builder().status(StatusCode::TEMPORARY_REDIRECT).header(header::LOCATION, location);
        return Ok(redirect.header(INTERNAL_REDIRECT, "?1").body(empty()).expect("the location is percent-encoded"));
    }
    let media_type = if content[..content.len().min(SNIFF_BYTES)].contains(&0) { BINARY } else { TEXT };
    Ok(conditional(&repo.request, typed(Response::new(content), media_type), etag))
}

async fn large(repo: &Arc<Repo>, blob: ObjectInfo, etag: ETag) -> Result<Response<Body>> {
    let (mut response, range) = head_of(&repo.request, Validators { size: blob.size, etag, modified: None });
    if let Some(range) = range {
        let content = repo.share(&format!("blob {}", blob.id), unpack(repo.clone(), blob)).range(range).await?;
        if !content.status().is_success() {
            return Ok(content);
        }
        *response.body_mut() = content.into_body();
        // A range can end before git reaches the checksum.
        response.extensions_mut().insert(Unchecked);
    }
    Ok(typed(response, BINARY))
}

/// Streams a blob. The last chunk is withheld until git has exited, so a damaged blob never arrives complete.
async fn unpack(repo: Arc<Repo>, blob: ObjectInfo) -> Result<Response<Body>> {
    let running = repo.start(Command::new(["cat-file", "blob"], blob.id)).await?;
    Ok(Response::new(streamed(stream::try_unfold(Some(running), |running| async move {
        let Some((mut job, mut stdout)) = running else { return Ok(None) };
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        (&mut stdout).take(CHUNK_BYTES as u64).read_to_end(&mut chunk).await?;
        let running =
            if stdout.fill_buf().await?.is_empty() { job.finish().await.map(|()| None)? } else { Some((job, stdout)) };
        Ok(Some((Bytes::from(chunk), running)))
    }))))
}
