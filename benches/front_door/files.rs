//! Cold and warm file downloads over keep-alive connections.

use std::{cell::RefCell, fs, net::SocketAddr, os::unix::fs::PermissionsExt};

use crate::{
    Options,
    client::{fetch_all, get, load_at},
    cluster::ONE_NODE,
    origin::{Origin, small_file},
    process::{Process, command},
    rivals::{CERTIFICATE, haproxy},
    turns::{Row, Side, compare, line, median_of},
};

const COLD_FILES: usize = 600;
const COLD_MEDIAN_BYTES: f64 = 13e3;
const WARM_FILES: usize = 3_000;
/// With these, each of three nodes holds four times as much as its memory cache.
const MANY_FILES: usize = 12_288;
const SMALL_MEMORY: (&str, &str) = ("DATAD_FILES_MEMORY_BYTES", "4194304");
const LARGE_BYTES: usize = 200 << 20;

/// Requests `files` files by Zipf's law with exponent 1. With `unique`, a condition keeps responses from being reused.
const ZIPF: &str = r"
local sums, heads, sent = {[0] = 0}, {}, 0
init = function()
  math.randomseed(id)
  for rank = 1, files do
    sums[rank] = sums[rank - 1] + 1 / rank
    heads[rank] = string.format('GET /small/%09d HTTP/1.1\r\nHost: localhost\r\n', rank - 1)
  end
end
request = function()
  local drawn, low, high = math.random() * sums[files], 1, files
  while low < high do
    local middle = math.floor((low + high) / 2)
    if sums[middle] < drawn then low = middle + 1 else high = middle end
  end
  sent = sent + 1
  return heads[low] .. (unique and 'If-None-Match: \34' .. id .. '-' .. sent .. '\34\r\n\r\n' or '\r\n')
end";

/// Fetches new files in each turn, through one node.
pub(crate) fn cold(options: &Options) {
    let origin = Origin::start();
    let name = |round: u32, number: usize| format!("{round}-{number}");
    for (round, number) in (0..options.rounds).flat_map(|round| (0..COLD_FILES).map(move |number| (round, number))) {
        // Shuffled quantiles of a log-logistic distribution, from 90 bytes to 1.9 MB.
        let quantile = ((number * 277 % COLD_FILES) as f64 + 0.5) / COLD_FILES as f64;
        let mut content = vec![0; (COLD_MEDIAN_BYTES * (quantile / (1.0 - quantile)).powf(0.7)) as usize];
        content[..4].copy_from_slice(&round.to_be_bytes());
        fs::write(origin.root().join(name(round, number)), content).unwrap();
    }
    rustix::fs::sync();
    let (cluster, (nginx, [plain, ..])) = (origin.cluster(options, &[ONE_NODE]), origin.proxy_cache());
    let turn = |address| {
        fetch_all(address, 16, small_file);
        move |round| {
            fetch_all(address, COLD_FILES, |number| name(round, number));
            COLD_FILES as f64
        }
    };
    let row = Row { what: "600 cold files", beside: "nginx", show: |rate| format!("{rate:.0} /s") };
    let ours = Side { servers: &[&cluster.process], turn: turn(cluster.addresses()[0]) };
    compare(&row, options.rounds, ours, Side { servers: &[&nginx], turn: turn(plain) });
}

/// Requests small files at a node that holds them all.
pub(crate) fn at_holder(options: &Options) {
    for (what, files, variables) in [
        ("4 KiB at a holder", WARM_FILES, &[ONE_NODE][..]),
        ("  4 times its memory", MANY_FILES / 3, &[ONE_NODE, SMALL_MEMORY]),
    ] {
        let origin = Origin::start();
        let (cluster, (nginx, [plain, ..])) = (origin.cluster(options, variables), origin.proxy_cache());
        let node = cluster.addresses()[0];
        warm_up([node, plain], files);
        let load = Load::small(&origin, files, false);
        load.compare([what, "nginx"], (&[&cluster.process], &[node; 2]), (&[&nginx], &[plain; 2]), options);
    }
    let origin = Origin::start();
    let load = Load::small(&origin, WARM_FILES, false);
    compare_over_tls(load, &format!("small/[{:09}-{:09}]", 0, WARM_FILES - 1), "  over TLS", options);
}

/// Compares one node with nginx over HTTPS, once both have cached the paths that curl's pattern `paths` names.
fn compare_over_tls(load: Load<'_>, paths: &str, what: &str, options: &Options) {
    let origin = load.origin;
    let (nginx, [_, secure, ..]) = origin.proxy_cache_with("ssl_protocols TLSv1.3;");
    let pem = origin.folder().join(CERTIFICATE).display().to_string();
    fs::set_permissions(&pem, PermissionsExt::from_mode(0o600)).unwrap();
    let cluster = origin.cluster(options, &[ONE_NODE, ("DATAD_HTTP_TLS_CERT", &pem), ("DATAD_HTTP_TLS_KEY", &pem)]);
    let node = cluster.addresses()[0];
    for address in [node, secure] {
        let all = format!("https://localhost:{}/{paths}", address.port());
        assert!(
            command("curl").args(["-sf", "--noproxy", "*", "--cacert", &pem, &all]).output().unwrap().status.success()
        );
    }
    rustix::fs::sync();
    let load = Load { scheme: "https", ..load };
    load.compare([what, "nginx"], (&[&cluster.process], &[node; 2]), (&[&nginx], &[secure; 2]), options);
}

/// Requests small files at all three nodes, each of which holds a third.
pub(crate) fn at_any_node(options: &Options) {
    for (what, files, is_unique, variables) in [
        ("4 KiB at any node", WARM_FILES, false, &[][..]),
        ("  4 times their memory", MANY_FILES, false, &[SMALL_MEMORY]),
        ("  no response reused", WARM_FILES, true, &[]),
    ] {
        let origin = Origin::start();
        let (cluster, (nginx, [plain, secure @ ..])) = (origin.cluster(options, variables), origin.proxy_cache());
        let ((haproxy, proxy), nodes) = (haproxy(origin.folder(), &secure), cluster.addresses());
        warm_up([nodes[0], plain], files);
        let load = Load::small(&origin, files, is_unique);
        load.compare(
            [what, "HAProxy, nginx"],
            (&[&cluster.process], &nodes),
            (&[&nginx, &haproxy], &[proxy; 3]),
            options,
        );
    }
}

/// Requests one large file at its holder, also over TLS, and at another node.
pub(crate) fn large(options: &Options) {
    compare_over_tls(Load::large(&Origin::start()), "large", "200 MiB over TLS", options);
    let origin = Origin::start();
    let load = Load::large(&origin);
    let (cluster, (nginx, [plain, secure @ ..])) = (origin.cluster(options, &[]), origin.proxy_cache());
    let ((haproxy, proxy), (holder, other)) = (haproxy(origin.folder(), &secure), cluster.keep("large"));
    assert_eq!(get(plain, "large").1, LARGE_BYTES);
    rustix::fs::sync();
    let nodes = [&cluster.process];
    load.compare(["200 MiB from a holder", "nginx"], (&nodes, &[holder; 2]), (&[&nginx], &[plain; 2]), options);
    let names = ["200 MiB from another node", "HAProxy, nginx"];
    load.compare(names, (&nodes, &[other; 2]), (&[&nginx, &haproxy], &[proxy; 2]), options);
}

fn warm_up(addresses: [SocketAddr; 2], files: usize) {
    addresses.into_iter().for_each(|address| fetch_all(address, files, small_file));
    rustix::fs::sync();
}

/// The servers of one side, and the address for each thread of wrk.
type Target<'a> = (&'a [&'a Process], &'a [SocketAddr]);

/// A workload for wrk.
struct Load<'a> {
    origin: &'a Origin,
    scheme: &'a str,
    script: String,
    /// Large files have few readers, and are counted in bytes.
    is_large: bool,
}

impl<'a> Load<'a> {
    fn small(origin: &'a Origin, files: usize, is_unique: bool) -> Self {
        Self {
            origin,
            scheme: "http",
            script: format!("local files, unique = {files}, {is_unique}{ZIPF}"),
            is_large: false,
        }
    }

    /// Creates the file at the origin too.
    fn large(origin: &'a Origin) -> Self {
        fs::write(origin.root().join("large"), vec![7; LARGE_BYTES]).unwrap();
        Self { origin, scheme: "http", script: "wrk.path = '/large'".into(), is_large: true }
    }

    fn compare(&self, [what, beside]: [&str; 2], ours: Target<'_>, theirs: Target<'_>, options: &Options) {
        let show = if self.is_large { |rate| format!("{rate:.0} MiB/s") } else { |rate| format!("{rate:.0} /s") };
        let (connections, p99) = (if self.is_large { 4 } else { 36 }, [(); 2].map(|()| RefCell::new(Vec::new())));
        let turn = |addresses: &[SocketAddr], side: usize| {
            let load =
                load_at(self.origin.folder(), self.scheme, addresses, &self.script, connections, options.seconds);
            p99[side].borrow_mut().push(load.p99_ms);
            if self.is_large { load.bytes / f64::from(1 << 20) } else { load.requests }
        };
        let sides = (
            Side { servers: ours.0, turn: |_| turn(ours.1, 0) },
            Side { servers: theirs.0, turn: |_| turn(theirs.1, 1) },
        );
        compare(&Row { what, beside, show }, options.rounds, sides.0, sides.1);
        let [ours, theirs] = p99.map(|p99| format!("{:.1} ms", median_of(p99.into_inner())));
        line(["    p99 latency", "", &ours, &theirs, "", ""]);
    }
}
