//! An update lasts while its own programs compute, and no longer.

use std::{fs, os::unix::fs::PermissionsExt};

use super::*;

const SETTINGS: &str = "update_timeout = '2s'\n";

#[tokio::test]
async fn a_program_that_computes_keeps_its_update_alive() {
    let upstream = Upstream::start().await;
    upstream.create(REPO, &[("file", b"first")]).await;
    let bin = tempfile::tempdir().unwrap();
    let real_path = std::env::var("PATH").unwrap();
    // This stands for the resolving of deltas, which begins when the whole pack has arrived.
    let compute = "end=$(($(date +%s) + 4)); while [ $(date +%s) -lt $end ]; do :; done";
    let script =
        format!("#!/bin/sh\nPATH='{real_path}'\ngit \"$@\" || exit\ncase \"$*\" in *index-pack*) {compute};; esac\n");
    fs::write(bin.path().join("git"), script).unwrap();
    fs::set_permissions(bin.path().join("git"), fs::Permissions::from_mode(0o755)).unwrap();
    let path = format!("{}:{real_path}", bin.path().display());
    let config = format!("{QUICK}{SETTINGS}");
    let options = ["--git", &upstream.git_template()];
    let cluster = Cluster::start_with(1, &config, &options, |node| node.with_variable("PATH", &path)).await;
    let node = &cluster.nodes[0];
    clone(node, &[]).await;
    cluster.until_held(REPO, 1).await;
    upstream.commit(REPO, &[("file", b"second")]).await;
    assert_eq!(clone(node, &[]).await.read("file"), "second");
    assert_eq!(upstream.packs(REPO), 2);
}

#[tokio::test]
async fn the_programs_that_serve_a_mirror_do_not_keep_its_hung_update_alive() {
    let lab = Mirrored::start(1, SETTINGS).await;
    let node = &lab.cluster.nodes[0];
    let old = lab.upstream.head(REPO).await;
    lab.push_files("refs/heads/main", 1, 1 << 20).await;
    lab.upstream.let_through(100_000);
    let serve = async {
        for number in 0.. {
            assert_eq!(get(node.http, &format!("/{REPO}/-/grep/{old}?q=first{number}")).await.unwrap().status, 200);
        }
    };
    tokio::select! {
        updated = node.ask(&["update", REPO, "--wait"]) => assert!(updated.unwrap_err().contains("no progress")),
        () = serve => {}
    }
}
