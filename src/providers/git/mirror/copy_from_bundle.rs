//! Seeds the copy of a large mirror from a bundle, read in parallel from all peers that have it. They run no git
//! process.

use std::{future::ready, path::Path, sync::Arc, time::Duration};

use bytes::BytesMut;
use futures::{FutureExt, StreamExt, TryStreamExt, future::join_all, stream};
use headers::{ContentLength, ETag, HeaderMapExt, IfMatch};
use http::{Method, Request, StatusCode, header};
use http_body_util::BodyExt;

use super::{
    inspect::LISTING_BYTES_MAX,
    store::{Mirrors, path_text},
};
use crate::{
    key::{Key, NodeName},
    provider::{UpdateContext, UpdateError, empty},
    providers::{
        git::{origin::template::url_encoded, protocol::object::Format, serve::bundle::write_record},
        parts::multi_source::{self, FetchRange},
        programs::Priority,
    },
};

/// How many peers are asked for their bundle, and the timeout for that request.
const PEERS_MAX: usize = 8;
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// A bundle, and the peers that have it.
struct Offer {
    etag: ETag,
    bytes: u64,
    holders: Vec<NodeName>,
}

impl Mirrors {
    /// Unpacks a peer's bundle of `key` into `folder`. Returns `false` if no peer has a large one.
    ///
    /// # Errors
    /// The bundle is truncated or corrupt.
    pub(crate) async fn unpack_peer_bundle(
        &self,
        key: &Key,
        folder: &Path,
        priority: Priority,
        context: &UpdateContext,
    ) -> Result<bool, UpdateError> {
        let Some(Offer { etag, bytes, holders }) = offered(key, context).await else { return Ok(false) };
        tracing::debug!(%key, bytes, holders = holders.len(), "copying from a bundle");
        context.expect_bytes(bytes);
        let mut parts = multi_source::read(holders, bytes, parts_of(key, etag, context));
        let mut head = BytesMut::new();
        let end = loop {
            let Some(part) = parts.try_next().await? else { return Err(unusable("ends before its pack")) };
            head.extend_from_slice(&part);
            match head.windows(2).position(|two| two == b"\n\n") {
                Some(at) => break at + 2,
                None if head.len() > LISTING_BYTES_MAX + part.len() => return Err(unusable("has no pack")),
                None => {}
            }
        };
        let begin = head.split_off(end).freeze();
        let text = String::from_utf8(head.to_vec()).map_err(|_| unusable("has names that are not UTF-8"))?;
        let references: Vec<(&str, &str)> = text.lines().filter_map(|line| line.split_once(' ')).collect();
        let named = references.iter().filter(|(id, name)| Format::of(id).is_some() && name.starts_with("refs/"));
        let packed: String = named.clone().map(|(id, name)| format!("{id} {name}\n")).collect();
        let format = named.clone().find_map(|(id, _)| Format::of(id)).ok_or_else(|| unusable("has no references"))?;
        self.init(folder, format).await?;
        // Check connectivity, as a clone does.
        let path = path_text(folder)?;
        let check = "--check-self-contained-and-connected";
        let unpack =
            self.program.command(["--git-dir", &path, "index-pack", "--stdin", check], None).at_priority(priority);
        let unpacked = self.program.feed(unpack, stream::once(ready(Ok(begin))).chain(parts)).await?.checked()?;
        let hash = unpacked.stdout.trim().rsplit('\t').next().unwrap_or_default().to_owned();
        let folder = folder.to_owned();
        let written = self.store.durable.run(move |durable| {
            durable.write_new(&folder.join("packed-refs"), packed.as_bytes())?;
            write_record(durable, &folder, &hash, text.as_bytes())
        });
        written.await?;
        Ok(true)
    }
}

fn unusable(reason: &str) -> UpdateError {
    UpdateError::Unavailable(format!("the bundle {reason}"))
}

fn request(key: &Key, method: Method) -> http::request::Builder {
    Request::builder().method(method).uri(format!("/{}.git/info/bundle", url_encoded(key)))
}

/// Finds the first peer with a large bundle, and all peers with the same one.
async fn offered(key: &Key, context: &UpdateContext) -> Option<Offer> {
    let ask = |peer: &NodeName| {
        let peer = peer.clone();
        let request = request(key, Method::HEAD).body(empty()).expect("a valid path");
        async move {
            let response = tokio::time::timeout(PROBE_TIMEOUT, context.fetch(&peer, key, request)).await.ok()?.ok()?;
            let etag = response.headers().typed_get::<ETag>()?;
            let bytes = response.headers().typed_get::<ContentLength>()?.0;
            (response.status() == StatusCode::OK).then_some((peer, etag, bytes))
        }
    };
    let answers = join_all(context.peers().iter().take(PEERS_MAX).map(ask)).await;
    let large = answers.into_iter().flatten().filter(|(_, _, bytes)| *bytes >= multi_source::BYTES_MIN);
    let large: Vec<(NodeName, ETag, u64)> = large.collect();
    let (_, etag, bytes) = large.first()?.clone();
    let holders = large.into_iter().filter(|(_, other, _)| *other == etag).map(|(holder, ..)| holder).collect();
    Some(Offer { etag, bytes, holders })
}

/// Returns a function that requests a range of the bundle.
fn parts_of(key: &Key, etag: ETag, context: &UpdateContext) -> FetchRange {
    let key = key.clone();
    let context = context.clone();
    Arc::new(move |holder, range| {
        let key = key.clone();
        let context = context.clone();
        let length = range.end - range.start;
        let asked = format!("bytes={}-{}", range.start, range.end - 1);
        let mut request = request(&key, Method::GET).header(header::RANGE, asked).body(empty()).expect("a valid path");
        request.headers_mut().typed_insert(IfMatch::from(etag.clone()));
        async move {
            let broken = |error: &dyn std::fmt::Display| UpdateError::Unavailable(format!("{holder}: {error}"));
            let response = context.fetch(&holder, &key, request).await.map_err(|error| broken(&error))?;
            if response.status() != StatusCode::PARTIAL_CONTENT {
                return Err(broken(&response.status()));
            }
            let mut body = response.into_body();
            let mut part = BytesMut::new();
            while let Some(frame) = body.frame().await {
                part.extend_from_slice(&frame.map_err(|error| broken(&error))?.into_data().unwrap_or_default());
                if part.len() as u64 > length {
                    break;
                }
            }
            if part.len() as u64 == length { Ok(part.freeze()) } else { Err(broken(&"a range has the wrong length")) }
        }
        .boxed()
    })
}
