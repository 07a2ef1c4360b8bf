//! The progress of a git that fetches, by its growth on disk and its processor time; and when it
//! uses too much.
//!
//! git reports its progress only as text, mixed with its complaints. What it receives grows in
//! `objects`; while it resolves the deltas of a large pack nothing grows for minutes, but it uses a
//! processor. An origin that hangs does neither.
//!
//! git does not announce how much it will send. So a fetch ends when the disk has hardly any space
//! left, before other writers find none; and when git uses much memory before the first object
//! arrives: then the list of references has no end.

use std::{path::Path, pin::pin, sync::Arc, time::Duration};

use super::tools::{Tools, Usage};
use crate::{
    durable::Durable,
    provider::{Capacity, UpdateContext, UpdateError},
    providers::{
        key_store::{KeyStore, tree_bytes},
        programs::memory_of_children,
    },
};

/// Pause between two checks.
const INTERVAL: Duration = Duration::from_secs(1);
/// This part of the disk is left to other writers.
const ROOM_LEFT: u64 = 64;
/// Memory that a list of references may use, within the limit of a program: about a kilobyte for
/// each, so two million.
const REFERENCES_BYTES_MAX: u64 = 2 << 30;

/// Runs `work`, in which git clones or fetches into `repository` on `store`, and reports its
/// progress.
///
/// # Errors
/// The errors of `work`; or it uses too much, and is dropped.
pub(crate) async fn watched<T>(
    work: impl Future<Output = Result<T, UpdateError>>,
    repository: &Path,
    store: &KeyStore,
    tools: &Arc<dyn Tools>,
    context: &UpdateContext,
) -> Result<T, UpdateError> {
    let mut work = pin!(work);
    let references_bytes_max = memory_of_children().min(REFERENCES_BYTES_MAX);
    let begun = seen_of(repository, &store.durable, tools).await;
    let mut seen = begun;
    loop {
        tokio::select! {
            outcome = &mut work => return outcome,
            () = tokio::time::sleep(INTERVAL) => {}
        }
        let sees = seen_of(repository, &store.durable, tools).await;
        let (grown, computed) = (sees.bytes.saturating_sub(seen.bytes), sees.usage.ticks > seen.usage.ticks);
        // What comes from another node is counted as it is sent.
        if context.peers().is_empty() {
            context.note_progress(grown);
        }
        if grown > 0 || computed {
            context.note_work();
        }
        if sees.bytes <= begun.bytes && sees.usage.memory > references_bytes_max {
            return Err(UpdateError::Unavailable("the list of its references has no end".to_owned()));
        }
        if grown > 0 && !has_room(store.capacity().await?) {
            return Err(UpdateError::NoRoom("No space left on the disk for all of it".to_owned()));
        }
        seen = sees;
    }
}

pub(crate) fn has_room(Capacity { used, total }: Capacity) -> bool {
    total - used.min(total) > total / ROOM_LEFT
}

#[derive(Debug, Clone, Copy, Default)]
struct Seen {
    /// The size of `objects`.
    bytes: u64,
    usage: Usage,
}

async fn seen_of(repository: &Path, durable: &Durable, tools: &Arc<dyn Tools>) -> Seen {
    let (repository, tools) = (repository.to_owned(), tools.clone());
    let look = move |durable: &Durable| {
        let bytes = tree_bytes(durable, &repository.join("objects")).unwrap_or(0);
        Ok(Seen { bytes, usage: tools.usage(&repository) })
    };
    durable.run(look).await.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::{fs, future::pending, process::Stdio};

    use tokio::process::Command;

    use super::*;
    use crate::{
        durable::testing::SmallDisk,
        providers::{GitConfig, git::process::system::System, testing::alone},
    };

    fn tools() -> Arc<dyn Tools> {
        Arc::new(System::new(&GitConfig::new("", ""), false).unwrap())
    }

    /// The progress that is reported within some seconds while `program` runs in place of git.
    async fn progress(program: &str) -> u64 {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("objects")).unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", program, "sh", "fetch"]).arg(dir.path()).process_group(0).kill_on_drop(true);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let _child = command.spawn().unwrap();
        let context = alone();
        let store = KeyStore::open(&dir.path().join("shelf")).unwrap();
        let tools = tools();
        let watch = watched(pending::<Result<(), UpdateError>>(), dir.path(), &store, &tools, &context);
        let moved = async {
            while context.progress().mark() == 0 {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::select! {
            never = watch => panic!("{never:?}"),
            _ = tokio::time::timeout(INTERVAL * 5, moved) => context.progress().mark(),
        }
    }

    #[tokio::test]
    async fn a_program_that_writes_or_computes_makes_progress_and_one_that_waits_does_not() {
        let grows = "while sleep 0.2; do echo 0123456789 >> \"$2/objects/pack\"; done";
        let (growing, computing, waiting) =
            tokio::join!(progress(grows), progress("while :; do :; done"), progress("sleep 8; true"));
        assert!(growing >= 11, "{growing}");
        assert!(computing > 0);
        assert_eq!(waiting, 0);
    }

    #[tokio::test]
    async fn a_fetch_ends_before_the_disk_is_full() {
        let Some(disk) = SmallDisk::mount(8 << 10) else { return };
        let store = KeyStore::open(&disk.path().join("shelf")).unwrap();
        let repository = disk.path().join("repository");
        fs::create_dir_all(repository.join("objects")).unwrap();
        let file = repository.join("objects/pack");
        let grows = async {
            loop {
                tokio::time::sleep(Duration::from_millis(20)).await;
                let length = fs::metadata(&file).map_or(0, |meta| meta.len());
                fs::write(&file, vec![0; usize::try_from(length).unwrap() + (32 << 10)])?;
            }
        };
        let ended: Result<(), UpdateError> = watched(grows, &repository, &store, &tools(), &alone()).await;
        assert!(matches!(ended, Err(UpdateError::NoRoom(_))), "{ended:?}");
        assert!(!has_room(Capacity { used: 63, total: 64 }) && has_room(Capacity { used: 62, total: 64 }));
    }
}
