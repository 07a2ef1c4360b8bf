//! The tiles of a checksum log (Cox, "Transparent Logs for Skeptical Clients", 2019). Pure.
//!
//! go proves all records against the largest tree that any lookup names, so no single lookup can fall back. But the log only grows:
//! a client that has worked needs just the wider forms of its tiles, and each narrower form is a prefix of those.

use std::collections::BTreeMap;

/// go uses no other.
const HEIGHT: u32 = 8;
const FULL: u64 = 1 << HEIGHT;
const LEVELS: u32 = u64::BITS / HEIGHT;
pub(super) const FOLDER: &str = "/tile/8/";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Tile {
    level: u32,
    index: u64,
    /// The number of hashes.
    width: u64,
}

impl Tile {
    /// Splits a path into its log and its tile.
    pub(super) fn parse(path: &str) -> Option<(&str, Self)> {
        let (log, name) = path.split_once(FOLDER)?;
        let (level, rest) = name.split_once('/')?;
        let (index, width) = rest.split_once(".p/").unwrap_or((rest, "256"));
        let tile = Self {
            level: level.parse().ok()?,
            index: index.replace(['x', '/'], "").parse().ok()?,
            width: width.parse().ok()?,
        };
        (tile.level < LEVELS && (1..=FULL).contains(&tile.width)).then_some((log, tile))
    }

    pub(super) fn path(self, log: &str) -> String {
        let mut index = format!("{:03}", self.index % 1_000);
        let mut rest = self.index / 1_000;
        while rest > 0 {
            index = format!("x{:03}/{index}", rest % 1_000);
            rest /= 1_000;
        }
        let width = if self.width == FULL { String::new() } else { format!(".p/{}", self.width) };
        format!("{log}{FOLDER}{}/{index}{width}", self.level)
    }

    pub(super) fn bytes(self) -> usize {
        self.width as usize * 32
    }

    pub(super) fn full(self) -> Self {
        Self { width: FULL, ..self }
    }

    pub(super) fn wider(self) -> impl Iterator<Item = Self> {
        (self.width + 1..=FULL).map(move |width| Self { width, ..self })
    }
}

/// Returns the size of the tree in the response to a lookup.
pub(super) fn tree_size(lookup: &[u8]) -> Option<u64> {
    str::from_utf8(lookup).ok()?.split_once("go.sum database tree\n")?.1.lines().next()?.parse().ok()
}

/// Returns the tiles that extend the `held` ones to a tree of `size` records, with their ancestors and the tree's right edge.
pub(super) fn extensions(held: impl Iterator<Item = Tile>, size: u64) -> Vec<Tile> {
    let hashes = |level: u32| size >> (HEIGHT * level);
    let mut widths = BTreeMap::from_iter((0..LEVELS).map(|level| ((level, hashes(level) / FULL), 0)));
    for tile in held {
        let width = widths.entry((tile.level, tile.index)).or_default();
        *width = tile.width.max(*width);
        for level in tile.level + 1..LEVELS {
            widths.entry((level, tile.index >> (HEIGHT * (level - tile.level)))).or_default();
        }
    }
    let extend = |((level, index), held): ((u32, u64), u64)| {
        let width = hashes(level).saturating_sub(index.saturating_mul(FULL)).min(FULL);
        (width > held).then_some(Tile { level, index, width })
    };
    widths.into_iter().filter_map(extend).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn held_tiles_grow_with_the_tree() {
        for (held, size, expected) in [
            ("0/000.p/1 0/000.p/3", 2, ""),
            ("0/000.p/3", 600, "0/000 0/002.p/88 1/000.p/2"),
            ("0/000 0/x001/000.p/9", 256_010, "0/x001/000.p/10 1/000 1/003.p/232 2/000.p/3"),
        ] {
            let held = held.split(' ').map(|name| Tile::parse(&format!("{FOLDER}{name}")).unwrap().1);
            let paths = Vec::from_iter(extensions(held, size).iter().map(|tile| tile.path("")));
            assert_eq!(paths.join(" ").replace(FOLDER, ""), expected);
        }
    }
}
