//! The files on a simulated disk, as a node uses them: the same operations as on a real one, at once
//! and in an order that follows from the seed.

use std::{
    ffi::OsString,
    io,
    path::{Component, Path, PathBuf},
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use datad_gossip::internal::world::{About, FileSystem, Listed, OpenAs, OpenFile, Space, Work};
use futures::future::BoxFuture;

use super::{
    SimDisk, State,
    tree::{Change, Content, Inode, Place, ROOT},
};
use crate::model::Moment;

/// The files of a machine, for one start of it. When the process has ended, what is left of it cannot
/// change them any more.
#[derive(Debug, Clone)]
struct Files {
    disk: SimDisk,
    /// The number of the start.
    start: u64,
}

impl SimDisk {
    /// Its files, for the process that runs now.
    #[must_use]
    pub fn files(&self) -> Arc<dyn FileSystem> {
        Arc::new(Files { disk: self.clone(), start: self.state().start })
    }

    /// Flips a bit in the middle of a file, if it is there.
    pub fn rot(&self, path: &Path) {
        let state = &mut *self.state();
        let Ok(inode) = state.find(path) else { return };
        let middle = state.now.bytes(inode).len() / 2;
        state.now.flip(inode, middle);
        state.medium.flip(inode, middle);
    }
}

impl State {
    fn find(&self, path: &Path) -> io::Result<Inode> {
        let mut found = ROOT;
        for part in path.components() {
            if let Component::Normal(name) = part {
                found = *self.now.folder(found)?.get(name).ok_or(io::ErrorKind::NotFound)?;
            }
        }
        Ok(found)
    }

    /// The folder of a file, and its name there.
    fn place(&self, path: &Path) -> io::Result<Place> {
        let (Some(folder), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        Ok((self.find(folder)?, name.to_owned()))
    }

    fn create(&mut self, at: Place, is_folder: bool) -> Inode {
        let inode = self.next;
        self.next += 1;
        self.change(Change::Create { at, inode, is_folder });
        inode
    }
}

impl Files {
    /// Changes files, unless the process has ended or the disk fails.
    fn change<T>(&self, change: impl FnOnce(&mut State) -> io::Result<T>) -> io::Result<T> {
        self.disk.check_writable()?;
        let state = &mut *self.disk.state();
        if state.start != self.start || state.fails() {
            return Err(io::Error::from_raw_os_error(libc::EIO));
        }
        change(state)
    }
}

impl FileSystem for Files {
    fn run(&self, work: Work) -> BoxFuture<'static, ()> {
        let takes = self.disk.begin();
        let before = self.disk.state().made;
        work();
        let has_changed = self.disk.end() > before;
        let trap = self.disk.trap.clone();
        Box::pin(async move {
            if has_changed {
                tokio::time::sleep(takes).await;
                trap.pass(Moment::Written).await;
            }
        })
    }

    fn open(&self, path: &Path, how: OpenAs) -> io::Result<Arc<dyn OpenFile>> {
        let found = self.disk.state().find(path);
        let inode = match (found, how) {
            (Ok(inode), OpenAs::Empty) => self.change(|state| {
                state.change(Change::Truncate { inode, length: 0 });
                Ok(inode)
            })?,
            (Err(error), OpenAs::Empty | OpenAs::Log) if error.kind() == io::ErrorKind::NotFound => {
                self.change(|state| Ok(state.create(state.place(path)?, false)))?
            }
            (found, _) => found?,
        };
        *self.disk.state().open.entry(inode).or_default() += 1;
        Ok(Arc::new(File { files: self.clone(), inode }))
    }

    fn about(&self, path: &Path) -> io::Result<About> {
        let state = self.disk.state();
        let inode = state.find(path)?;
        let node = state.now.node(inode)?;
        let is_folder = matches!(node.content, Content::Folder(_));
        let modified = UNIX_EPOCH + state.began + node.modified;
        Ok(About { length: state.now.bytes(inode).len() as u64, is_folder, modified })
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<Listed>> {
        let state = self.disk.state();
        let names = state.now.folder(state.find(folder)?)?.iter();
        let listed = |(name, inode): (&OsString, &Inode)| Listed {
            name: name.clone(),
            is_folder: state.now.folder(*inode).is_ok(),
        };
        Ok(names.map(listed).collect())
    }

    fn create_folder(&self, path: &Path) -> io::Result<()> {
        let mut made = PathBuf::new();
        for part in path.components() {
            made.push(part);
            let found = self.disk.state().find(&made);
            match found {
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    self.change(|state| Ok(state.create(state.place(&made)?, true)))?;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.change(|state| {
            let inode = state.find(from)?;
            let from = state.place(from)?;
            let place = state.place(to)?;
            if state.find(to).is_ok_and(|there| state.now.folder(there).is_ok()) {
                return Err(io::ErrorKind::DirectoryNotEmpty.into());
            }
            state.change(Change::Move { from, to: place, inode, back: None });
            Ok(())
        })
    }

    fn exchange(&self, one: &Path, other: &Path) -> io::Result<()> {
        self.change(|state| {
            let inode = state.find(one)?;
            let back = Some(state.find(other)?);
            let from = state.place(one)?;
            let to = state.place(other)?;
            state.change(Change::Move { from, to, inode, back });
            Ok(())
        })
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.change(|state| {
            state.find(path)?;
            let at = state.place(path)?;
            state.change(Change::Remove { at });
            Ok(())
        })
    }

    fn remove_folder(&self, path: &Path) -> io::Result<()> {
        for Listed { name, is_folder } in self.list(path)? {
            let below = path.join(name);
            if is_folder { self.remove_folder(&below)? } else { self.remove_file(&below)? }
        }
        self.remove_file(path)
    }

    fn touch(&self, path: &Path) -> io::Result<()> {
        self.change(|state| {
            let inode = state.find(path)?;
            let now = state.clock.now();
            state.now.touch(inode, now);
            Ok(())
        })
    }

    fn now(&self) -> SystemTime {
        let state = self.disk.state();
        UNIX_EPOCH + state.began + state.clock.now()
    }

    fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        self.disk.state().find(path).map(|_| path.to_owned())
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        let state = self.disk.state();
        state.find(path)?;
        let bytes_used = state.now.bytes_used();
        let bytes_free = if state.condition.full > 0 { 0 } else { state.bytes_max.saturating_sub(bytes_used) };
        Ok(Space { bytes_used, bytes_free, files_used: 0, files_free: 0 })
    }
}

#[derive(Debug)]
struct File {
    files: Files,
    inode: Inode,
}

impl Drop for File {
    fn drop(&mut self) {
        let state = &mut *self.files.disk.state();
        let open = state.open.entry(self.inode).or_default();
        *open = open.saturating_sub(1);
        if *open == 0 {
            state.open.remove(&self.inode);
        }
    }
}

impl OpenFile for File {
    fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        self.files.change(|state| {
            let length = state.room_for(bytes.len());
            if length == 0 && !bytes.is_empty() {
                return Err(io::Error::from_raw_os_error(libc::ENOSPC));
            }
            state.change(Change::Write { inode: self.inode, bytes: Bytes::copy_from_slice(&bytes[..length]) });
            Ok(length)
        })
    }

    fn read(&self, at: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let state = self.files.disk.state();
        let rest = usize::try_from(at).ok().and_then(|at| state.now.bytes(self.inode).get(at..)).unwrap_or_default();
        let length = rest.len().min(buffer.len());
        buffer[..length].copy_from_slice(&rest[..length]);
        Ok(length)
    }

    fn sync(&self) -> io::Result<()> {
        self.files.change(|state| {
            state.change(Change::Sync { inode: self.inode });
            state.synced += u64::from(state.now.folder(self.inode).is_err());
            Ok(())
        })
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        let length = usize::try_from(length).map_err(io::Error::other)?;
        self.files.change(|state| {
            state.change(Change::Truncate { inode: self.inode, length });
            Ok(())
        })
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.files.disk.state().now.bytes(self.inode).len() as u64)
    }
}
