//! Checks a local copy against its source. A response with new content is left open for the update.

use std::collections::BTreeMap;

use bytes::Bytes;
use http::header;
use tokio::time::Instant;

use super::{
    blocks::map_of,
    content::{Compared, Content, Metadata, Representation},
    manifest::Object,
    setup::Files,
    source::Source,
};
use crate::{
    key::Key,
    provider::{
        UpdateError, Validation, expiry,
        header_names::{BLOCK_MAP, REVISED},
        tier::{OriginCall, UpstreamAge},
    },
    providers::{origin::client::chunks, parts::checked},
};

struct Change {
    key: Key,
    held: Metadata,
    content: Content,
    upstream: UpstreamAge,
    asked: Instant,
}

/// Returns the content that a validation of `held` has begun to download. The update is backdated to that request.
pub(super) fn take_change(key: &Key, held: &Metadata) -> Option<Content> {
    let change = OriginCall::take_offer::<Change>().filter(|change| change.key == *key && change.held == *held)?;
    OriginCall::resume(UpstreamAge { age: change.upstream.age + change.asked.elapsed(), ..change.upstream });
    let bytes = OriginCall::clock().time_stream(change.content.bytes);
    Some(Content { bytes, ..change.content })
}

type Headers = BTreeMap<String, String>;

/// Applies the headers of a 304 response, if they allow a revision and differ. The encoding describes the stored bytes.
fn revised(held: &Headers, mut sent: Headers) -> Option<Headers> {
    let mark = sent.remove_entry(REVISED.as_str()).filter(|_| !held.contains_key(BLOCK_MAP.as_str()))?;
    sent.remove(header::CONTENT_ENCODING.as_str());
    let differs = sent.iter().any(|(name, value)| held.get(name).map(|held| expiry::without_age(held)) != Some(value));
    differs.then(|| held.clone().into_iter().chain(sent).chain([mark]).collect())
}

impl Files {
    /// Returns the new content of an object, or its old content with the new headers of a 304 (RFC 9111, section 3.2).
    pub(super) async fn read_changes(&self, key: &Key, held: &Object) -> Result<Option<Content>, UpdateError> {
        let mut metadata = held.metadata();
        // The origin knows the size of the file, not that of its stub.
        if let Some(map) = map_of(key, held) {
            metadata.size = Some(map.version().size);
        }
        let sent = match self.source.read_if_changed(key, &metadata).await? {
            Compared::Changed(content) => return Ok(Some(content)),
            Compared::Unchanged(sent) => sent,
        };
        let Some(headers) = revised(&held.headers, sent.headers) else { return Ok(None) };
        let file = self.cache.open(key, held).await?;
        let content_type = Some(held.content_type.clone());
        Ok(Some(Content {
            metadata: held.metadata(),
            representation: Representation { content_type, is_exact: true, headers, ..Representation::default() },
            bytes: chunks(checked(file, held.sums.clone(), 0..held.size, |_, _: &Bytes| {}).await?),
        }))
    }

    async fn is_current(&self, key: &Key, held: &Object) -> Result<bool, UpdateError> {
        let asked = Instant::now();
        let Some(content) = self.read_changes(key, held).await? else { return Ok(true) };
        if !matches!(self.source, Source::Directory(_)) {
            let held = held.metadata();
            OriginCall::offer(Change { key: key.clone(), held, content, upstream: OriginCall::upstream_age(), asked });
        }
        Ok(false)
    }

    /// Compares the metadata of the key's object, or the listing of its folder.
    pub(super) async fn compare_with_source(&self, key: &Key) -> Result<Validation, UpdateError> {
        self.check(key)?;
        let manifest = self.cache.manifest(key).await?.filter(|_| self.source.has_metadata());
        let Some(manifest) = manifest else { return Ok(Validation::Changed(None)) };
        let is_unchanged = match manifest.objects.get("") {
            Some(held) => self.is_current(key, held).await,
            None => self.source.list(key).await.and_then(|listed| {
                let is_held = |(path, current): (&String, &Metadata)| {
                    manifest.objects.get(path).is_some_and(|held| current.matches(&held.metadata()))
                };
                match listed.len() {
                    0 => Err(UpdateError::NotFound),
                    count => Ok(count == manifest.objects.len() && listed.iter().all(is_held)),
                }
            }),
        };
        let is_unchanged = match is_unchanged {
            // A file may have become a folder, or the reverse.
            Err(UpdateError::NotFound) if self.is_prefix(key) => self.probe_source(key).await.map(|()| false),
            result => result,
        };
        let is_unchanged = is_unchanged.map_err(|error| self.resolve(error, true))?;
        Ok(if is_unchanged { Validation::Unchanged(manifest.data) } else { Validation::Changed(None) })
    }
}
