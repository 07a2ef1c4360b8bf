//! One node with many files of 4 KiB: the time to fill, start and evict, and its memory and disk usage.

use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::Path,
    thread::sleep,
    time::{Duration, Instant},
};

use crate::{
    Options,
    client::{Connection, fetch_all},
    cluster::{Cluster, ONE_NODE},
    origin::{Origin, small_file},
    process::resident_mib,
    turns::line,
};

const TIMEOUT: Duration = Duration::from_secs(600);

pub(crate) fn measure(options: &Options) {
    let (origin, files) = (Origin::start(), options.files as usize);
    let print = |what: &str, value: String| line([what, "", &value, "", "", ""]);
    let rate = |count: usize, since: Instant| format!("{:.0} /s", count as f64 / since.elapsed().as_secs_f64());
    let (cluster, started) = (origin.cluster(options, &[ONE_NODE]), Instant::now());
    fetch_all(cluster.addresses()[0], files, small_file);
    until_keys(&cluster, |keys| keys == files);
    print(&format!("{files} files of 4 KiB: fetched"), rate(files, started));
    print("  memory", format!("{} MiB", resident_mib(&cluster.process)));
    drop(cluster);

    let started = Instant::now();
    let cluster = origin.cluster(options, &[ONE_NODE]);
    print("  restart: serving after", format!("{:.1?}", started.elapsed()));
    until_keys(&cluster, |keys| keys == files);
    print("  all keys registered after", format!("{:.1?}", started.elapsed()));
    print("  memory", format!("{} MiB", resident_mib(&cluster.process)));
    drop(cluster);

    let (bytes, inodes) = usage(&origin.folder().join("data"));
    print("  disk for each file", format!("{:.1} KiB", bytes as f64 / 1024.0 / files as f64));
    print("  inodes for each file", format!("{:.2}", inodes as f64 / files as f64));

    // Last copies go without a request to the origin, once they have been unused for the request timeout.
    let half = (files * 2_048).to_string();
    let cluster = origin.cluster(
        options,
        &[ONE_NODE, ("DATAD_CACHE_SIZE", &half), ("DATAD_LAST_COPIES", "drop"), ("DATAD_REQUEST_TIMEOUT", "1s")],
    );
    let mut most = 0;
    let before = until_keys(&cluster, |keys| keys < std::mem::replace(&mut most, keys));
    let started = Instant::now();
    let after = until_keys(&cluster, |keys| keys <= files / 2 || started.elapsed() > Duration::from_secs(10));
    print("  evicted", rate(before.saturating_sub(after), started));
}

/// Waits until the node's number of keys satisfies `is_reached`, and returns it.
fn until_keys(cluster: &Cluster, mut is_reached: impl FnMut(usize) -> bool) -> usize {
    let (mut connection, started) = (Connection::open(cluster.addresses()[0]), Instant::now());
    loop {
        let status: serde_json::Value = serde_json::from_slice(&connection.get("-/status")).unwrap();
        let keys = status["keys"].as_u64().expect("a number of keys") as usize;
        if is_reached(keys) {
            return keys;
        }
        assert!(started.elapsed() < TIMEOUT, "timed out: {status}");
        sleep(Duration::from_millis(100));
    }
}

/// Returns the allocated bytes and the inodes of a tree.
fn usage(path: &Path) -> (u64, u64) {
    let metadata = fs::symlink_metadata(path).unwrap();
    let entries = metadata.is_dir().then(|| fs::read_dir(path).unwrap()).into_iter().flatten();
    let below = entries.map(|entry| usage(&entry.unwrap().path()));
    below.fold((metadata.blocks() * 512, 1), |sum, one| (sum.0 + one.0, sum.1 + one.1))
}
