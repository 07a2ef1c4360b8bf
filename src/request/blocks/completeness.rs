//! Finds the files of which the cluster holds only some blocks.
//!
//! Such a file has no lifetime. The origin cannot supply the missing blocks of a version that it has replaced, so a client would get
//! held blocks of the old version and then others of the new one.

use std::time::Duration;

use headers::{ContentRange, HeaderMapExt};
use http::HeaderMap;

use crate::{
    core::registry::HolderState,
    key::Key,
    provider::{
        BLOCK_MAP, Block, BlockMap,
        expiry::{self, Lifetime},
        header_names::SPLIT,
    },
    runtime::{Shared, blocks::FileChange},
};

/// For each of its blocks, a file counts as complete for this long. That bounds the share of a node's time that the lookups take.
const REUSE_PER_BLOCK: Duration = Duration::from_micros(50);

/// Returns whether `response` describes a mutable file that lacks blocks, and has no lifetime by a cache rule.
pub(crate) fn is_partial(shared: &Shared, file: &Key, lifetime: Lifetime, response: &HeaderMap) -> bool {
    let Some(text) = response.get(BLOCK_MAP).or_else(|| response.get(SPLIT)) else { return false };
    if matches!(lifetime, Lifetime::Forever | Lifetime::Fixed(_)) || expiry::has(response, "immutable") {
        return false;
    }
    let Some(map) = text.to_str().ok().and_then(|text| BlockMap::parse(file, text)) else { return false };
    !has_all_blocks(shared, map)
}

/// Returns whether this node holds the map of `file`, and the cluster lacks some of its blocks.
pub(crate) async fn lacks_blocks(shared: &Shared, file: &Key) -> bool {
    let source = shared.context.provider.as_ref().and_then(|provider| provider.block_source(file));
    let Some(source) = source else { return false };
    source.block_map(file).await.is_some_and(|map| !has_all_blocks(shared, map))
}

fn has_all_blocks(shared: &Shared, map: BlockMap) -> bool {
    let file = map.version().file.clone();
    let now = shared.context.uptime();
    if shared.routing.blocks.complete().get(&file, now) == Some(&map) {
        return true;
    }
    let mut reuse = Duration::ZERO;
    for block in map.blocks() {
        if shared.lookup.ready_holders(&block).is_empty() {
            return false;
        }
        reuse += REUSE_PER_BLOCK;
    }
    shared.routing.blocks.complete().insert(file, map, now, reuse);
    true
}

/// Returns whether no node holds or fetches `block`.
pub(crate) fn is_cold(shared: &Shared, block: &Key) -> bool {
    !shared.lookup.live_holders(block).iter().any(|(_, state)| state.is_there() || *state == HolderState::Fetching)
}

/// Returns whether the body of `response` begins with a block that has to come from the origin.
pub(crate) fn starts_cold(shared: &Shared, file: &Key, response: &HeaderMap) -> bool {
    let Some(map) = BlockMap::from_headers(file, response) else { return false };
    let range = response.typed_get::<ContentRange>().and_then(|range| range.bytes_range());
    let start = range.map_or(0, |(first, _)| first);
    map.segments(start..u64::MAX).next().is_some_and(|first| is_cold(shared, &first.block))
}

/// Returns whether `file` was complete, and still has to get the blocks of its new version.
pub(crate) fn awaits_refill(shared: &Shared, file: &Key) -> bool {
    Block::refill_mark_of(file).is_some_and(|mark| !shared.lookup.ready_holders(&mark).is_empty())
}

/// Joins the refill of `file`, if it awaits one. The node that has begun it may be gone.
pub(crate) fn resume_refill(shared: &Shared, file: &Key) {
    if awaits_refill(shared, file) {
        shared.routing.blocks.try_report(FileChange::NeedsBlocks(file.clone()));
    }
}
