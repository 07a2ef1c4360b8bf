//! The cores, memory and file descriptors available to this process, from which default limits are derived.

use std::{fs, path::Path};

#[cfg(unix)]
use rustix::process::{Resource, getrlimit};

/// What a node may use of its machine. The default describes a small server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Resources {
    /// CPU cores.
    pub cores: u64,
    /// The machine's memory, capped by the limits of the process's control group.
    pub memory_bytes: u64,
    /// The limit on open files.
    pub descriptors: u64,
}

impl Default for Resources {
    fn default() -> Self {
        Self { cores: 2, memory_bytes: 2 << 30, descriptors: 4_096 }
    }
}

impl Resources {
    pub(crate) fn detect() -> Self {
        Self {
            cores: processors(),
            memory_bytes: memory_bytes().unwrap_or(Self::default().memory_bytes),
            // Windows has no such limit.
            #[cfg(windows)]
            descriptors: u64::MAX,
            #[cfg(unix)]
            descriptors: getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX),
        }
    }
}

pub(crate) fn processors() -> u64 {
    std::thread::available_parallelism().map_or(1, |count| count.get() as u64)
}

/// Returns the available memory, or `None` if it is unknown.
pub(crate) fn memory_bytes() -> Option<u64> {
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    physical_bytes().into_iter().chain(cgroup_limit(Path::new("/sys/fs/cgroup"), &groups)).min()
}

fn physical_bytes() -> Option<u64> {
    let text = fs::read_to_string("/proc/meminfo").ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
}

/// Returns the lowest limit of `groups` and their ancestors. A container may have its own group mounted as the root,
/// so missing levels are skipped.
fn cgroup_limit(mount: &Path, groups: &str) -> Option<u64> {
    let limit = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        let file = match controllers {
            "" => "memory.max",
            v1 if v1.split(',').any(|name| name == "memory") => "memory.limit_in_bytes",
            _ => return None,
        };
        let read = |level: &Path| fs::read_to_string(mount.join(controllers).join(level).join(file)).ok();
        let levels = Path::new(group.trim_start_matches('/')).ancestors();
        levels.filter_map(|level| read(level)?.trim().parse::<u64>().ok()).min()
    };
    groups.lines().filter_map(limit).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_a_group_and_its_ancestors_applies() {
        let mount = tempfile::tempdir().unwrap();
        for (file, limit) in [
            ("pod/memory.max", "2000\n"),
            ("pod/unlimited/memory.max", "max\n"),
            ("pod/small/memory.max", "1000\n"),
            ("memory/memory.limit_in_bytes", "3000\n"),
        ] {
            let file = mount.path().join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, limit).unwrap();
        }
        for (groups, expected) in [
            ("0::/pod/small", Some(1000)),
            ("0::/pod/unlimited", Some(2000)),
            ("5:cpu:/pod\n4:memory:/not/mounted\n0::/", Some(3000)),
            ("0::/", None),
            ("", None),
        ] {
            assert_eq!(cgroup_limit(mount.path(), groups), expected, "{groups}");
        }
    }
}
