//! File downloads over keep-alive connections.

use std::{cell::RefCell, fs, net::SocketAddr, path::Path};

use crate::{
    Options,
    client::load,
    cluster::Cluster,
    process::Process,
    rivals::{haproxy, nginx, tls},
    turns::{Row, Side, compare, line, median_of},
};

/// From this size on, throughput is measured in bytes, because few requests finish within a turn.
const LARGE_BYTES: usize = 1 << 20;

/// Files in the cluster for [`Workload::Distinct`]. The load uses the third that one node holds.
const DISTINCT_FILES: usize = 1_200;

/// Cycles through `paths`. The unique header keeps a later cycle from being coalesced with an earlier one, or served
/// from a response cache.
const CYCLE: &str = r"
local threads, sent = 0, 0
setup = function(thread) threads = threads + 1; thread:set('id', threads) end
request = function()
  sent = sent + 1
  local path = paths[(sent + id * 199) % #paths + 1]
  return 'GET /' .. path .. ' HTTP/1.1\r\nHost: localhost\r\nX-Unique: ' .. id .. '-' .. sent .. '\r\n\r\n'
end";

#[derive(Clone, Copy)]
pub(crate) enum Workload {
    /// All clients repeat one request, which is the best case for a cache.
    Repeated,
    /// The clients request different files, and no two requests are equal.
    Distinct,
}

impl Workload {
    /// Creates any further files, and returns the script for wrk. `file` is in the origin folder `source`.
    fn prepare(self, cluster: &Cluster, source: &Path, file: &str, holder: SocketAddr) -> String {
        match self {
            Self::Repeated => format!("wrk.path = '/{file}'"),
            Self::Distinct => {
                let held = (0..DISTINCT_FILES).map(|number| format!("{file}-{number}")).filter(|path| {
                    fs::copy(source.join(file), source.join(path)).unwrap();
                    cluster.keep(path).0 == holder
                });
                format!("local paths = {{'{}'}}{CYCLE}", held.collect::<Vec<_>>().join("','"))
            }
        }
    }
}

pub(crate) fn measure(name: &str, bytes: usize, workload: Workload, options: &Options) {
    let folder = tempfile::tempdir().unwrap();
    let (folder, source) = (folder.path(), folder.path().join("source"));
    fs::create_dir(&source).unwrap();
    fs::write(source.join(name), vec![7; bytes]).unwrap();
    let cluster = Cluster::start(folder, ["--files", source.to_str().unwrap()], options);
    let (holder, other) = cluster.keep(name);
    let script = &workload.prepare(&cluster, &source, name, holder);

    let (nginx, [plain, secure @ ..]) = nginx::<4>(folder, "nginx", |[plain, secure @ ..]| {
        let root = source.display();
        format!("server {{ listen {plain}; root {root}; }}\nserver {{ {} root {root}; }}\n", tls(folder, secure))
    });
    let (haproxy, proxy) = haproxy(folder, &secure);

    let show = if bytes < LARGE_BYTES { |rate| format!("{rate:.0} /s") } else { |rate| format!("{rate:.0} MiB/s") };
    let row = |what: &str, ours, beside, servers: &[&Process], theirs| {
        let p99 = [(); 2].map(|()| RefCell::new(Vec::new()));
        let turn = |address, side: usize| {
            let p99 = &p99[side];
            move |_| {
                let (done, p99_ms) = done(folder, address, script, bytes, options);
                p99.borrow_mut().push(p99_ms);
                done
            }
        };
        let row = Row { what: &format!("{name} {what}"), beside, show };
        let ours = Side { servers: &[&cluster.process], turn: turn(ours, 0) };
        compare(&row, options.rounds, ours, Side { servers, turn: turn(theirs, 1) });
        let [ours, theirs] = p99.map(|p99| format!("{:.1} ms", median_of(p99.into_inner())));
        line(["  p99 latency", "", &ours, &theirs, "", ""]);
    };
    row("from a holder", holder, "nginx", &[&nginx], plain);
    row("from another node", other, "HAProxy, nginx", &[&nginx, &haproxy], proxy);
}

/// Runs one turn. Returns the number of requests (MiB for large files), and the p99 latency in milliseconds.
fn done(folder: &Path, address: SocketAddr, script: &str, bytes: usize, options: &Options) -> (f64, f64) {
    // A few readers of a large file fill a connection; many would only wait for each other.
    let connections = if bytes > LARGE_BYTES { 4 } else { 32 };
    let load = load(folder, address, script, connections, options.seconds);
    (if bytes < LARGE_BYTES { load.requests } else { load.bytes / LARGE_BYTES as f64 }, load.p99_ms)
}
