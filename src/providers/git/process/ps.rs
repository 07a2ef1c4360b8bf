//! Reads the resource usage of git from `ps`, on systems without `/proc`. All functions block.
//!
//! It is less exact: memory includes mapped files, and CPU time lacks that of children that have exited.

use std::{path::Path, process::Command};

use super::tools::Usage;

const TICKS_PER_SECOND: f64 = 100.0;

struct ProcessRow {
    id: u32,
    group: u32,
    usage: Usage,
    /// The command line, split at spaces even within an argument.
    words: Vec<String>,
}

pub(super) fn of_group(group: u32) -> Usage {
    total(&list(), group)
}

/// Returns the usage of the process group that clones or fetches into `repository`.
pub(super) fn of_fetch(repository: &Path) -> Option<Usage> {
    let path: Vec<&str> = repository.to_str()?.split_whitespace().collect();
    let rows = list();
    let leader = rows.iter().find(|row| row.id == row.group && row.fetches_into(&path))?;
    Some(total(&rows, leader.group))
}

fn total(rows: &[ProcessRow], group: u32) -> Usage {
    let mut total = Usage::default();
    for row in rows.iter().filter(|row| row.group == group) {
        total.ticks += row.usage.ticks;
        total.memory += row.usage.memory;
    }
    total
}

fn list() -> Vec<ProcessRow> {
    let arguments = ["-A", "-ww", "-o", "pid=", "-o", "pgid=", "-o", "time=", "-o", "rss=", "-o", "args="];
    match Command::new("ps").args(arguments).output() {
        Ok(output) => String::from_utf8_lossy(&output.stdout).lines().filter_map(ProcessRow::parse).collect(),
        Err(error) => {
            tracing::debug!(%error, "cannot run ps to measure git");
            Vec::new()
        }
    }
}

impl ProcessRow {
    fn parse(line: &str) -> Option<Self> {
        let mut words = line.split_whitespace();
        let id = words.next()?.parse().ok()?;
        let group = words.next()?.parse().ok()?;
        let ticks = parse_ticks(words.next()?)?;
        let memory_kib: u64 = words.next()?.parse().ok()?;
        let usage = Usage { ticks, memory: memory_kib << 10 };
        Some(Self { id, group, usage, words: words.map(str::to_owned).collect() })
    }

    fn fetches_into(&self, path: &[&str]) -> bool {
        let has_path = !path.is_empty() && self.words.windows(path.len()).any(|words| words == path);
        has_path && self.words.iter().any(|word| ["clone", "fetch", "ls-remote"].contains(&word.as_str()))
    }
}

/// Parses `[[DAYS-]HOURS:]MINUTES:SECONDS`. On macOS, the seconds have a fraction.
fn parse_ticks(time: &str) -> Option<u64> {
    let mut seconds = 0.0;
    for (part, unit) in time.rsplit([':', '-']).zip([1.0, 60.0, 3_600.0, 86_400.0]) {
        seconds += part.replace(',', ".").parse::<f64>().ok()? * unit;
    }
    Some((seconds * TICKS_PER_SECOND).round() as u64)
}

#[cfg(test)]
mod tests {
    use std::{os::unix::process::CommandExt, process::Stdio};

    use super::*;

    #[test]
    fn times_of_macos_and_linux_are_parsed() {
        assert_eq!(parse_ticks("2:03.45"), Some(12_345));
        assert_eq!(parse_ticks("1-01:00:02"), Some(9_000_200));
        assert_eq!(parse_ticks("-"), None);
    }

    #[test]
    fn a_fetch_is_found_by_its_whole_path() {
        let folder = tempfile::tempdir().unwrap();
        let repository = folder.path().join("a repository");
        let mut command = Command::new("sh");
        command.args(["-c", "read line", "fetch"]).arg(&repository).stdin(Stdio::piped()).process_group(0);
        let mut child = command.spawn().unwrap();
        assert!(of_fetch(&folder.path().join("a repo")).is_none());
        assert!(of_fetch(&repository).unwrap().memory > 0);
        assert!(of_group(child.id()).memory > 0);
        child.wait().unwrap();
        assert!(of_fetch(&repository).is_none());
    }
}
