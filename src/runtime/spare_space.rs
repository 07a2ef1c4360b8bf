//! Keeps disk space for a record that has to be written even after other programs have filled the disk.

use std::io;

use bytes::Bytes;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tracing::debug;

use crate::world::Disk;

const RECORD: &str = "spare";
/// Enough for the pending fetches of about 500 repositories.
const BYTES: usize = 128 << 10;
/// What one write leaves free. The rest is taken again, before another program does that.
const STEP_BYTES: usize = 8 << 10;

/// A record without meaning, which shrinks to make space for another.
#[derive(Default)]
pub(super) struct SpareSpace {
    /// Whether it is known to have its full size.
    is_whole: bool,
}

impl SpareSpace {
    /// Restores the full size, if the disk has space for that.
    pub(super) async fn refill(&mut self, disk: &dyn Disk) {
        if self.is_whole {
            return;
        }
        self.is_whole = size(disk).await == BYTES || resize(disk, BYTES).await;
    }

    /// Replaces the record `name` on a disk that is full.
    pub(super) async fn replace(&mut self, disk: &dyn Disk, name: &str, bytes: Bytes) -> io::Result<()> {
        let spare = size(disk).await;
        self.is_whole = false;
        resize(disk, 0).await;
        let written = disk.replace(name, bytes).await;
        resize(disk, spare.saturating_sub(STEP_BYTES)).await;
        written
    }
}

async fn size(disk: &dyn Disk) -> usize {
    disk.read(RECORD).await.ok().flatten().map_or(0, |bytes| bytes.len())
}

/// Returns whether it has succeeded.
async fn resize(disk: &dyn Disk, size: usize) -> bool {
    // Some file systems would compress zeros.
    let noise: Bytes = StdRng::seed_from_u64(0).random_iter::<u8>().take(size).collect();
    let written = disk.replace(RECORD, noise).await;
    written.inspect_err(|error| debug!(%error, size, "cannot keep spare disk space")).is_ok()
}
