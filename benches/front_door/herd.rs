//! A thundering herd on a cold file: the number of origin fetches, and the time until the last client is served.
//!
//! The clients of the cluster are spread over all nodes. On the other side, HAProxy sends them all to
//! one cache of nginx, which has `proxy_cache_lock on`; without HAProxy, each cache would fetch.

use std::{fs, net::SocketAddr, path::Path, sync::Barrier, thread};

use crate::{
    Options,
    client::get,
    cluster::Cluster,
    rivals::{haproxy, nginx, tls},
    turns::{Row, Side, compare, line},
};

const CLIENTS: usize = 64;
const BYTES: usize = 1 << 20;

pub(crate) fn measure(options: &Options) {
    let folder = tempfile::tempdir().unwrap();
    let (folder, source) = (folder.path(), folder.path().join("source"));
    fs::create_dir(&source).unwrap();
    for number in 0..options.rounds {
        fs::write(source.join(file(number)), vec![7; BYTES]).unwrap();
    }
    // Each file takes 100 ms, so all clients arrive during the fetch.
    let pace = "limit_rate 10m; sendfile_max_chunk 64k;";
    let (_origins, [for_cluster, for_nginx]) = nginx(folder, "origins", |[one, other]| {
        let root = source.display();
        let server = |address, log| format!("server {{ listen {address}; root {root}; access_log {log}; {pace} }}\n");
        server(one, "cluster") + &server(other, "nginx")
    });
    let cluster = Cluster::start(folder, ["--files", &format!("http://{for_cluster}/")], options);
    let (cache, caches) = nginx::<3>(folder, "cache", |addresses| {
        format!(
            "proxy_cache_path stored keys_zone=files:1m;\n\
             server {{ {} location / {{\n\
             proxy_pass http://{for_nginx}; proxy_cache files; proxy_cache_valid 1h; proxy_cache_lock on;\n}} }}\n",
            tls(folder, addresses) + " ssl_verify_client on;"
        )
    });
    let (haproxy, proxy) = haproxy(folder, &caches);

    let ours = Side { servers: &[&cluster.process], turn: |number| herd(&cluster.addresses(), number) };
    let theirs = Side { servers: &[&cache, &haproxy], turn: |number| herd(&[proxy], number) };
    let what = format!("{CLIENTS} clients, one cold file");
    let row = Row { what: &what, beside: "HAProxy, nginx", show: |rate| format!("{:.0} ms", 1e3 / rate) };
    compare(&row, options.rounds, ours, theirs);
    let each = |log: &str| format!("{:.1}", fetches(&folder.join("origins").join(log)) / f64::from(options.rounds));
    line(["  fetches from the origin", "", &each("cluster"), &each("nginx"), "", ""]);
}

fn file(number: u32) -> String {
    format!("cold-{number}")
}

/// All clients request the file of this turn at once. Returns that one herd was served.
fn herd(addresses: &[SocketAddr], number: u32) -> f64 {
    let ready = Barrier::new(CLIENTS);
    thread::scope(|scope| {
        for address in addresses.iter().cycle().take(CLIENTS) {
            scope.spawn(|| {
                ready.wait();
                assert_eq!(get(*address, &file(number)).1, BYTES);
            });
        }
    });
    1.0
}

/// Counts the fetches in an origin's access log.
fn fetches(log: &Path) -> f64 {
    fs::read_to_string(log).unwrap().matches("\"GET /cold-").count() as f64
}
