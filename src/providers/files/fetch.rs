//! Bringing a key up to date, from its source or from another node.
//!
//! Both end in a commit of the cache, so any failure before it leaves the old copy.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use bytes::{Bytes, BytesMut};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use http::{Request, StatusCode, header, request};
use http_body_util::BodyExt;

use super::{
    cache::Draft,
    content::{Content, Metadata, Representation},
    head::head_of,
    manifest::{Manifest, Object},
    setup::Files,
    source::Source,
};
use crate::{
    durable::PIECE_BYTES,
    key::{Key, NodeName},
    provider::{Body, ScrubThrottle, UpdateContext, UpdateError, empty},
    providers::{
        parts::{
            Expected, is_sound,
            several::{self, Ask},
        },
        versions::settle_version,
    },
};

/// Objects of one key that are read at a time.
const READS_AT_ONCE: usize = 8;
/// Longest manifest that is accepted from a peer: a million objects with ordinary names.
const MANIFEST_BYTES_MAX: usize = 512 << 20;

/// The copy that is held already.
#[derive(Default)]
struct Held {
    manifest: Option<Arc<Manifest>>,
    contents: BTreeSet<String>,
}

impl Held {
    /// The object at `path`, if it is whole on disk.
    fn object(&self, path: &str) -> Option<&Object> {
        let object = self.manifest.as_ref()?.objects.get(path)?;
        self.contents.contains(&object.sha256).then_some(object)
    }

    /// Whether everything is held just as in `objects`.
    fn is(&self, objects: &BTreeMap<String, Object>) -> bool {
        self.manifest.as_ref().is_some_and(|held| held.objects == *objects)
            && objects.values().all(|object| self.contents.contains(&object.sha256))
    }
}

impl Object {
    fn metadata(&self) -> Metadata {
        Metadata { size: Some(self.size), modified: self.modified, validator: self.validator.clone() }
    }
}

impl Files {
    async fn held(&self, key: &Key, context: &UpdateContext) -> Result<Held, UpdateError> {
        self.cache.forget(key);
        match self.cache.manifest(key).await? {
            Some(manifest) if context.is_damaged() => {
                let sound = self.cache.sound(key, &manifest, &ScrubThrottle::unlimited()).await?;
                Ok(Held { contents: sound.into_keys().collect(), manifest: Some(manifest) })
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
        let draft = self.cache.draft()?;
        let objects = self
            .objects(key, &held, &draft, context)
            .await
            .map_err(|error| self.resolve(error, held.manifest.is_some()))?;
        self.settle(key, &held, draft, objects, context).await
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
        let objects: Vec<_> = reads.buffer_unordered(READS_AT_ONCE).try_collect().await?;
        let objects: BTreeMap<_, _> = objects.into_iter().flatten().collect();
        if objects.is_empty() {
            return Err(UpdateError::Unavailable(format!(
                "the origin lists objects below {key} but serves none of them"
            )));
        }
        Ok(objects)
    }

    /// Downloads one object, unless `held` is still current.
    async fn object(
        &self,
        name: &Key,
        held: Option<&Object>,
        draft: &Draft,
        context: &UpdateContext,
    ) -> Result<Object, UpdateError> {
        let Content { metadata, representation, bytes } = match held {
            Some(held) => match self.source.read_if_changed(name, &held.metadata()).await? {
                Some(content) => content,
                None => return Ok(held.clone()),
            },
            None => self.source.read(name).await?,
        };
        context.expect_bytes(metadata.size.unwrap_or(0));
        let bytes = bytes.inspect_ok(|chunk| context.note_progress(chunk.len() as u64));
        let content_type = content_type(name, &representation);
        let headers = representation.headers;
        let Metadata { size, modified, validator } = metadata.clone();
        // The hash matters only where the source has no tag.
        let (sha256, announced) = ("0".repeat(64), size.unwrap_or(0));
        let mut object =
            Object { size: announced, sha256, modified, content_type, validator, sums: String::new(), headers };
        let incoming = (size.is_some() && object.has_strong_tag()).then(|| {
            let known = object.clone();
            self.incoming.begin(name, move |request| head_of(request, &known))
        });
        let written = draft.write(bytes, Expected { size, sha256: None }, incoming.as_ref()).await?;
        if let Some(incoming) = incoming {
            incoming.end(written.size);
        }
        if matches!(self.source, Source::Directory { .. }) && self.source.describe(name).await?.0 != metadata {
            return Err(UpdateError::Unavailable(format!("{name} changed while it was read")));
        }
        (object.sha256, object.size, object.sums) = (written.sha256, written.size, written.sums);
        Ok(object)
    }

    /// Commits if anything changed.
    async fn settle(
        &self,
        key: &Key,
        held: &Held,
        draft: Draft,
        objects: BTreeMap<String, Object>,
        context: &UpdateContext,
    ) -> Result<(), UpdateError> {
        let manifest = Manifest::new(key.clone(), objects);
        let version = context.version(manifest.version());
        if held.is(&manifest.objects) {
            let slot = self.cache.shelf.slot(key);
            self.cache.shelf.durable.run(move |durable| settle_version(durable, &slot, version)).await?;
            context.report_changed(false);
            tracing::debug!(%key, "nothing changed");
            return Ok(());
        }
        self.cache.commit(key, draft, manifest, version).await?;
        context.report_changed(true);
        Ok(())
    }

    /// Copies `key` from the first peer that has it whole, and large contents from several at once. A content that one
    /// peer gave is not requested from the next.
    pub(super) async fn copy_from_peers(&self, key: &Key, context: &UpdateContext) -> Result<(), UpdateError> {
        let held = self.held(key, context).await?;
        let draft = self.cache.draft()?;
        let mut reasons = Vec::new();
        for peer in context.peers() {
            match gather(key, peer, context, &held, &draft).await {
                Ok(manifest) => return self.settle(key, &held, draft, manifest.objects, context).await,
                // The disk failed, not the peer.
                Err(error @ (UpdateError::NoRoom(_) | UpdateError::Failed(_))) => return Err(error),
                Err(error) => reasons.push(format!("{peer}: {error}")),
            }
        }
        Err(UpdateError::Unavailable(format!("no peer could be copied from: {}", reasons.join("; "))))
    }
}

async fn gather(
    key: &Key,
    peer: &NodeName,
    context: &UpdateContext,
    held: &Held,
    draft: &Draft,
) -> Result<Manifest, UpdateError> {
    let mut body = ask(key, peer, context, get("/manifest"), StatusCode::OK).await?;
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        bytes.extend_from_slice(&frame.map_err(broken)?.into_data().unwrap_or_default());
        if bytes.len() > MANIFEST_BYTES_MAX {
            return Err(UpdateError::Unavailable("the manifest is too long".to_owned()));
        }
    }
    let manifest = Manifest::parse(&bytes, key).map_err(UpdateError::Unavailable)?;
    let wanted: BTreeMap<&str, u64> = manifest.objects.values().map(|o| (o.sha256.as_str(), o.size)).collect();
    let missing = wanted.into_iter().filter(|(sha256, _)| !held.contents.contains(*sha256) && !draft.has(sha256));
    let missing: Vec<_> = missing.collect();
    context.expect_bytes(missing.iter().map(|(_, size)| size).sum());
    for (sha256, size) in missing {
        let expected = Expected { size: Some(size), sha256: Some(sha256) };
        if size >= several::BYTES_MIN && context.peers().len() > 1 {
            let holders = [peer].into_iter().chain(context.peers().iter().filter(|other| *other != peer)).cloned();
            let sums = manifest.object_of(sha256).map(|object| object.sums.clone()).unwrap_or_default();
            let parts = several::read(holders.collect(), size, parts_of(key, sha256, sums, context));
            match draft.write(parts, expected, None).await {
                // A peer of an earlier version sends no parts.
                Err(UpdateError::Unavailable(reason)) => tracing::debug!(%key, reason, "read from one peer alone"),
                written => {
                    written?;
                    continue;
                }
            }
        }
        let body = ask(key, peer, context, get(&format!("/contents/{sha256}")), StatusCode::OK).await?;
        let bytes = http_body_util::BodyDataStream::new(body).map_err(broken).map_ok(Bytes::from);
        draft.write(bytes, expected, None).await?;
    }
    Ok(manifest)
}

/// Requests parts of a content, and compares them with its checksums.
fn parts_of(key: &Key, sha256: &str, sums: String, context: &UpdateContext) -> Ask {
    let (key, path, sums, context) =
        (key.clone(), format!("/contents/{sha256}"), Arc::<str>::from(sums), context.clone());
    Arc::new(move |holder, range| {
        let (key, sums, context) = (key.clone(), sums.clone(), context.clone());
        let request = get(&path).header(header::RANGE, format!("bytes={}-{}", range.start, range.end - 1));
        async move {
            let body = ask(&key, &holder, &context, request, StatusCode::PARTIAL_CONTENT).await?;
            whole_part(body, &sums, range).await
        }
        .boxed()
    })
}

async fn whole_part(mut body: Body, sums: &str, range: Range<u64>) -> Result<Bytes, UpdateError> {
    let length = usize::try_from(range.end - range.start).expect("a part fits into memory");
    let mut part = BytesMut::with_capacity(length);
    while let Some(frame) = body.frame().await {
        part.extend_from_slice(&frame.map_err(broken)?.into_data().unwrap_or_default());
        if part.len() > length {
            break;
        }
    }
    let mut pieces = (range.start / PIECE_BYTES..).zip(part.chunks(PIECE_BYTES as usize));
    if part.len() != length || !pieces.all(|(number, piece)| is_sound(sums, number, piece)) {
        return Err(UpdateError::Unavailable("a part differs from its checksums".to_owned()));
    }
    Ok(part.freeze())
}

/// A request for `path`.
fn get(path: &str) -> request::Builder {
    Request::builder().uri(path)
}

async fn ask(
    key: &Key,
    peer: &NodeName,
    context: &UpdateContext,
    request: request::Builder,
    expected: StatusCode,
) -> Result<Body, UpdateError> {
    let request = request.body(empty()).expect("these paths are valid");
    let path = request.uri().path().to_owned();
    let response = context.fetch(peer, key, request).await.map_err(broken)?;
    if response.status() != expected {
        return Err(UpdateError::Unavailable(format!("the answer to {path} was {}", response.status())));
    }
    Ok(response.into_body())
}

fn broken(error: impl std::fmt::Display) -> UpdateError {
    UpdateError::Unavailable(error.to_string())
}

/// The source's content type if it is specific, otherwise the one that the name suggests.
pub(super) fn content_type(name: &Key, said: &Representation) -> String {
    let vague = |text: &&String| !said.is_exact && text.ends_with("/octet-stream");
    let valid = |text: &&String| http::HeaderValue::from_str(text).is_ok();
    match said.content_type.as_ref().filter(valid).filter(|text| !vague(text)) {
        Some(text) => text.clone(),
        None => mime_guess::from_path(name.as_str()).first_or_octet_stream().essence_str().to_owned(),
    }
}
