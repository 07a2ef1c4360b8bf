//! Files and folders by number, and the changes that were made to them. What a loss of power leaves
//! is as bad as POSIX allows (Pillai et al., "All File Systems Are Not Created Equal", 2014): of the
//! changes that were not synced, each file and each folder keeps the first ones, and not more of one
//! because of another.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    io,
    time::Duration,
};

use bytes::Bytes;
use rand::{RngExt, rngs::StdRng};

/// The number of a file or folder. It stays when the name changes.
pub(super) type Inode = u64;

/// The folder that has all others.
pub(super) const ROOT: Inode = 0;

/// A name in a folder.
pub(super) type Place = (Inode, OsString);

#[derive(Debug, Clone)]
pub(super) enum Content {
    File(Vec<u8>),
    Folder(BTreeMap<OsString, Inode>),
}

#[derive(Debug, Clone)]
pub(super) struct Node {
    pub(super) content: Content,
    /// When it was changed last.
    pub(super) modified: Duration,
}

/// One change.
#[derive(Debug, Clone)]
pub(super) enum Change {
    /// A new file or folder.
    Create { at: Place, inode: Inode, is_folder: bool },
    /// A name that is gone.
    Remove { at: Place },
    /// A file or folder with another name, in place of the one that had it. With `back`, that one gets
    /// the old name.
    Move { from: Place, to: Place, inode: Inode, back: Option<Inode> },
    /// Bytes at the end of a file.
    Write { inode: Inode, bytes: Bytes },
    /// A file that was cut.
    Truncate { inode: Inode, length: usize },
    /// All earlier changes of this file or folder are durable.
    Sync { inode: Inode },
}

impl Change {
    /// The files and folders that it changes.
    fn changed(&self) -> impl Iterator<Item = Inode> {
        let (one, other) = match self {
            Self::Create { at, .. } | Self::Remove { at } => (Some(at.0), None),
            Self::Move { from, to, .. } => (Some(from.0), Some(to.0)),
            Self::Write { inode, .. } | Self::Truncate { inode, .. } => (Some(*inode), None),
            Self::Sync { .. } => (None, None),
        };
        one.into_iter().chain(other)
    }
}

/// All files and folders of a disk.
#[derive(Debug, Clone)]
pub(super) struct Tree(BTreeMap<Inode, Node>);

impl Default for Tree {
    fn default() -> Self {
        let root = Node { content: Content::Folder(BTreeMap::new()), modified: Duration::ZERO };
        Self([(ROOT, root)].into())
    }
}

impl Tree {
    pub(super) fn node(&self, inode: Inode) -> io::Result<&Node> {
        self.0.get(&inode).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// The names in a folder.
    pub(super) fn folder(&self, inode: Inode) -> io::Result<&BTreeMap<OsString, Inode>> {
        match &self.node(inode)?.content {
            Content::Folder(names) => Ok(names),
            Content::File(_) => Err(io::ErrorKind::NotADirectory.into()),
        }
    }

    /// The bytes of a file; none of a folder.
    pub(super) fn bytes(&self, inode: Inode) -> &[u8] {
        match self.0.get(&inode) {
            Some(Node { content: Content::File(bytes), .. }) => bytes,
            _ => &[],
        }
    }

    /// Bytes of all files.
    pub(super) fn bytes_used(&self) -> u64 {
        self.0.keys().map(|inode| self.bytes(*inode).len() as u64).sum()
    }

    /// Notes that a file or folder is changed now.
    pub(super) fn touch(&mut self, inode: Inode, now: Duration) {
        self.0.entry(inode).and_modify(|node| node.modified = now);
    }

    /// Flips a bit of a file.
    pub(super) fn flip(&mut self, inode: Inode, at: usize) {
        if let Some(Node { content: Content::File(bytes), .. }) = self.0.get_mut(&inode)
            && let Some(byte) = bytes.get_mut(at)
        {
            *byte ^= 1;
        }
    }

    /// Makes a change. Parts of it that are not possible, because an earlier change was lost, are left
    /// out.
    pub(super) fn apply(&mut self, change: &Change, now: Duration) {
        match change {
            Change::Create { at, inode, is_folder } => {
                self.create(*inode, *is_folder, now);
                self.name(at, Some(*inode));
            }
            Change::Remove { at } => self.name(at, None),
            Change::Move { from, to, inode, back } => {
                if self.folder(from.0).is_ok_and(|names| names.get(&from.1) == Some(inode)) {
                    self.name(from, *back);
                }
                self.name(to, Some(*inode));
            }
            Change::Write { inode, bytes } => {
                if let Some(Node { content: Content::File(file), .. }) = self.0.get_mut(inode) {
                    file.extend_from_slice(bytes);
                }
            }
            Change::Truncate { inode, length } => {
                if let Some(Node { content: Content::File(file), .. }) = self.0.get_mut(inode) {
                    file.truncate(*length);
                }
            }
            Change::Sync { .. } => return,
        }
        for inode in change.changed() {
            self.touch(inode, now);
        }
    }

    fn create(&mut self, inode: Inode, is_folder: bool, now: Duration) {
        let content = if is_folder { Content::Folder(BTreeMap::new()) } else { Content::File(Vec::new()) };
        self.0.entry(inode).or_insert(Node { content, modified: now });
    }

    fn name(&mut self, (folder, name): &Place, inode: Option<Inode>) {
        let Some(Node { content: Content::Folder(names), .. }) = self.0.get_mut(folder) else { return };
        match inode {
            Some(inode) => {
                names.insert(name.clone(), inode);
            }
            None => {
                names.remove(name);
            }
        }
    }

    /// Frees what has no name and is not among `open`.
    pub(super) fn free(&mut self, open: impl Fn(Inode) -> bool) {
        let mut named = BTreeSet::new();
        let mut left = vec![ROOT];
        left.extend(self.0.keys().copied().filter(|inode| open(*inode)));
        while let Some(inode) = left.pop() {
            if named.insert(inode)
                && let Ok(names) = self.folder(inode)
            {
                left.extend(names.values());
            }
        }
        self.0.retain(|inode, _| named.contains(inode));
    }
}

/// What a loss of power leaves of `changes`, which were made to `medium` in this order.
pub(super) fn lose_power(medium: &mut Tree, changes: &[(Change, Duration)], rng: &mut StdRng) {
    let mut synced = BTreeSet::new();
    let mut is_durable: Vec<bool> = Vec::with_capacity(changes.len());
    for (change, _) in changes.iter().rev() {
        if let Change::Sync { inode } = change {
            synced.insert(*inode);
        }
        is_durable.push(change.changed().any(|inode| synced.contains(&inode)));
    }
    // A file or folder that has lost a change also loses all later ones that were not synced.
    let mut behind = BTreeSet::new();
    for ((change, at), is_durable) in changes.iter().zip(is_durable.into_iter().rev()) {
        if let Change::Create { inode, is_folder, .. } = change {
            medium.create(*inode, *is_folder, *at);
        }
        if is_durable || (!change.changed().any(|inode| behind.contains(&inode)) && rng.random_bool(0.5)) {
            medium.apply(change, *at);
            continue;
        }
        if let Change::Write { inode, bytes } = change
            && !behind.contains(inode)
        {
            let torn = bytes.slice(..rng.random_range(0..=bytes.len()));
            medium.apply(&Change::Write { inode: *inode, bytes: torn }, *at);
        }
        behind.extend(change.changed());
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    fn create(name: &str, inode: Inode) -> Change {
        Change::Create { at: (ROOT, name.into()), inode, is_folder: false }
    }

    /// What is below `name` after each of many losses of power.
    fn left(changes: &[Change], name: &str) -> BTreeSet<Option<String>> {
        let changes: Vec<(Change, Duration)> = changes.iter().map(|change| (change.clone(), Duration::ZERO)).collect();
        let mut found = BTreeSet::new();
        for seed in 0..200 {
            let mut medium = Tree::default();
            lose_power(&mut medium, &changes, &mut StdRng::seed_from_u64(seed));
            let inode = medium.folder(ROOT).unwrap().get(std::ffi::OsStr::new(name)).copied();
            found.insert(inode.map(|inode| String::from_utf8_lossy(medium.bytes(inode)).into_owned()));
        }
        found
    }

    fn texts(texts: &[Option<&str>]) -> BTreeSet<Option<String>> {
        texts.iter().map(|text| text.map(str::to_owned)).collect()
    }

    #[test]
    fn only_what_was_synced_is_sure_to_be_there() {
        let write = |text: &'static str| Change::Write { inode: 1, bytes: Bytes::from_static(text.as_bytes()) };
        let file = Change::Sync { inode: 1 };
        let folder = Change::Sync { inode: ROOT };
        let nothing = left(&[create("f", 1), write("ab")], "f");
        assert_eq!(nothing, texts(&[None, Some(""), Some("a"), Some("ab")]));
        let content = left(&[create("f", 1), write("ab"), file.clone()], "f");
        assert_eq!(content, texts(&[None, Some("ab")]), "its name is not durable");
        let all = left(&[create("f", 1), write("ab"), file.clone(), folder.clone(), write("c")], "f");
        assert_eq!(all, texts(&[Some("ab"), Some("abc")]));

        // A file that replaces another one before its content is synced may be empty.
        let old = [create("f", 2), Change::Write { inode: 2, bytes: Bytes::from_static(b"old") }];
        let old = [old.as_slice(), &[Change::Sync { inode: 2 }, folder.clone()]].concat();
        let from = (ROOT, "new".into());
        let to = (ROOT, "f".into());
        let moved = Change::Move { from, to, inode: 1, back: None };
        let hasty = [old.clone(), vec![create("new", 1), write("n"), moved.clone()]].concat();
        assert_eq!(left(&hasty, "f"), texts(&[Some("old"), Some(""), Some("n")]));
        let careful = [old, vec![create("new", 1), write("n"), file, moved, folder]].concat();
        assert_eq!(left(&careful, "f"), texts(&[Some("n")]));
    }
}
