//! Limits the memory, CPU time and open files of child processes and their descendants.
//!
//! A supervisor limits itself before it starts the program. Otherwise the node sets the limits right after spawning,
//! because doing so before `exec` requires unsafe code. The program is still loading then, so it cannot exceed them by
//! much. Only Linux can limit another process, so elsewhere programs are limited only with a supervisor.
//!
//! The memory limit covers writable memory (`RLIMIT_DATA`), so packs of any size can be mapped. Disk use is monitored
//! separately, in `git/process/progress.rs`.

use rustix::{
    io::Result,
    process::{Pid, Resource, Rlimit, getrlimit, setrlimit},
};

use crate::world::resources::{memory_bytes, processors};

#[cfg(feature = "git")]
const PROGRAMS_PER_PROCESSOR: u64 = 16;
#[cfg(feature = "git")]
const PROGRAM_BYTES: u64 = 256 << 20;
#[cfg(feature = "git")]
const PROGRAMS_MIN: u64 = 4;
#[cfg(feature = "git")]
const PROGRAMS_MAX: u64 = 64;
/// The limit also counts untouched thread stacks, so a program may not even start with less.
const STARTUP_BYTES: u64 = 256 << 20;
const MEMORY_BYTES_MIN: u64 = 1 << 30;
const MEMORY_BYTES_MAX: u64 = 8 << 30;
/// The longest duration of an update, for each CPU: resolving deltas keeps all of them busy.
const PROCESSOR_SECONDS_MAX: u64 = 24 * 3_600;
/// Enough for git, which opens some packs and their indices.
const FILES_MAX: u64 = 1_024;

/// The limits of one program: a quarter of the available memory, between 1 GiB (less in a small container) and
/// 8 GiB; a day of all processors; 1,024 files; no core dump.
pub(crate) fn limits_of_children() -> [(Resource, u64); 4] {
    [
        (Resource::Data, child_memory_limit()),
        (Resource::Cpu, PROCESSOR_SECONDS_MAX * processors()),
        (Resource::Nofile, FILES_MAX),
        (Resource::Core, 0),
    ]
}

/// Returns the memory limit of one program.
pub(crate) fn child_memory_limit() -> u64 {
    memory_bytes().map_or(MEMORY_BYTES_MIN, |all| {
        // In a small container, the program must fail before the kernel kills the whole container.
        let minimum = (all / 4 * 3).clamp(STARTUP_BYTES, MEMORY_BYTES_MIN);
        (all / 4).clamp(minimum, MEMORY_BYTES_MAX)
    })
}

/// Returns the default number of concurrent programs, from 4 to 64: at most 16 for each CPU, since they also wait for
/// I/O, and one for each 256 MiB.
#[cfg(feature = "git")]
pub(crate) fn default_concurrency() -> usize {
    programs_for(processors(), memory_bytes().unwrap_or(MEMORY_BYTES_MIN))
}

#[cfg(feature = "git")]
fn programs_for(processors: u64, memory_bytes: u64) -> usize {
    let most = (processors * PROGRAMS_PER_PROCESSOR).min(memory_bytes / PROGRAM_BYTES);
    usize::try_from(most.clamp(PROGRAMS_MIN, PROGRAMS_MAX)).expect("bounded above")
}

/// Limits a process that was just spawned, unless it has already exited.
pub(crate) fn limit(child: Pid) {
    lower_all(Some(child));
}

/// Limits the memory, CPU time and open files of this process, a [supervisor](crate::providers::GitConfig::supervisor),
/// and of its children. Call it before spawning anything. It never raises a limit.
pub fn limit_supervisor() {
    lower_all(None);
}

fn lower_all(process: Option<Pid>) {
    for (resource, wanted) in limits_of_children() {
        if let Err(error) = lower(process, resource, wanted) {
            tracing::debug!(?resource, %error, "a program cannot be limited");
        }
    }
}

/// Never raises a limit: a child begins with the limits of this process.
fn lower(process: Option<Pid>, resource: Resource, wanted: u64) -> Result<()> {
    let known = getrlimit(resource);
    let lowest = |limit: Option<u64>| Some(limit.map_or(wanted, |limit| limit.min(wanted)));
    let lower = Rlimit { current: lowest(known.current), maximum: lowest(known.maximum) };
    match process {
        None => setrlimit(resource, lower),
        #[cfg(target_os = "linux")]
        Some(_) => rustix::process::prlimit(process, resource, lower).map(drop),
        #[cfg(not(target_os = "linux"))]
        Some(_) => Err(rustix::io::Errno::NOSYS),
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use tokio::{io::AsyncWriteExt, process::Command};

    use super::*;
    use crate::providers::programs::Group;

    #[tokio::test]
    async fn a_program_and_what_it_starts_is_limited() {
        let mut command = Command::new("bash");
        command.args(["-c", "read line; bash -c 'ulimit -H -d; ulimit -H -t; ulimit -H -n; ulimit -H -c'"]);
        command.stdin(std::process::Stdio::piped()).stdout(std::process::Stdio::piped());
        let mut group = Group::spawn(&mut command).unwrap();
        group.child.stdin.take().unwrap().write_all(b"go\n").await.unwrap();
        let mut said = String::new();
        let mut stdout = group.child.stdout.take().unwrap();
        tokio::io::AsyncReadExt::read_to_string(&mut stdout, &mut said).await.unwrap();
        let [(_, memory), (_, seconds), ..] = limits_of_children();
        let lines: Vec<u64> = said.lines().filter_map(|line| line.parse().ok()).collect();
        let [data_kib, cpu, files, core] = lines[..] else { panic!("{said}") };
        assert_eq!((data_kib, cpu, core), (memory / 1024, seconds, 0));
        assert!(
            seconds >= crate::core::updater::FETCH_MAX.as_secs(),
            "an update that makes progress may take that long"
        );
        assert!(files <= FILES_MAX);
    }

    #[cfg(feature = "git")]
    #[test]
    fn small_machines_run_few_programs_at_once() {
        const GIB: u64 = 1 << 30;
        assert_eq!(programs_for(1, GIB), 4);
        assert_eq!(programs_for(2, 24 * GIB), 32);
        assert_eq!(programs_for(2, 4 * GIB), 16);
        assert_eq!(programs_for(128, 512 * GIB), 64);
        assert_eq!(programs_for(1, 0), 4);
    }
}
