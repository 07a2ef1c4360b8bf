//! The options that tune each cache of files.

use std::time::Duration;

use clap::Args;
use datad_gossip::{internal::syntax::parse_duration, providers::Files};
use serde::{Deserialize, Serialize};

/// Longer than a sync on a healthy SSD, so that a response usually implies a durable copy.
const COMMIT_WAIT: Duration = Duration::from_millis(10);

#[derive(Args, Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct StoreOptions {
    /// Size of the memory cache for small files and their metadata, for each origin of files [default: up to 96MiB, within the memory budget]
    #[arg(long, env = "DATAD_FILES_MEMORY_BYTES", value_name = "SIZE")]
    files_memory_bytes: Option<u64>,
    /// How long clients wait for a downloaded file of up to 1 MiB to reach the disk, before they get it from memory
    /// [default: 10ms]
    #[arg(long, env = "DATAD_FILES_COMMIT_WAIT", value_name = "TIME", value_parser = parse_duration)]
    #[serde(default, with = "humantime_serde", skip_serializing_if = "Option::is_none")]
    files_commit_wait: Option<Duration>,
}

impl StoreOptions {
    pub(crate) fn commit_wait(self) -> Duration {
        self.files_commit_wait.unwrap_or(COMMIT_WAIT)
    }

    pub(crate) fn apply(self, files: Files) -> Files {
        match self.files_memory_bytes {
            Some(bytes) => files.with_memory_bytes(bytes),
            None => files,
        }
    }
}
