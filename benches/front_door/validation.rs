//! The cost of checking the origin for every listing of git references: the client's latency, and the origin's load.
//!
//! The origin is `git http-backend`, a round trip of 50 ms away. It uses plain HTTP, which favors the baseline: TLS
//! would add a round trip to each of its new connections.

use std::{
    fs,
    net::SocketAddr,
    path::Path,
    time::{Duration, Instant},
};

use crate::{
    Options,
    client::load,
    clones::{backend, git, make_repository},
    cluster::Cluster,
    latency,
    rivals::{fcgiwrap, nginx},
    turns::{Row, Side, compare, line},
};

const ROUND_TRIP: Duration = Duration::from_millis(50);
const LISTINGS_PER_TURN: u32 = 5;
const CONNECTIONS: u32 = 200;
const ADVERTISEMENT: &str = "made/info/refs?service=git-upload-pack";

/// Logs request bodies, in which `want` marks a request for a pack.
const LOG: &str = "log_format bodies '$request $request_body';\nserver { access_log requests bodies;";
/// A listing in protocol version 2, for wrk.
const LS_REFS: &str = r"wrk.method, wrk.path, wrk.body = 'POST', '/made/git-upload-pack', '0014command=ls-refs\n00010000'
wrk.headers['Content-Type'] = 'application/x-git-upload-pack-request'
wrk.headers['Git-Protocol'] = 'version=2'";

pub(crate) fn measure(options: &Options) {
    let [folder, second] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let folder = folder.path();
    make_repository(&folder.join("origin/made.git"));
    let _cgi = fcgiwrap(folder, 16);
    let (_nginx, [origin]) = nginx(folder, "nginx", |[address]| backend(folder, address).replacen("server {", LOG, 1));
    let origin = latency::proxy(origin, ROUND_TRIP);
    let provider = ["--git", &format!("http://{origin}/{{key}}.git")];
    let cluster = Cluster::start(folder, provider, options);
    let unchecked = Cluster::start_with(second.path(), provider, options, &[("DATAD_GIT_MAX_AGE", "1h")]);
    let (holder, other) = cluster.keep(ADVERTISEMENT);

    for (what, ours, beside, theirs) in [
        ("ls-remote at a holder", holder, "the same, unchecked", unchecked.keep(ADVERTISEMENT).0),
        ("ls-remote at a holder", holder, "the origin", origin),
        ("ls-remote at another node", other, "the origin", origin),
    ] {
        let side = |address| {
            ls_remote(address, 1);
            Side { servers: &[], turn: move |_| ls_remote(address, LISTINGS_PER_TURN) }
        };
        let row = Row { what, beside, show: |rate| format!("{:.0} ms", 1e3 / rate) };
        compare(&row, options.rounds, side(ours), side(theirs));
    }
    drop(unchecked);
    assert!(origin_requests(folder).1 > 0, "the log must show the packs of the first fetches");
    under_load(folder, "v2, holder", holder, LS_REFS, options);
    under_load(folder, "v2, another node", other, LS_REFS, options);
    under_load(folder, "v0, another node", other, &format!("wrk.path = '/{ADVERTISEMENT}'"), options);
}

fn ls_remote(address: SocketAddr, count: u32) -> f64 {
    for _ in 0..count {
        let output = git().args(["ls-remote", "--exit-code", &format!("http://{address}/made.git")]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    count.into()
}

fn under_load(folder: &Path, what: &str, address: SocketAddr, script: &str, options: &Options) {
    let (before, started) = (origin_requests(folder), Instant::now());
    let load = load(folder, address, script, CONNECTIONS, options.seconds);
    let (after, elapsed) = (origin_requests(folder), started.elapsed());
    let (requests, packs) = (after.0 - before.0, after.1 - before.1);
    let print = |what: &str, value: String| line([what, "", &value, "", "", ""]);
    print(&format!("{CONNECTIONS} listings, {what}"), format!("{:.0} /s", load.requests / elapsed.as_secs_f64()));
    print("  p99 latency", format!("{:.0} ms", load.p99_ms));
    print("  origin requests per round trip", format!("{:.2}", requests as f64 / elapsed.div_duration_f64(ROUND_TRIP)));
    print("  packs from the origin", packs.to_string());
}

/// Counts all of the origin's requests so far, and those for packs.
fn origin_requests(folder: &Path) -> (usize, usize) {
    let log = fs::read_to_string(folder.join("nginx/requests")).unwrap();
    (log.lines().count(), log.lines().filter(|line| line.contains("want ")).count())
}
