//! Checks a local copy against its source. A response with new content is left open for the update.

use tokio::time::Instant;

use super::{
    content::{Content, Metadata},
    setup::Files,
    source::Source,
};
use crate::{
    key::Key,
    provider::{
        UpdateError, Validation, handover,
        tier::{OriginCall, UpstreamAge},
    },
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
    let change = handover::take::<Change>().filter(|change| change.key == *key && change.held == *held)?;
    OriginCall::resume(UpstreamAge { age: change.upstream.age + change.asked.elapsed(), ..change.upstream });
    Some(change.content)
}

impl Files {
    async fn is_current(&self, key: &Key, held: Metadata) -> Result<bool, UpdateError> {
        let asked = Instant::now();
        let Some(content) = self.source.read_if_changed(key, &held).await? else { return Ok(true) };
        if !matches!(self.source, Source::Directory(_)) {
            handover::offer(Change { key: key.clone(), held, content, upstream: OriginCall::upstream_age(), asked });
        }
        Ok(false)
    }

    /// Compares the metadata of the key's object, or the listing of its folder.
    pub(super) async fn compare_with_source(&self, key: &Key) -> Result<Validation, UpdateError> {
        self.check(key)?;
        let manifest = self.cache.manifest(key).await?.filter(|_| self.source.has_metadata());
        let Some(manifest) = manifest else { return Ok(Validation::Changed(None)) };
        let is_unchanged = match manifest.objects.get("") {
            Some(held) => self.is_current(key, held.metadata()).await,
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
        let is_unchanged = is_unchanged.map_err(|error| self.resolve(error, true))?;
        Ok(if is_unchanged { Validation::Unchanged(manifest.data) } else { Validation::Changed(None) })
    }
}
