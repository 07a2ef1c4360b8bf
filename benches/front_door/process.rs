//! Finds, starts and stops server processes, and measures their CPU time.

use std::{
    collections::BTreeMap,
    env,
    ffi::OsStr,
    fs,
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, exit},
    thread::sleep,
    time::{Duration, Instant},
};

use rustix::{
    param::clock_ticks_per_second,
    process::{Pid, Signal, kill_process},
};

/// How long a program may take to start, and to stop before it is killed.
const TIMEOUT: Duration = Duration::from_secs(30);
const STEP: Duration = Duration::from_millis(20);

/// The programs that have to be installed, and their packages in Debian.
const PROGRAMS: [(&str, &str); 6] = [
    ("nginx", "nginx"),
    ("haproxy", "haproxy"),
    ("wrk", "wrk"),
    ("fcgiwrap", "fcgiwrap"),
    ("git", "git"),
    ("setpriv", "util-linux"),
];

/// Exits if a required program is missing. The status is 0, so that `cargo bench` continues with other benchmarks.
pub(crate) fn require_programs() {
    let missing: Vec<&str> =
        PROGRAMS.iter().filter(|(name, _)| find(name).is_none()).map(|(_, package)| *package).collect();
    if !missing.is_empty() {
        eprintln!("Nothing is measured: programs are missing. On Debian: apt-get install {}", missing.join(" "));
        exit(0);
    }
}

/// Finds a program, also in the folders that only root has in its `PATH`.
fn find(name: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let folders = env::split_paths(&path).chain(["/usr/sbin".into(), "/sbin".into()]);
    folders.map(|folder| folder.join(name)).find(|file| file.is_file())
}

/// Returns the path of a required program.
pub(crate) fn path(name: &str) -> PathBuf {
    find(name).expect("it was there when this program started")
}

pub(crate) fn command(name: &str) -> Command {
    Command::new(path(name))
}

/// A server that gets SIGTERM when this program ends, also if that is killed.
pub(crate) fn server(program: impl AsRef<OsStr>) -> Command {
    let mut command = command("setpriv");
    command.args(["--pdeathsig", "TERM", "--"]).arg(program);
    command
}

/// Addresses on this machine that were free a moment ago.
pub(crate) fn free_addresses<const COUNT: usize>() -> [SocketAddr; COUNT] {
    // All at once, because the system may give out a port again as soon as it is free.
    let listeners = [(); COUNT].map(|()| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap());
    listeners.map(|listener| listener.local_addr().unwrap())
}

/// A server that is stopped when this is dropped.
pub(crate) struct Process(Child);

impl Process {
    pub(crate) fn start(command: &mut Command) -> Self {
        Self(command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}")))
    }

    /// Waits until `ready` has a value. Panics with the content of `log` if that takes too long, or the
    /// process ends.
    pub(crate) fn until<T>(&mut self, log: &Path, mut ready: impl FnMut() -> Option<T>) -> T {
        let started = Instant::now();
        loop {
            if let Some(value) = ready() {
                return value;
            }
            let runs = self.0.try_wait().unwrap().is_none() && started.elapsed() < TIMEOUT;
            assert!(runs, "a server did not start: {}", fs::read_to_string(log).unwrap_or_default());
            sleep(STEP);
        }
    }

    /// Waits until it accepts connections.
    pub(crate) fn until_listening(&mut self, log: &Path, address: SocketAddr) {
        self.until(log, || TcpStream::connect(address).ok());
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let pid = i32::try_from(self.0.id()).ok().and_then(Pid::from_raw).unwrap();
        let _ = kill_process(pid, Signal::TERM);
        let started = Instant::now();
        while matches!(self.0.try_wait(), Ok(None)) && started.elapsed() < TIMEOUT {
            sleep(STEP);
        }
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns the CPU seconds used by these processes and their descendants.
pub(crate) fn cpu_seconds(processes: &[&Process]) -> f64 {
    let all = all_processes();
    let mut pids: Vec<u32> = processes.iter().map(|process| process.0.id()).collect();
    let mut ticks = 0;
    while let Some(pid) = pids.pop() {
        ticks += all.get(&pid).map_or(0, |(_, ticks)| *ticks);
        pids.extend(all.iter().filter(|(_, (parent, _))| *parent == pid).map(|(child, _)| child));
    }
    ticks as f64 / clock_ticks_per_second() as f64
}

/// Returns the resident memory of the children of `process`.
pub(crate) fn resident_mib(process: &Process) -> usize {
    let children = all_processes().into_iter().filter(|(_, (parent, _))| *parent == process.0.id());
    let pages =
        |(pid, _)| fs::read_to_string(format!("/proc/{pid}/statm")).ok()?.split(' ').nth(1)?.parse::<usize>().ok();
    (children.filter_map(pages).sum::<usize>() * rustix::param::page_size()) >> 20
}

/// Returns each process's parent and CPU ticks, including those of its exited children.
fn all_processes() -> BTreeMap<u32, (u32, u64)> {
    let entries = fs::read_dir("/proc").unwrap().filter_map(Result::ok);
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let read = |pid: u32| {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        // The name before the last parenthesis may contain anything.
        let fields: Vec<&str> = stat.rsplit_once(") ")?.1.split(' ').collect();
        let ticks = fields[11..15].iter().filter_map(|field| field.parse::<u64>().ok()).sum();
        Some((pid, (fields[1].parse().ok()?, ticks)))
    };
    pids.filter_map(read).collect()
}
