//! Updates a key from its source or from peers.
//!
//! The commit is the last step, so a failure leaves the old copy in place.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use bytes::{Bytes, BytesMut};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use http::{Request, StatusCode, header, request};
use http_body_util::BodyExt;

use super::respond::{SEPARATOR, WITH_CONTENT};
use super::{
    cache::Draft,
    content::{Content, Metadata, Representation},
    head::{announced_head, head_of},
    manifest::{Manifest, Object},
    setup::Files,
    source::Source,
};
use crate::{
    fs::PIECE_BYTES,
    key::{Key, NodeName},
    provider::{
        AtLeast, Body, DataVersion, ScrubThrottle, UpdateContext, UpdateError, VALIDATION, VERSION,
        deny::encode_header,
        empty,
        header_names::{DENIED, DOCUMENT, REMOVED},
        tier::OriginCall,
    },
    providers::{
        origin::hedge,
        parts::{
            Expected, STREAM_AFTER, is_intact,
            multi_source::{self, FetchRange},
        },
    },
    util::header::header_value,
};

/// The number of concurrent downloads for one key.
const CONCURRENT_READS: usize = 8;
/// The size limit of a peer's manifest: a million objects with ordinary names.
const MANIFEST_BYTES_MAX: usize = 512 << 20;

/// The existing local copy.
#[derive(Default)]
struct Held {
    manifest: Option<Arc<Manifest>>,
    contents: BTreeSet<String>,
}

impl Held {
    /// Returns the object at `path`, if its blob is intact.
    fn object(&self, path: &str) -> Option<&Object> {
        let object = self.manifest.as_ref()?.objects.get(path)?;
        self.contents.contains(&object.sha256).then_some(object)
    }

    /// Returns whether exactly `objects` are held, and intact.
    fn is(&self, objects: &BTreeMap<String, Object>) -> bool {
        self.manifest.as_ref().is_some_and(|held| held.objects == *objects)
            && objects.values().all(|object| self.contents.contains(&object.sha256))
    }
}

impl Object {
    /// Describes an object by its headers. The hash is a placeholder: it is only used if the source has no strong `ETag`.
    pub(super) fn announced(name: &Key, metadata: Metadata, representation: Representation) -> Self {
        let Metadata { size, modified, validator } = metadata;
        let content_type = content_type(name, &representation);
        let headers = representation.headers;
        let size = size.unwrap_or(0);
        let sha256 = "0".repeat(64);
        Self { size, sha256, modified, content_type, validator, sums: String::new(), headers }
    }

    pub(super) fn metadata(&self) -> Metadata {
        Metadata { size: Some(self.size), modified: self.modified, validator: self.validator.clone() }
    }
}

impl Files {
    async fn held(&self, key: &Key, context: &UpdateContext) -> Result<Held, UpdateError> {
        self.cache.forget(key);
        match self.cache.manifest(key).await? {
            Some(manifest) if context.is_damaged() => {
                let intact = self.cache.intact(key, &manifest, &ScrubThrottle::unlimited()).await?;
                Ok(Held { contents: intact.into_keys().collect(), manifest: Some(manifest) })
            }
            Some(manifest) => {
                Ok(Held { contents: self.cache.contents(key, &manifest).await?, manifest: Some(manifest) })
            }
            None => Ok(Held::default()),
        }
    }

    /// Fetches `key` from the source.
    pub(super) async fn fetch_from_source(&self, key: &Key, context: &UpdateContext) -> Result<(), UpdateError> {
        let held = self.held(key, context).await?;
        let draft = Draft::new(&self.cache.store);
        let objects = self
            .objects(key, &held, &draft, context)
            .await
            .map_err(|error| self.resolve(error, held.manifest.is_some()))?;
        self.commit_if_changed(key, &held, draft, objects, context).await
    }

    /// Returns the mark of a held object that its origin has removed. `Some(None)` is an object without one.
    pub(crate) async fn removal(&self, key: &Key) -> Option<Option<String>> {
        let manifest = self.cache.manifest(key).await.ok()??;
        let headers = &manifest.objects.get("")?.headers;
        Some(headers.get(REMOVED.as_str()).filter(|_| !headers.contains_key(DENIED.as_str())).cloned())
    }

    /// Returns the version of a held object, if it is marked with this denial.
    pub(crate) async fn denied_version(&self, key: &Key, reason: &str) -> Option<DataVersion> {
        let manifest = self.cache.manifest(key).await.ok()??;
        (*manifest.objects.get("")?.headers.get(DENIED.as_str())? == encode_header(reason)).then_some(manifest.data)
    }

    /// Stores that `origin` has removed or denied the object, as a new version that replicas copy like any other.
    pub(crate) async fn mark_removed(
        &self,
        key: &Key,
        origin: &str,
        denial: Option<&str>,
        context: &UpdateContext,
    ) -> Result<(), UpdateError> {
        let held = self.held(key, context).await?;
        let mut object = held.object("").ok_or(UpdateError::NotFound)?.clone();
        object.headers.insert(REMOVED.to_string(), origin.to_owned());
        object.headers.remove(DENIED.as_str());
        object.headers.extend(denial.map(|reason| (DENIED.to_string(), encode_header(reason))));
        // If it returns unchanged, that is a change too.
        object.validator.clear();
        self.commit_if_changed(key, &held, Draft::new(&self.cache.store), [(String::new(), object)].into(), context)
            .await
    }

    /// Succeeds if the source has `key`, without downloading it.
    pub(super) async fn probe_source(&self, key: &Key) -> Result<(), UpdateError> {
        if self.is_prefix(key) && !self.source.list(key).await?.is_empty() {
            return Ok(());
        }
        let manifest = self.cache.manifest(key).await?;
        match manifest.as_ref().and_then(|manifest| manifest.objects.get("")) {
            Some(held) => self.source.read_if_changed(key, &held.metadata()).await.map(drop),
            None => self.source.describe(key).await.map(drop),
        }
    }

    /// Returns the current objects of `key`, and downloads those that changed into `draft`.
    async fn objects(
        &self,
        key: &Key,
        held: &Held,
        draft: &Draft,
        context: &UpdateContext,
    ) -> Result<BTreeMap<String, Object>, UpdateError> {
        let listed = if self.is_prefix(key) { self.source.list(key).await? } else { BTreeMap::new() };
        if listed.is_empty() {
            return Ok([(String::new(), self.object(key, held.object(""), draft, context).await?)].into());
        }
        let reads = stream::iter(listed).map(|(path, metadata)| async move {
            if let Some(object) = held.object(&path).filter(|object| metadata.matches(&object.metadata())) {
                return Ok(Some((path, object.clone())));
            }
            let name = Key::new(format!("{key}/{path}")).expect("a listing has only valid names");
            match self.object(&name, None, draft, context).await {
                // One object that was deleted after the listing does not mean that the key is gone.
                Err(UpdateError::NotFound) => Ok(None),
                result => result.map(|object| Some((path, object))),
            }
        });
        let objects: Vec<_> = reads.buffer_unordered(CONCURRENT_READS).try_collect().await?;
        let objects: BTreeMap<_, _> = objects.into_iter().flatten().collect();
        if objects.is_empty() {
            return Err(UpdateError::Unavailable(format!(
                "the origin lists objects below {key} but serves none of them"
            )));
        }
        Ok(objects)
    }

    /// Downloads one object, unless `held` is still current. If the origin replaces it during the download, that starts over once.
    async fn object(
        &self,
        name: &Key,
        held: Option<&Object>,
        draft: &Draft,
        context: &UpdateContext,
    ) -> Result<Object, UpdateError> {
        match self.download_object(name, held, draft, context).await {
            Err(error) if hedge::is_replaced(&error) => self.download_object(name, held, draft, context).await,
            result => result,
        }
    }

    async fn download_object(
        &self,
        name: &Key,
        held: Option<&Object>,
        draft: &Draft,
        context: &UpdateContext,
    ) -> Result<Object, UpdateError> {
        let Some(Content { metadata, representation, bytes }) = Box::pin(self.download(name, held, context)).await?
        else {
            return Ok(held.expect("only a held object can be unchanged").clone());
        };
        context.expect_bytes(metadata.size.unwrap_or(0));
        let bytes = bytes.inspect_ok(|chunk| context.note_chunk(chunk.len()));
        let size = metadata.size;
        let mut object = Object::announced(name, metadata.clone(), representation);
        context.note_download(object.content_type.clone());
        let known = object.clone();
        let upstream = OriginCall::upstream_age();
        let incoming = self.incoming.begin(name, size, move |request| {
            // A document is rewritten as a whole, and clients need its `ETag`.
            let mut head =
                announced_head(request, &known, size)?.filter(|_| !known.headers.contains_key(DOCUMENT.as_str()));
            if let Some((response, _)) = &mut head {
                upstream.mark(response.headers_mut());
            }
            Ok(head)
        });
        let written = Box::pin(draft.write(bytes, Expected { size, sha256: None }, Some(&incoming)));
        let written = incoming.offer_after(STREAM_AFTER, context, written).await?;
        let _ = draft.download.set((name.clone(), incoming));
        if matches!(self.source, Source::Directory { .. }) && self.source.describe(name).await?.0 != metadata {
            return Err(UpdateError::Unavailable(format!("{name} changed while it was read")));
        }
        object.sha256 = written.sha256;
        object.size = written.size;
        object.sums = written.sums;
        Ok(object)
    }

    /// Commits if anything changed.
    async fn commit_if_changed(
        &self,
        key: &Key,
        held: &Held,
        mut draft: Draft,
        objects: BTreeMap<String, Object>,
        context: &UpdateContext,
    ) -> Result<(), UpdateError> {
        let mut manifest = Manifest::new(key.clone(), objects);
        manifest.data = context.version(manifest.version());
        if held.is(&manifest.objects) {
            self.cache.renew(key, manifest.data).await?;
            context.report_changed(false);
            tracing::debug!(%key, "nothing changed");
            return Ok(());
        }
        let own = draft.download.take().filter(|(name, _)| name == key).zip(manifest.objects.get("").cloned());
        draft.is_download = own.is_some();
        let version = manifest.data;
        let commit = Box::pin(self.cache.commit(draft, manifest));
        match own.zip(self.commit_wait) {
            Some((((_, incoming), object), wait)) => {
                let stale = OriginCall::upstream_age().stale;
                incoming.describe(move |request| {
                    let mut head = head_of(request, &object)?;
                    head.0.headers_mut().insert(VERSION, AtLeast::Version(version).to_value());
                    // The version has the age of an upstream tier's copy. No validation can add why it is stale yet.
                    head.0.headers_mut().extend(stale.clone().map(|reason| (VALIDATION, reason)));
                    Ok(Some(head))
                });
                incoming.offer_after(wait, context, commit).await?;
            }
            None => commit.await?,
        }
        context.report_changed(true);
        Ok(())
    }

    /// Copies `key` from the first peer that succeeds, and large blobs from several at once. Blobs already received
    /// from a failed peer are reused.
    pub(super) async fn copy_from_peers(&self, key: &Key, context: &UpdateContext) -> Result<(), UpdateError> {
        let held = self.held(key, context).await?;
        let draft = Draft::new(&self.cache.store);
        let mut reasons = Vec::new();
        for peer in context.peers() {
            match copy_from(key, peer, context, &held, &draft).await {
                Ok(manifest) => return self.commit_if_changed(key, &held, draft, manifest.objects, context).await,
                // The disk failed, not the peer.
                Err(error @ (UpdateError::NoRoom(_) | UpdateError::Failed(_))) => return Err(error),
                Err(error) => reasons.push(format!("{peer}: {error}")),
            }
        }
        Err(UpdateError::Unavailable(format!("cannot copy from any peer: {}", reasons.join("; "))))
    }
}

async fn copy_from(
    key: &Key,
    peer: &NodeName,
    context: &UpdateContext,
    held: &Held,
    draft: &Draft,
) -> Result<Manifest, UpdateError> {
    let path = if held.contents.is_empty() { WITH_CONTENT } else { "/manifest" };
    let mut body = send(key, peer, context, get(path), StatusCode::OK).await?;
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        bytes.extend_from_slice(&frame.map_err(unavailable)?.into_data().unwrap_or_default());
        if bytes.len() > MANIFEST_BYTES_MAX {
            return Err(UpdateError::Unavailable("the manifest is too large".to_owned()));
        }
    }
    let mut bytes = Bytes::from(bytes);
    let mut inline = memchr::memchr(SEPARATOR, &bytes).map(|at| bytes.split_off(at).slice(1..));
    let manifest = Manifest::parse(&bytes, key).map_err(UpdateError::Unavailable)?;
    let wanted: BTreeMap<&str, u64> = manifest.objects.values().map(|o| (o.sha256.as_str(), o.size)).collect();
    let mut missing = Vec::new();
    for (sha256, size) in wanted {
        if !held.contents.contains(sha256) && !draft.has(sha256).await {
            missing.push((sha256, size));
        }
    }
    context.expect_bytes(missing.iter().map(|(_, size)| size).sum());
    if inline.is_some() {
        // The updater checks the announced size when the update waits, and has to do so before the commit.
        tokio::task::yield_now().await;
    }
    for (sha256, size) in missing {
        let expected = Expected { size: Some(size), sha256: Some(sha256) };
        if let Some(content) = inline.take() {
            draft.write(stream::iter([Ok(content)]), expected, None).await?;
            continue;
        }
        if size >= multi_source::BYTES_MIN && context.peers().len() > 1 {
            let holders = [peer].into_iter().chain(context.peers().iter().filter(|other| *other != peer)).cloned();
            let sums = manifest.object_of(sha256).map(|object| object.sums.clone()).unwrap_or_default();
            let parts = multi_source::read(holders.collect(), size, parts_of(key, sha256, sums, context));
            match draft.write(parts, expected, None).await {
                // The peer that has sent the manifest may still have the content.
                Err(UpdateError::Unavailable(reason)) => tracing::debug!(%key, reason, "falling back to a single peer"),
                written => {
                    written?;
                    continue;
                }
            }
        }
        let body = send(key, peer, context, get(&format!("/contents/{sha256}")), StatusCode::OK).await?;
        let bytes = http_body_util::BodyDataStream::new(body).map_err(unavailable).map_ok(Bytes::from);
        draft.write(bytes, expected, None).await?;
    }
    Ok(manifest)
}

/// Returns a function that fetches and verifies one range of a blob.
fn parts_of(key: &Key, sha256: &str, sums: String, context: &UpdateContext) -> FetchRange {
    let key = key.clone();
    let path = format!("/contents/{sha256}");
    let sums = Arc::<str>::from(sums);
    let context = context.clone();
    Arc::new(move |holder, range| {
        let key = key.clone();
        let sums = sums.clone();
        let context = context.clone();
        let request = get(&path).header(header::RANGE, format!("bytes={}-{}", range.start, range.end - 1));
        async move {
            let body = send(&key, &holder, &context, request, StatusCode::PARTIAL_CONTENT).await?;
            verified_range(body, &sums, range).await
        }
        .boxed()
    })
}

async fn verified_range(mut body: Body, sums: &str, range: Range<u64>) -> Result<Bytes, UpdateError> {
    let length = usize::try_from(range.end - range.start).expect("a part fits into memory");
    let mut part = BytesMut::with_capacity(length);
    while let Some(frame) = body.frame().await {
        part.extend_from_slice(&frame.map_err(unavailable)?.into_data().unwrap_or_default());
        if part.len() > length {
            break;
        }
    }
    let mut pieces = (range.start / PIECE_BYTES..).zip(part.chunks(PIECE_BYTES as usize));
    if part.len() != length || !pieces.all(|(number, piece)| is_intact(sums, number, piece)) {
        return Err(UpdateError::Unavailable("checksum mismatch in a downloaded range".to_owned()));
    }
    Ok(part.freeze())
}

/// Returns a request for `path`.
fn get(path: &str) -> request::Builder {
    Request::builder().uri(path)
}

async fn send(
    key: &Key,
    peer: &NodeName,
    context: &UpdateContext,
    request: request::Builder,
    expected: StatusCode,
) -> Result<Body, UpdateError> {
    let request = request.body(empty()).expect("these paths are valid");
    let path = request.uri().path().to_owned();
    let response = context.fetch(peer, key, request).await.map_err(unavailable)?;
    if response.status() != expected {
        return Err(UpdateError::Unavailable(format!("GET {path} returned {}", response.status())));
    }
    Ok(response.into_body())
}

fn unavailable(error: impl std::fmt::Display) -> UpdateError {
    UpdateError::Unavailable(error.to_string())
}

/// Returns the source's content type if it is specific, otherwise the one that the name suggests.
fn content_type(name: &Key, representation: &Representation) -> String {
    let vague = |text: &&String| !representation.is_exact && text.ends_with("/octet-stream");
    let valid = |text: &&String| header_value(text).is_ok();
    match representation.content_type.as_ref().filter(valid).filter(|text| !vague(text)) {
        Some(text) => text.clone(),
        None => mime_guess::from_path(name.as_str()).first_or_octet_stream().essence_str().to_owned(),
    }
}
