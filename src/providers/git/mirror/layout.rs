//! How a mirror is packed and indexed, and what maintenance that calls for.
//!
//! The **base pack** has exactly the history of the branches and tags at some time, so a clone gets its bytes as they are. It is
//! the pack of the bundle. Other packs repeat some of its objects without deltas, because git completes thin packs that way. The
//! multi-pack index therefore covers only the base pack: git looks there first, and the other packs can be merged without a new
//! bitmap.

use std::{collections::BTreeMap, io, path::Path, time::SystemTime};

use super::packs::{PACKS, Pack, files, move_all, packs};
use crate::{
    fs::{Durable, ignore_missing},
    providers::git::{
        protocol::references::is_cloned,
        serve::bundle::{Bundle, if_exists},
    },
};

/// The file name of the multi-pack index, and the prefix of its bitmap's name.
pub(super) const MULTI_PACK_INDEX: &str = "multi-pack-index";
pub(super) const GRAPHS: &str = "objects/info/commit-graphs";
/// A marker file with the time of the commit graph, which git does not write without new commits, or for a shallow mirror.
pub(super) const INDEXED: &str = "datad-indexed";
/// The name of the first pack is within this many bytes of a multi-pack index (gitformat-pack(5)).
const INDEX_HEADER_BYTES: u64 = 512;
/// Smaller mirrors gain nothing from indexes.
const BYTES_MIN: u64 = 1 << 20;
/// Each fetch adds a pack. Above this number they are merged, to keep reads fast.
const PACKS_MAX: usize = 24;
/// The commit graph is extended when new packs have 1/N of the size of the base pack.
const NEW_SHARE: u64 = 32;

pub(super) struct Layout {
    pub(super) packs: BTreeMap<String, Pack>,
    pub(super) base: Option<Bundle>,
    pub(super) index: Index,
    pub(super) has_bitmap: bool,
    pub(super) graph_written: Option<SystemTime>,
}

/// What the multi-pack index covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Index {
    Absent,
    Base,
    /// An earlier base pack, or all packs as up to release 0.4.0.
    Other,
}

impl Layout {
    pub(super) async fn read(durable: &Durable, folder: &Path) -> io::Result<Self> {
        let mut base = Bundle::of(durable, folder).await?;
        if let Some(bundle) = &base
            && !bundle.references().await?.iter().all(|one| is_cloned(one.name))
        {
            base = None;
        }
        let index = match if_exists(durable.open(folder.join(PACKS).join(MULTI_PACK_INDEX)).await)? {
            Some(file) => index_in(&file.read(0..file.length.min(INDEX_HEADER_BYTES)).await?, base.as_ref()),
            None => Index::Absent,
        };
        let folder = folder.to_owned();
        let read = move |durable: &Durable| {
            let files = files(durable, &folder.join(PACKS))?;
            let has_bitmap = files.iter().any(|file| file.extension().is_some_and(|end| end == "bitmap"));
            let graph_written = durable.system().about(&folder.join(INDEXED)).ok().map(|file| file.modified);
            Ok(Self { packs: packs(durable, &folder)?, base, index, has_bitmap, graph_written })
        };
        durable.run(read).await
    }

    pub(super) fn bytes(&self) -> u64 {
        self.packs.values().map(|pack| pack.bytes).sum()
    }

    pub(super) fn is_large(&self) -> bool {
        self.bytes() >= BYTES_MIN
    }

    pub(super) fn needs_bitmap(&self) -> bool {
        self.base.is_some() && !(self.index == Index::Base && self.has_bitmap)
    }

    /// Returns whether much has arrived since the commit graph was written.
    pub(super) fn has_grown(&self) -> bool {
        let new = self.packs.values().filter(|pack| Some(pack.made) > self.graph_written);
        new.map(|pack| pack.bytes).sum::<u64>() >= self.base.as_ref().map_or(self.bytes(), Bundle::size) / NEW_SHARE
    }

    /// Returns the small packs to merge, if there are too many.
    pub(super) fn to_merge(&self) -> Vec<String> {
        if self.packs.len() <= PACKS_MAX {
            return Vec::new();
        }
        let base = self.base.as_ref().map(|base| &base.pack_name);
        let mut others = Vec::from_iter(self.packs.iter().filter(|(name, pack)| Some(*name) != base && !pack.is_cruft));
        others.sort_by_key(|(_, pack)| pack.bytes);
        others.truncate(geometric_split(others.iter().map(|(_, pack)| pack.bytes)));
        others.into_iter().map(|(name, _)| name.clone()).collect()
    }
}

fn index_in(header: &[u8], base: Option<&Bundle>) -> Index {
    let has_one_pack = header.get(8..12) == Some(&1u32.to_be_bytes());
    let names_base = base.is_some_and(|base| memchr::memmem::find(header, base.pack_name.as_bytes()).is_some());
    if has_one_pack && names_base { Index::Base } else { Index::Other }
}

/// Returns how many of the ascending `sizes` to merge, so that each remaining pack is twice as large as all smaller ones together.
/// A byte is then rewritten a logarithmic number of times.
fn geometric_split(sizes: impl IntoIterator<Item = u64>) -> usize {
    let mut smaller = 0;
    let mut count = 0;
    for (place, size) in sizes.into_iter().enumerate() {
        if size < 2 * smaller {
            count = place + 1;
        }
        smaller += size;
    }
    count
}

/// Moves the multi-pack index and its bitmap to `target`. Blocks.
pub(super) fn move_pack_index(durable: &Durable, folder: &Path, target: &Path) -> io::Result<()> {
    let mut going = files(durable, &folder.join(PACKS))?;
    going.retain(|path| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(MULTI_PACK_INDEX)));
    // Move the index first, because git finds the bitmap through it.
    going.sort();
    move_all(durable, &going, target)
}

/// Moves the commit graph to `target`. Blocks.
pub(super) fn move_graph(durable: &Durable, folder: &Path, target: &Path) -> io::Result<()> {
    for name in ["objects/info/commit-graph", GRAPHS, INDEXED] {
        ignore_missing(move_all(durable, &[folder.join(name)], target))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_pack_is_merged_only_when_the_smaller_ones_have_caught_up() {
        assert_eq!(geometric_split([1, 1, 1, 100, 1_000]), 3);
        assert_eq!(geometric_split([20, 20, 20, 100, 1_000]), 4);
        assert_eq!(geometric_split([1, 10, 100]), 0);
    }
}
