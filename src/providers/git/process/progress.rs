//! Monitors a fetch: reports its progress, and aborts it before it exhausts disk or memory.
//!
//! git reports progress only as text on stderr, so this measures the growth of `objects` and the CPU time instead.
//! Resolving deltas writes nothing for minutes but uses CPU. A stalled transfer does neither.
//!
//! Only the programs that the update's own task starts count. Those that serve or maintain the mirror run in other tasks, and would
//! keep a hung fetch of a busy repository alive.
//!
//! The size of a fetch is unknown in advance. It is aborted when the disk is nearly full, or when git uses too much
//! memory before the first object arrives, which indicates an endless advertisement.

use std::{future::pending, path::Path, pin::pin, sync::Arc, time::Duration};

use super::{
    tools::{Tools, Usage},
    usage::CpuTime,
};
use crate::{
    fs::Durable,
    provider::{Capacity, UpdateContext, UpdateError, tier::OriginCall},
    providers::{
        key_store::{KeyStore, tree_bytes},
        programs::child_memory_limit,
    },
};

/// The sampling interval.
const INTERVAL: Duration = Duration::from_secs(1);
/// The same for CPU time, which is cheaper to read.
const CPU_INTERVAL: Duration = Duration::from_millis(250);
/// 1/N of the disk is reserved for other writers.
const RESERVED_SHARE: u64 = 64;
/// The memory limit for an advertisement: two million references at about a kilobyte each.
const REFERENCES_BYTES_MAX: u64 = 2 << 30;

tokio::task_local! {
    static UPDATE: UpdateContext;
}

/// Runs `update`, and counts the CPU time of each git program that it starts as its progress.
pub(crate) async fn counting_cpu_time<T>(context: &UpdateContext, update: impl Future<Output = T>) -> T {
    UPDATE.scope(context.clone(), update).await
}

/// Reports the CPU time of a process group to the current update, if there is one. Never completes.
pub(super) async fn report_cpu_time<T>(group: Option<u32>) -> T {
    let Some((group, context)) = group.zip(UPDATE.try_with(UpdateContext::clone).ok()) else { return pending().await };
    let mut time = CpuTime::of(group);
    loop {
        tokio::time::sleep(CPU_INTERVAL).await;
        if time.has_grown().await {
            note_work(&context);
        }
    }
}

/// Runs `work`, which clones or fetches into `repository`, and reports its progress.
///
/// # Errors
/// `work` failed, or was aborted for exceeding a limit.
pub(crate) async fn monitored<T>(
    work: impl Future<Output = Result<T, UpdateError>>,
    repository: &Path,
    store: &KeyStore,
    tools: &Arc<dyn Tools>,
    context: &UpdateContext,
) -> Result<T, UpdateError> {
    let mut work = pin!(work);
    let references_bytes_max = child_memory_limit().min(REFERENCES_BYTES_MAX);
    let initial = sample(repository, &store.durable, tools).await;
    let mut previous = initial;
    loop {
        let ended = tokio::time::timeout(INTERVAL, &mut work).await;
        let current = sample(repository, &store.durable, tools).await;
        let grown = current.bytes.saturating_sub(previous.bytes);
        // This is the only sign from tools whose processes have no group on this machine.
        let computed = current.usage.ticks > previous.usage.ticks;
        // Bytes from a peer are already counted by the context.
        if context.peers().is_empty() {
            context.note_progress(grown);
        }
        if let Ok(outcome) = ended {
            return outcome;
        }
        if grown > 0 || computed {
            note_work(context);
        }
        if current.bytes <= initial.bytes && current.usage.memory > references_bytes_max {
            return Err(UpdateError::Unavailable("the origin's reference listing exceeds the memory limit".to_owned()));
        }
        if grown > 0 && !has_free_space(store.capacity().await?) {
            return Err(UpdateError::NoRoom("No space left on the disk for the repository".to_owned()));
        }
        previous = current;
    }
}

/// Reports to the update, and to the clock of the transfer, which may get a second attempt.
fn note_work(context: &UpdateContext) {
    context.note_work();
    OriginCall::clock().note_received();
}

pub(crate) fn has_free_space(Capacity { used, total }: Capacity) -> bool {
    total - used.min(total) > total / RESERVED_SHARE
}

#[derive(Debug, Clone, Copy, Default)]
struct Sample {
    /// The size of `objects`.
    bytes: u64,
    usage: Usage,
}

async fn sample(repository: &Path, durable: &Durable, tools: &Arc<dyn Tools>) -> Sample {
    let repository = repository.to_owned();
    let tools = tools.clone();
    let measure = move |durable: &Durable| {
        let bytes = tree_bytes(durable, &repository.join("objects")).unwrap_or(0);
        Ok(Sample { bytes, usage: tools.usage(&repository) })
    };
    durable.run(measure).await.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::{fs, process::Stdio};

    use tokio::process::Command;

    use super::*;
    use crate::{
        fs::testing::SmallDisk,
        providers::{GitConfig, git::process::system::System, testing::alone},
    };

    fn tools() -> Arc<dyn Tools> {
        Arc::new(System::new(&GitConfig::new("", ""), false).unwrap())
    }

    /// Returns the progress reported within a few seconds while `program` runs in place of git.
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
        let watch = monitored(pending::<Result<(), UpdateError>>(), dir.path(), &store, &tools, &context);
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
        let ended: Result<(), UpdateError> = monitored(grows, &repository, &store, &tools(), &alone()).await;
        assert!(matches!(ended, Err(UpdateError::NoRoom(_))), "{ended:?}");
        assert!(!has_free_space(Capacity { used: 63, total: 64 }) && has_free_space(Capacity { used: 62, total: 64 }));
    }
}
