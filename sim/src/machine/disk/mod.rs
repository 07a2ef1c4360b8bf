//! A disk: the files of a machine, which can be slow, full or failing, and of which a crash leaves no
//! more than what was synced.
//!
//! ```text
//!   node:  Durable, catalog, stores --> FileSystem (files.rs) --> changes, in order --> the present files
//!   crash: what was certain before + the synced changes + any part of the others (tree.rs)
//! ```

mod files;
mod tree;

use std::{
    collections::BTreeMap,
    io,
    path::Path,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use datad_gossip::internal::world::{self, FileSystem, OpenAs};
use futures::FutureExt;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use self::tree::{Change, Inode, Tree, lose_power};
use super::trap::Trap;
use crate::model::{BEGAN_UNIX_MS, Clock, Left};

/// How long an operation that changes files takes on a healthy disk.
const WRITE: Duration = Duration::from_millis(2);
/// The operating system writes everything to the medium after this time.
const WRITE_BACK: Duration = Duration::from_secs(30);
/// The default space: a terabyte, which no run fills.
const DISK_BYTES: u64 = 1 << 40;
/// The share of writes that write only a part, as the operating system may do at any time.
const SHORT_WRITES: f64 = 0.05;
/// The most changes of an operation that still succeed when the disk begins to fail.
const LAST_CHANGES: u32 = 5;

/// The faults of a disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Condition {
    /// The number of faults that have filled it up.
    pub full: u32,
    /// The number of faults that make writes fail, and longer reads break off.
    pub failing: u32,
    /// The number of faults that make reads for clients hang.
    pub hanging: u32,
    /// Additional time that a write takes.
    pub delay: Duration,
}

/// The disk of one machine. A handle; clones are the same disk.
#[derive(Debug, Clone)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
    /// The moment at which the machine is to lose its power.
    pub trap: Trap,
}

#[derive(Debug)]
struct State {
    clock: Clock,
    rng: StdRng,
    /// The wall clock at the beginning of the run, since 1970.
    began: Duration,
    condition: Condition,
    is_read_only: bool,
    bytes_max: u64,
    /// The number of the present start of the machine.
    start: u64,
    /// The files as processes see them.
    now: Tree,
    /// The files as they are after any crash, without `changes`.
    medium: Tree,
    /// Later changes, and when the operations that made them end.
    changes: Vec<(Change, Duration)>,
    next: Inode,
    /// Open files, and how often.
    open: BTreeMap<Inode, usize>,
    /// When the operation in progress ends.
    ends: Option<Duration>,
    /// The number of changes that it may still make, if the disk fails.
    last: u32,
    /// The number of changes so far.
    made: u64,
    /// The number of files that were made durable so far.
    synced: u64,
}

impl SimDisk {
    /// An empty disk.
    #[must_use]
    pub fn new(seed: u64, clock: Clock) -> Self {
        let state = State {
            clock,
            rng: StdRng::seed_from_u64(seed),
            began: Duration::from_millis(BEGAN_UNIX_MS),
            condition: Condition::default(),
            is_read_only: false,
            bytes_max: DISK_BYTES,
            start: 0,
            now: Tree::default(),
            medium: Tree::default(),
            changes: Vec::new(),
            next: tree::ROOT + 1,
            open: BTreeMap::new(),
            ends: None,
            last: 0,
            made: 0,
            synced: 0,
        };
        Self { state: Arc::new(Mutex::new(state)), trap: Trap::default() }
    }

    /// From now on, chance follows from this seed.
    pub fn begin_anew(&self, seed: u64) {
        self.state().rng = StdRng::seed_from_u64(seed);
    }

    /// Changes its faults.
    pub fn change(&self, change: impl FnOnce(&mut Condition)) {
        change(&mut self.state().condition);
    }

    pub(crate) fn set_read_only(&self, is_read_only: bool) {
        self.state().is_read_only = is_read_only;
    }

    /// Fails while the disk is read-only.
    pub(crate) fn check_writable(&self) -> io::Result<()> {
        if self.state().is_read_only { Err(io::Error::from_raw_os_error(libc::EROFS)) } else { Ok(()) }
    }

    /// Its faults.
    #[must_use]
    pub fn condition(&self) -> Condition {
        self.state().condition
    }

    /// Whether a fault makes it fail.
    #[must_use]
    pub fn is_failing(&self) -> bool {
        self.state().condition.failing > 0
    }

    /// Whether reads for clients hang.
    #[must_use]
    pub fn hangs(&self) -> bool {
        self.state().condition.hanging > 0
    }

    /// Whether a fault has filled it up.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.state().condition.full > 0
    }

    /// The number of files that were made durable so far.
    #[must_use]
    pub fn written(&self) -> u64 {
        self.state().synced
    }

    /// Takes the time of a write, and fails if the disk is broken at the beginning or breaks
    /// meanwhile. The caller does the write itself.
    ///
    /// # Errors
    /// The disk is full or fails.
    pub async fn write(&self) -> io::Result<()> {
        let condition = self.state().condition;
        tokio::time::sleep(WRITE + condition.delay).await;
        self.check_writable()?;
        let condition = self.state().condition;
        if condition.full > 0 {
            return Err(io::Error::from_raw_os_error(libc::ENOSPC));
        }
        if condition.failing > 0 {
            return Err(io::Error::from_raw_os_error(libc::EIO));
        }
        Ok(())
    }

    /// Takes the time of a removal, up to `longest`, and fails if the disk does then. The caller does the removal
    /// itself.
    ///
    /// # Errors
    /// The disk fails.
    pub async fn remove(&self, longest: Duration) -> io::Result<()> {
        let share = self.state().rng.random::<f64>();
        tokio::time::sleep(longest.mul_f64(share)).await;
        if self.is_failing() { Err(io::Error::from_raw_os_error(libc::EIO)) } else { Ok(()) }
    }

    /// The process of the machine has ended: nothing that is left of it changes the disk any more.
    pub fn detach(&self) {
        self.state().start += 1;
    }

    /// The machine loses its power, or its process is killed.
    pub fn crash(&self, left: Left) {
        let state = &mut *self.state();
        // Operations in progress break off anywhere.
        let now = state.clock.now();
        let certain = state.changes.iter().rposition(|(_, ends)| *ends <= now).map_or(0, |last| last + 1);
        let cut = state.rng.random_range(certain..=state.changes.len());
        state.changes.truncate(cut);
        match left {
            // The operating system goes on, and a loss of power may follow.
            Left::Kept => {}
            Left::Synced => lose_power(&mut state.medium, &std::mem::take(&mut state.changes), &mut state.rng),
            Left::Nothing => {
                state.medium = Tree::default();
                state.changes = Vec::new();
            }
        }
        state.now = state.medium.clone();
        for (change, at) in state.changes.iter() {
            state.now.apply(change, *at);
        }
        state.now.free(|_| false);
    }

    /// An operation begins. Returns how long it takes if it changes anything.
    fn begin(&self) -> Duration {
        let state = &mut *self.state();
        let takes = WRITE + state.condition.delay;
        state.ends = Some(state.clock.now() + takes);
        state.last = state.rng.random_range(0..=LAST_CHANGES);
        takes
    }

    /// It has ended. Returns the number of changes so far.
    fn end(&self) -> u64 {
        let state = &mut *self.state();
        state.ends = None;
        state.last = 0;
        state.write_back();
        state.made
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics while it holds this lock")
    }
}

impl State {
    fn change(&mut self, change: Change) {
        let now = self.clock.now();
        self.now.apply(&change, now);
        self.changes.push((change, self.ends.unwrap_or(now)));
        self.made += 1;
    }

    /// Whether a change fails because the disk does. The first ones of an operation may succeed.
    fn fails(&mut self) -> bool {
        if self.condition.failing == 0 {
            return false;
        }
        let fails = self.last == 0;
        self.last = self.last.saturating_sub(1);
        fails
    }

    /// How many of these bytes can be written now.
    fn room_for(&mut self, bytes: usize) -> usize {
        let free = self.bytes_max.saturating_sub(self.now.bytes_used());
        let mut length = bytes.min(usize::try_from(free).unwrap_or(usize::MAX));
        if self.condition.full > 0 {
            // A few bytes fit into the last block of the file.
            length = if self.last == 0 { 0 } else { length.min(self.rng.random_range(0..64)) };
            self.last = 0;
        } else if length > 1 && self.rng.random_bool(SHORT_WRITES) {
            length = self.rng.random_range(1..length);
        }
        length
    }

    fn write_back(&mut self) {
        let until = self.clock.now().saturating_sub(WRITE_BACK);
        let count = self.changes.iter().take_while(|(_, ends)| *ends < until).count();
        if count == 0 {
            return;
        }
        for (change, at) in self.changes.drain(..count) {
            self.medium.apply(&change, at);
        }
        let open = &self.open;
        self.now.free(|inode| open.contains_key(&inode));
        self.medium.free(|inode| open.contains_key(&inode));
    }
}

/// The folder of a provider's records.
const RECORDS: &str = "/provider";

/// The records of a provider on the disk of its machine, each a name and bytes. They share the disk's
/// faults, and a crash leaves of them what it leaves of everything else. A handle; clones are the same
/// records.
#[derive(Debug, Clone)]
pub struct Records {
    files: Arc<dyn FileSystem>,
    records: Arc<dyn world::Disk>,
}

impl Records {
    /// The records on this disk, for the process that runs now.
    #[must_use]
    pub fn new(disk: &SimDisk) -> Self {
        let files = disk.files();
        Self { records: world::records(files.clone(), RECORDS), files }
    }

    /// The names of all records, in order.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        let listed = self.files.list(Path::new(RECORDS)).unwrap_or_default().into_iter();
        let mut names: Vec<String> = listed.filter_map(|entry| name_of(entry.name.to_str()?)).collect();
        names.sort();
        names
    }

    /// The bytes of a record, at once.
    #[must_use]
    pub fn read(&self, name: &str) -> Option<Bytes> {
        self.records.read(&file_of(name)).now_or_never()?.ok()?
    }

    /// Writes a record, or replaces it as a whole. It is durable when this returns; if this is cancelled or
    /// a crash interrupts it, the record is the old one or the new one.
    ///
    /// # Errors
    /// The disk is full or fails; the old record is still there.
    pub async fn write(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        self.records.replace(&file_of(name), bytes).await
    }

    /// Removes a record, if it is there. It does not come back once this has returned.
    ///
    /// # Errors
    /// The disk fails; the record may still be there.
    pub async fn remove(&self, name: &str) -> io::Result<()> {
        let files = self.files.clone();
        let path = Path::new(RECORDS).join(file_of(name));
        let outcome = Arc::new(Mutex::new(Ok(())));
        let removed = outcome.clone();
        let work = move || {
            let done = match files.remove_file(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                Err(error) => Err(error),
                Ok(()) => files.open(Path::new(RECORDS), OpenAs::Present).and_then(|folder| folder.sync()),
            };
            *removed.lock().expect("nothing panics while it holds this lock") = done;
        };
        self.files.run(Box::new(work)).await;
        std::mem::replace(&mut outcome.lock().expect("nothing panics while it holds this lock"), Ok(()))
    }
}

/// The name of a record's file: in it, a slash would mean a folder, and a dot a file that is being written.
fn file_of(name: &str) -> String {
    name.replace('%', "%25").replace('/', "%2F").replace('.', "%2E")
}

/// The name of the record in this file, if it is one.
fn name_of(file: &str) -> Option<String> {
    (!file.contains('.')).then(|| file.replace("%2E", ".").replace("%2F", "/").replace("%25", "%"))
}
