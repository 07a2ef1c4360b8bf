//! Repositories on a simulated disk, with git's file names. An origin has one branch, which is occasionally renamed,
//! and each commit holds one value.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};

use bytes::Bytes;
use datad_gossip::internal::world::{FileSystem, OpenAs};
use sha1::{Digest, Sha1};

/// The directory of branches.
const BRANCHES: &str = "refs/heads";
/// The directory of packs.
pub(super) const PACKS: &str = "objects/pack";
/// The suffix of a reference's lock file.
const LOCK: &str = ".lock";
/// The read size.
const PIECE_BYTES: usize = 64 << 10;

/// Returns the origin's branch name while `id` is its newest commit.
#[must_use]
pub(super) fn branch_of(id: &str) -> &'static str {
    if id.ends_with(['0', '1', '2', '3']) { "refs/heads/trunk" } else { "refs/heads/main" }
}

/// The references of a repository.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct References {
    /// The target of HEAD, which may not exist.
    pub(super) head: String,
    /// The commit of each branch.
    pub(super) branches: BTreeMap<String, String>,
}

impl References {
    /// Returns the references of an origin at this commit.
    #[must_use]
    pub(super) fn of(id: &str) -> Self {
        let branch = branch_of(id).to_owned();
        Self { head: branch.clone(), branches: BTreeMap::from([(branch, id.to_owned())]) }
    }
}

/// A commit: its name and its value.
pub(super) type Commit = (String, Bytes);

/// A file of commits.
#[derive(Debug, Clone)]
pub(super) struct Pack {
    /// Its path, without an extension.
    pub(super) path: PathBuf,
    /// Its contents.
    pub(super) commits: Vec<Commit>,
    /// When it was written or touched.
    pub(super) modified: SystemTime,
    /// For a cruft pack, when each commit became unreachable.
    pub(super) since: Option<Vec<SystemTime>>,
}

/// A repository. All methods block.
#[derive(Debug, Clone)]
pub(super) struct Repository {
    files: Arc<dyn FileSystem>,
    path: PathBuf,
}

impl Repository {
    /// Refers to the repository at `path`, which need not exist.
    #[must_use]
    pub(super) fn at(files: &Arc<dyn FileSystem>, path: impl Into<PathBuf>) -> Self {
        Self { files: files.clone(), path: path.into() }
    }

    /// Creates an empty repository.
    ///
    /// # Errors
    /// The disk is full or fails.
    pub(super) fn create(&self) -> io::Result<()> {
        for folder in [PACKS, BRANCHES] {
            self.files.create_folder(&self.path.join(folder))?;
        }
        self.write("config", b"[core]\n\tbare = true\n")?;
        self.point_head("refs/heads/main")
    }

    /// Points HEAD at a branch.
    ///
    /// # Errors
    /// The disk is full or fails.
    pub(super) fn point_head(&self, branch: &str) -> io::Result<()> {
        self.write("HEAD", format!("ref: {branch}\n").as_bytes())
    }

    /// Resolves HEAD.
    ///
    /// # Errors
    /// The repository is missing or unreadable.
    pub(super) fn head(&self) -> io::Result<Option<String>> {
        let References { head, branches } = self.references()?;
        Ok(branches.get(&head).cloned())
    }

    /// Reads the references.
    ///
    /// # Errors
    /// The repository is missing or unreadable.
    pub(super) fn references(&self) -> io::Result<References> {
        let text = |path: &Path| Ok::<_, io::Error>(String::from_utf8_lossy(&self.read(path)?).trim().to_owned());
        let head = text(&self.path.join("HEAD"))?.trim_start_matches("ref: ").to_owned();
        let packed = text(&self.path.join("packed-refs")).unwrap_or_default();
        let packed = packed.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(' '));
        let mut branches: BTreeMap<String, String> =
            packed.map(|(id, branch)| (branch.to_owned(), id.to_owned())).collect();
        for entry in self.files.list(&self.path.join(BRANCHES)).unwrap_or_default() {
            let branch = format!("{BRANCHES}/{}", entry.name.to_string_lossy());
            if let Some(id) = text(&self.path.join(&branch)).ok().filter(|id| !id.is_empty() && !branch.ends_with(LOCK))
            {
                branches.insert(branch, id);
            }
        }
        Ok(References { head, branches })
    }

    /// Writes the commits of all branches into one file.
    ///
    /// # Errors
    /// The disk is full or fails.
    pub(super) fn pack_references(&self, references: &References) -> io::Result<()> {
        let lines: String = references.branches.iter().map(|(branch, id)| format!("{id} {branch}\n")).collect();
        self.write("packed-refs", lines.as_bytes())
    }

    /// Returns the value of a commit, if it exists.
    ///
    /// # Errors
    /// It cannot be read.
    pub(super) fn value(&self, id: &str) -> io::Result<Option<Bytes>> {
        let all = self.packs()?.into_iter().flat_map(|pack| pack.commits);
        Ok(all.into_iter().find(|(name, _)| name == id).map(|(_, value)| value))
    }

    /// Reads all complete packs, also those of its alternate.
    ///
    /// # Errors
    /// One cannot be read.
    pub(super) fn packs(&self) -> io::Result<Vec<Pack>> {
        let alternate = self.read(&self.path.join("objects/info/alternates")).ok();
        let alternate = alternate.map(|objects| Path::new(&*String::from_utf8_lossy(&objects)).join("pack"));
        let mut listed = Vec::new();
        for folder in [self.path.join(PACKS)].into_iter().chain(alternate) {
            listed.extend(self.files.list(&folder)?.into_iter().map(|entry| folder.join(entry.name)));
        }
        // git finds a pack by its index.
        let paths = listed.into_iter().filter(|path| path.extension().is_some_and(|end| end == "idx"));
        paths.map(|path| self.pack(path.with_extension(""))).collect()
    }

    fn pack(&self, path: PathBuf) -> io::Result<Pack> {
        let file = path.with_extension("pack");
        let times = path.with_extension("mtimes");
        let modified = self.files.about(&file)?.modified;
        let commits = parse(&self.read(&file)?.into())?;
        let second = |text: &str| Some(SystemTime::UNIX_EPOCH + std::time::Duration::from_millis(text.parse().ok()?));
        let since = self.read(&times).ok();
        let since = since.map(|text| String::from_utf8_lossy(&text).lines().filter_map(second).collect());
        Ok(Pack { path, commits, modified, since })
    }

    /// Starts a pack. A killed process may have left a file with the same number.
    ///
    /// # Errors
    /// The disk is full or fails.
    pub(super) fn start_pack(&self, number: u64) -> io::Result<()> {
        self.files.open(&self.path.join(PACKS).join(format!("tmp_pack_{number}")), OpenAs::Empty).map(drop)
    }

    /// Adds bytes to a pack that is being received.
    ///
    /// # Errors
    /// The disk is full or fails.
    pub(super) fn receive(&self, number: u64, bytes: &[u8]) -> io::Result<()> {
        self.append(&self.path.join(PACKS).join(format!("tmp_pack_{number}")), bytes)
    }

    /// Completes the received pack. Readers find it once it has an index.
    ///
    /// # Errors
    /// The disk is full or fails.
    pub(super) fn received(&self, number: u64, name: &str) -> io::Result<()> {
        let temporary = self.path.join(PACKS).join(format!("tmp_pack_{number}"));
        let path = self.path.join(PACKS).join(name);
        self.files.open(&temporary, OpenAs::Present)?.sync()?;
        self.files.rename(&temporary, &path.with_extension("pack"))
    }

    /// Writes the index of a pack and, for a cruft pack, its `mtimes` file.
    ///
    /// # Errors
    /// The disk is full or fails.
    pub(super) fn index(&self, name: &str, since: Option<&[SystemTime]>) -> io::Result<()> {
        let path = Path::new(PACKS).join(name);
        if let Some(since) = since {
            let ms = |time: &SystemTime| time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis();
            let text: String = since.iter().map(|time| format!("{}\n", ms(time))).collect();
            self.write(path.with_extension("mtimes"), &sealed(text.into_bytes()))?;
        }
        self.write(path.with_extension("idx"), &sealed(b"index\n".to_vec()))
    }

    /// Makes everything in it durable.
    ///
    /// # Errors
    /// The disk fails.
    pub(super) fn sync(&self) -> io::Result<()> {
        fn below(files: &dyn FileSystem, path: &Path) -> io::Result<()> {
            for entry in files.list(path).unwrap_or_default() {
                below(files, &path.join(entry.name))?;
            }
            files.open(path, OpenAs::Present)?.sync()
        }
        self.path.ancestors().skip(1).try_for_each(|above| self.files.open(above, OpenAs::Present)?.sync())?;
        below(&*self.files, &self.path)
    }

    /// Writes and syncs a file but, like git, not its directory.
    ///
    /// # Errors
    /// The disk is full or fails.
    pub(super) fn write(&self, name: impl AsRef<Path>, bytes: &[u8]) -> io::Result<()> {
        let path = self.path.join(name);
        self.files.open(&path, OpenAs::Empty)?;
        self.append(&path, bytes)?;
        self.files.open(&path, OpenAs::Present)?.sync()
    }

    fn append(&self, path: &Path, mut bytes: &[u8]) -> io::Result<()> {
        let file = self.files.open(path, OpenAs::Log)?;
        while !bytes.is_empty() {
            bytes = &bytes[file.write(bytes)?..];
        }
        Ok(())
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let file = self.files.open(path, OpenAs::Present)?;
        let mut all = Vec::new();
        let mut piece = vec![0; PIECE_BYTES];
        loop {
            match file.read(all.len() as u64, &mut piece)? {
                0 => return Ok(all),
                read => all.extend_from_slice(&piece[..read]),
            }
        }
    }
}

/// Encodes a pack.
#[must_use]
pub(super) fn packed(commits: &[Commit]) -> Vec<u8> {
    let one = |(id, value): &Commit| [format!("{id} {}\n", value.len()).as_bytes(), value].concat();
    sealed(commits.iter().flat_map(one).collect())
}

/// Appends the checksum that ends each of git's pack files.
fn sealed(mut bytes: Vec<u8>) -> Vec<u8> {
    let hash = Sha1::digest(&bytes);
    bytes.extend_from_slice(&hash);
    bytes
}

/// # Errors
/// It is damaged.
fn parse(pack: &Bytes) -> io::Result<Vec<Commit>> {
    let damaged = || io::Error::new(io::ErrorKind::InvalidData, "the pack is damaged");
    let (pack, hash) = pack.split_at_checked(pack.len().wrapping_sub(Sha1::output_size())).ok_or_else(damaged)?;
    if Sha1::digest(pack).as_slice() != hash {
        return Err(damaged());
    }
    let pack = Bytes::copy_from_slice(pack);
    let mut at = 0;
    let mut commits = Vec::new();
    while at < pack.len() {
        let end = at + pack[at..].iter().position(|byte| *byte == b'\n').ok_or_else(damaged)?;
        let head = std::str::from_utf8(&pack[at..end]).map_err(io::Error::other)?;
        let (id, length) = head.split_once(' ').ok_or_else(damaged)?;
        let length: usize = length.parse().map_err(io::Error::other)?;
        if end + 1 + length > pack.len() {
            return Err(damaged());
        }
        commits.push((id.to_owned(), pack.slice(end + 1..end + 1 + length)));
        at = end + 1 + length;
    }
    Ok(commits)
}
