//! Reads the resource usage of git from `/proc`, or from `ps` on systems without it.

use std::{collections::BTreeSet, fs, path::Path};

use tokio_util::task::AbortOnDropHandle;

use super::{ps, tools::Usage};
use crate::{fs::blocking, provider::heartbeat::Heartbeat};

/// Reports progress now, and whenever a process group has used more CPU time. One that waits for a hung disk uses none.
pub(super) fn report(group: u32, heartbeat: &Heartbeat) -> AbortOnDropHandle<()> {
    heartbeat.beat();
    let heartbeat = heartbeat.downgrade();
    AbortOnDropHandle::new(tokio::spawn(async move {
        let mut time = CpuTime::of(group);
        loop {
            tokio::time::sleep(Heartbeat::INTERVAL).await;
            let Some(heartbeat) = heartbeat.upgrade() else { return };
            if time.has_grown().await {
                heartbeat.beat();
            }
        }
    }))
}

/// Follows the CPU time of a process group.
pub(super) struct CpuTime {
    group: u32,
    ticks: u64,
    /// The processes that are known to be in other groups.
    outsiders: BTreeSet<i32>,
}

impl CpuTime {
    pub(super) fn of(group: u32) -> Self {
        Self { group, ticks: 0, outsiders: BTreeSet::new() }
    }

    /// Returns whether the group has used CPU time since the last call.
    pub(super) async fn has_grown(&mut self) -> bool {
        let group = self.group;
        let mut outsiders = std::mem::take(&mut self.outsiders);
        let sample = blocking(move || Ok((ticks_of(group, &mut outsiders), outsiders)));
        let Ok((ticks, outsiders)) = sample.await else { return false };
        self.outsiders = outsiders;
        ticks > std::mem::replace(&mut self.ticks, ticks)
    }
}

/// Returns the CPU time of a group. It skips the processes that an earlier call has found to be `outsiders`.
fn ticks_of(group: u32, outsiders: &mut BTreeSet<i32>) -> u64 {
    if !has_proc() {
        return ps::of_group(group).ticks;
    }
    let known = std::mem::take(outsiders);
    let mut ticks = 0;
    for number in numbers() {
        let process = if known.contains(&number) { None } else { Process::read(number) };
        match process {
            Some(member) if member.group == group.cast_signed() => ticks += member.ticks,
            _ => {
                outsiders.insert(number);
            }
        }
    }
    ticks
}

fn has_proc() -> bool {
    Path::new("/proc/self/statm").exists()
}

fn numbers() -> impl Iterator<Item = i32> {
    fs::read_dir("/proc").into_iter().flatten().filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
}

/// Returns the usage of the process group that clones or fetches into `repository`. Blocks.
pub(crate) fn of(repository: &Path) -> Option<Usage> {
    if !has_proc() {
        return ps::of_fetch(repository);
    }
    let Process { ticks, memory, .. } = group(repository)?;
    Some(Usage { ticks, memory })
}

fn group(repository: &Path) -> Option<Process> {
    let wanted = repository.to_str()?;
    let processes: Vec<Process> = numbers().filter_map(Process::read).collect();
    // Programs that serve the repository have its path too.
    let fetches = |process: &&Process| {
        let line = fs::read(format!("/proc/{}/cmdline", process.number)).unwrap_or_default();
        let mut arguments = line.split(|byte| *byte == 0);
        arguments.clone().any(|argument| argument == wanted.as_bytes())
            && arguments.any(|argument| [&b"clone"[..], b"fetch", b"ls-remote"].contains(&argument))
    };
    let leader = processes.iter().filter(|process| process.number == process.group).find(fetches)?;
    let members = processes.iter().filter(|process| process.group == leader.group);
    Some(members.fold(Process { number: leader.number, group: leader.group, ..Process::default() }, |sum, process| {
        Process { ticks: sum.ticks + process.ticks, memory: sum.memory + process.memory, ..sum }
    }))
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Process {
    number: i32,
    group: i32,
    ticks: u64,
    /// Bytes of private memory, without mapped files.
    memory: u64,
}

impl Process {
    fn read(number: i32) -> Option<Self> {
        let stat = fs::read_to_string(format!("/proc/{number}/stat")).ok()?;
        let statm = fs::read_to_string(format!("/proc/{number}/statm")).ok()?;
        Self::parse(number, &stat, &statm)
    }

    /// Parses `/proc/NUMBER/stat` and `statm`; the name in parentheses may have any character.
    fn parse(number: i32, stat: &str, statm: &str) -> Option<Self> {
        let headers: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        let ticks = |at: usize| headers.get(at)?.parse::<u64>().ok();
        // Includes the CPU time of children that have exited.
        let ticks = ticks(11)? + ticks(12)? + ticks(13)? + ticks(14)?;
        let mut pages = statm.split_whitespace().skip(1).map_while(|field| field.parse::<u64>().ok());
        let resident = pages.next()?;
        let shared = pages.next()?;
        let memory = resident.saturating_sub(shared) * rustix::param::page_size() as u64;
        Some(Self { number, group: headers.get(2)?.parse().ok()?, ticks, memory })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_parsed_whatever_its_name_is() {
        let stat = "7 (a) b) S 1 5 7 0 -1 4194560 10 20 0 0 3 4 10 20 20 0 1 0";
        let memory = 3 * rustix::param::page_size() as u64;
        let expected = Process { number: 7, group: 5, ticks: 37, memory };
        assert_eq!(Process::parse(7, stat, "90 5 2 1 0 9 0"), Some(expected));
        assert_eq!(Process::parse(7, "7 (a) S 1", "90 5 2 1 0 9 0"), None);
    }
}
