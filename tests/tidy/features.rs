//! The dependencies of each feature of the library: a program that embeds a node builds only what
//! it uses.

use std::{collections::BTreeSet, process::Command};

/// The crates of the library with these features alone.
fn crates(features: &str) -> BTreeSet<String> {
    crates_of("datad-gossip", features)
}

fn crates_of(package: &str, features: &str) -> BTreeSet<String> {
    let tree = ["tree", "--offline", "--locked", "--edges", "normal", "--prefix", "none", "--format", "{p}"];
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(tree).args(["--no-default-features", "--features", features]).current_dir(env!("CARGO_MANIFEST_DIR"));
    cargo.args(["--package", package]);
    let output = cargo.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).unwrap();
    text.lines().filter_map(|line| Some(line.split_whitespace().next()?.to_owned())).collect()
}

/// Which of the expensive crates these features need.
fn dear(features: &str) -> Vec<&'static str> {
    const DEAR: [&str; 12] = [
        "axum",
        "clap",
        "etcd-client",
        "flate2",
        "hyper",
        "object_store",
        "prometheus-client",
        "reqwest",
        "tikv-jemallocator",
        "toml",
        "tracing-subscriber",
        "url",
    ];
    let crates = crates(features);
    DEAR.into_iter().filter(|name| crates.contains(*name)).collect()
}

#[test]
fn a_node_alone_brings_none_of_the_expensive_crates() {
    let found = crates("");
    assert!(found.contains("quinn") && found.contains("ractor"), "{found:?}");
    assert!(found.len() < 160, "{} crates: {found:?}", found.len());
    assert_eq!(dear(""), Vec::<&str>::new());
}

#[test]
fn each_feature_brings_what_it_needs_alone() {
    assert_eq!(dear("exec"), ["hyper"]);
    let web = ["hyper", "url"];
    for (feature, own) in [
        ("gateway", &["axum"][..]),
        ("metrics", &["axum", "prometheus-client"]),
        ("git", &["flate2", "reqwest"]),
        ("files", &["flate2", "object_store", "reqwest"]),
        ("cli", &["clap", "reqwest", "tikv-jemallocator", "toml", "tracing-subscriber"]),
        ("etcd", &["axum", "etcd-client"]),
    ] {
        let expected: BTreeSet<&str> = own.iter().copied().chain(web).collect();
        assert_eq!(dear(feature).into_iter().collect::<BTreeSet<_>>(), expected, "{feature}");
    }
}

#[test]
fn each_store_brings_only_its_own_database() {
    for (feature, own, other) in [("postgres", "tokio-postgres", "rusqlite"), ("sqlite", "rusqlite", "tokio-postgres")]
    {
        let found = crates(feature);
        assert!(found.contains(own) && !found.contains(other), "{feature}: {found:?}");
        assert_eq!(dear(feature), Vec::<&str>::new(), "{feature}");
    }
}

#[test]
fn the_simulator_alone_brings_no_http_and_no_command_line() {
    let found = crates_of("datad-sim", "");
    assert!(found.contains("datad-gossip"), "{found:?}");
    for name in ["axum", "clap", "hyper", "mimalloc", "object_store", "reqwest"] {
        assert!(!found.contains(name), "{name}");
    }
}
