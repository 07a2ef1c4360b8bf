//! Decides what an update stores for an object: all of it, its stub, or one block.
//!
//! A new file is split if its origin announces ranges, which saves a round trip. If they turn out not to work, the node
//! refreshes the file. A refresh tests them, and falls back to the whole file.

use std::ops::Range;

use async_trait::async_trait;

use super::{late_range::into_body, stub};
use crate::{
    key::Key,
    provider::{
        BLOCK_MAP, Block, BlockMap, BlockSource, Body, FileVersion, HEADER_BYTES_MAX, SPARSE_READ, UpdateContext,
        UpdateError, content::Supplier,
    },
    providers::files::{
        config::BlockConfig,
        content::{Content, Metadata, Representation},
        manifest::Object,
        setup::Files,
        source::range::Start,
        validate::take_change,
    },
};

/// A smaller file is fetched whole even for a sparse read.
const SPARSE_FILE_BYTES_MIN: u64 = 16 << 20;

impl Files {
    /// Starts the download of what is stored for `name`, or returns `None` if `held` is still current.
    pub(in crate::providers::files) async fn download(
        &self,
        name: &Key,
        held: Option<&Object>,
        context: &UpdateContext,
    ) -> Result<Option<Content>, UpdateError> {
        if let Some(derived) = context.derived.clone() {
            return Ok(Some(derived.into()));
        }
        match (Block::parse(name), held) {
            (Some(_), Some(_)) => return Ok(None),
            (Some(block), None) if Block::checksums_of(&block.version.file).as_ref() == Some(name) => {
                return Err(UpdateError::NotFound);
            }
            (Some(_), None) if Block::marked_file(name).is_some() => return Err(UpdateError::NotFound),
            (Some(block), None) => return self.download_block(name, block).await.map(Some),
            (None, _) => {}
        }

        let is_sparse = self.is_sparse(name, held, context);
        let start =
            if is_sparse && held.is_none() { self.source.read_start(name, HEADER_BYTES_MAX).await? } else { None };
        // A range that is served beside the opening is not cached, so a sparse read waits for its block map.
        let opening = self.downloads.open(name);
        let content = match start {
            Some(Start::Whole(content)) => Some(content),
            Some(Start::Part(content)) => match self.plan_sparse(name, &content) {
                Some(map) => return Ok(Some(stub::replace_content(content, &map))),
                None => Some(self.source.read(name).await?),
            },
            None => self.read_unless_current(name, held).await?,
        };
        let Some(mut content) = content else { return Ok(None) };
        content.representation.headers.remove(BLOCK_MAP.as_str());
        let size = content.metadata.size.filter(|_| content.representation.accepts_ranges);
        let Some(version) = size.and_then(|size| FileVersion::new(name.clone(), size, &content.metadata.validator))
        else {
            return Ok(Some(content));
        };
        let etag = content.representation.supplier.take().map_or_else(|| version.etag.clone(), |Supplier(tag)| tag);
        // The readers of a new version are probably the same.
        let sparse = held.filter(|_| is_sparse).and_then(|_| self.plan_sparse(name, &content));
        let map = sparse.or_else(|| self.plan_split(&FileVersion { etag, ..version.clone() }));
        if let Some(map) = map.filter(|_| context.may_split())
            && (held.is_none() || self.serves_ranges(map.version()).await?)
        {
            opening.finish_range().await;
            return Ok(Some(stub::replace_content(content, &map)));
        }
        Ok(Some(self.downloads.track(name, Block { range: 0..version.size, version }, content)))
    }

    async fn read_unless_current(&self, name: &Key, held: Option<&Object>) -> Result<Option<Content>, UpdateError> {
        if let Some(content) = held.and_then(|held| take_change(name, &held.metadata())) {
            return Ok(Some(content));
        }
        match (held, held.and_then(|held| stub::map_of(name, held))) {
            (Some(stub), Some(map)) if !stub.validator.is_empty() && self.serves_ranges(map.version()).await? => {
                Ok(None)
            }
            (Some(whole), None) => self.read_changes(name, whole).await,
            _ => self.source.read(name).await.map(Some),
        }
    }

    async fn download_block(&self, key: &Key, block: Block) -> Result<Content, UpdateError> {
        let Block { version, range } = &block;
        let bytes = self.source.read_range(version, range.clone()).await?;
        let metadata = Metadata { size: Some(range.end - range.start), modified: 0, validator: version.etag.clone() };
        Ok(self.downloads.track(key, block, Content { metadata, representation: Representation::default(), bytes }))
    }

    /// Returns whether a file of this size may end up in blocks.
    pub(in crate::providers::files) fn may_split(&self, size: u64) -> bool {
        let is_sparse = self.blocks == BlockConfig::default() && size >= SPARSE_FILE_BYTES_MIN;
        is_sparse || self.blocks.threshold_bytes.is_some_and(|threshold| size >= threshold)
    }

    /// Returns whether `name` should get small blocks if it is large.
    fn is_sparse(&self, name: &Key, held: Option<&Object>, context: &UpdateContext) -> bool {
        let is_read_sparsely = match held {
            Some(held) => stub::map_of(name, held).is_some_and(|map| map.is_sparse()),
            None => context.wanted_parts().iter().any(|part| part == SPARSE_READ),
        };
        is_read_sparsely && self.blocks == BlockConfig::default() && context.may_split() && !self.is_prefix(name)
    }

    fn plan_sparse(&self, name: &Key, content: &Content) -> Option<BlockMap> {
        let size = content.metadata.size.filter(|size| *size >= SPARSE_FILE_BYTES_MIN)?;
        let version = FileVersion::new(name.clone(), size, &content.metadata.validator)?;
        let block_bytes = version.sparse_block_bytes().min(self.blocks.block_bytes);
        BlockMap::new(version, block_bytes).filter(|_| content.representation.digest.is_none())
    }

    /// Returns the map of a file that should be split. The objects of a prefix key stay whole, because they are
    /// replicated together.
    fn plan_split(&self, version: &FileVersion) -> Option<BlockMap> {
        let block_bytes = self.blocks.block_bytes.max(BlockConfig::BLOCK_BYTES_MIN);
        let is_large = version.size >= self.blocks.threshold_bytes? && version.size > block_bytes;
        (is_large && !self.is_prefix(&version.file)).then(|| BlockMap::new(version.clone(), block_bytes))?
    }

    /// Returns whether the origin serves ranges of this version.
    async fn serves_ranges(&self, version: &FileVersion) -> Result<bool, UpdateError> {
        match self.source.read_range(version, 0..1).await {
            Ok(_) => Ok(true),
            Err(UpdateError::NotFound) => Ok(false),
            Err(error) => Err(error),
        }
    }
}

#[async_trait]
impl BlockSource for Files {
    async fn block_map(&self, file: &Key) -> Option<BlockMap> {
        stub::map_of(file, self.cache.manifest(file).await.ok()??.objects.get("")?)
    }

    async fn read_uncached(&self, block: &Key, range: Range<u64>) -> Result<Body, UpdateError> {
        self.check(block)?;
        let block = Block::parse(block).ok_or(UpdateError::NotFound)?;
        let range = block.range.start + range.start..block.range.start + range.end;
        self.source.read_range(&block.version, range).await.map(into_body)
    }
}
