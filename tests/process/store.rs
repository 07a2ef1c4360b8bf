//! The storage of small files: conversion from earlier releases, slow disks and damage.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::json;
use sha2::{Digest, Sha256};

use super::{
    damage::rot,
    harness::{Cluster, Load, QUICK, Serve, Upstream, eventually, get},
};

/// Makes `fsync` wait for as long as the file `$STALL` exists, and then fail if `$FAIL` does.
const STALLING_DISK: &str = r#"
#include <errno.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>
int fsync(int file) {
  while (access(getenv("STALL"), F_OK) == 0) usleep(1000);
  if (access(getenv("FAIL"), F_OK) == 0) return errno = EIO, -1;
  return syscall(SYS_fsync, file);
}"#;

/// Returns the records and the key directories of a node.
fn stored(node: &Serve) -> (Vec<PathBuf>, Vec<PathBuf>) {
    let list = |folder: PathBuf| fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    list(node.data.join("files/held")).flat_map(list).partition(|path| path.extension().is_some())
}

/// Requests a file whose content is its name.
async fn check(port: u16, number: usize) -> Result<(), String> {
    let response = get(port, &format!("/{number}")).await?;
    let is_right = response.status == 200 && response.text() == number.to_string();
    if is_right { Ok(()) } else { Err(format!("{number}: {} {}", response.status, response.text())) }
}

/// Stores such a file as the first release did.
fn write_old_key(data: &Path, name: &str) {
    let hash = hex::encode(Sha256::digest(name));
    let folder = data.join("files/held").join(&hash[..2]).join(&hash);
    let object =
        json!({ "size": name.len(), "sha256": hash, "modified": 0, "content_type": "text/x-old", "validator": "" });
    fs::create_dir_all(folder.join("contents")).unwrap();
    fs::write(folder.join("contents").join(&hash), name).unwrap();
    fs::write(folder.join("datad-key"), name).unwrap();
    fs::write(folder.join("manifest.json"), json!({ "format": 1, "key": name, "objects": { "": object } }).to_string())
        .unwrap();
}

#[tokio::test]
async fn old_keys_are_served_while_they_are_converted_and_kill_9_loses_none() {
    const KEYS: usize = 600;
    let (data, upstream) = (tempfile::tempdir().unwrap(), Upstream::start().await);
    upstream.set_down(true);
    (0..KEYS).for_each(|number| write_old_key(data.path(), &number.to_string()));
    let files = ["--files", &upstream.files_url()];
    let mut cluster = Cluster::start_with(1, QUICK, &files, |node| node.use_data(data.path())).await;
    let (port, node) = (cluster.nodes[0].http, &mut cluster.nodes[0]);
    for converted in [1, KEYS / 5, KEYS / 2] {
        eventually("the conversion advances", async || stored(node).0.len() >= converted).await;
        node.kill9();
        node.restart().await;
    }
    let load = Load::start(2, move |number| check(port, number % KEYS));
    eventually("no directory is left", async || stored(node).1.is_empty()).await;
    load.finish().await;
    assert_eq!(stored(node).0.len(), KEYS);
    node.kill9();
    node.restart().await;
    eventually("all are registered", async || node.status().await.is_some_and(|status| status["keys"] == KEYS)).await;
    for number in 0..KEYS {
        check(port, number).await.unwrap();
    }
    assert_eq!(get(port, "/0").await.unwrap().header("content-type"), "text/x-old");
}

#[tokio::test]
async fn clients_do_not_wait_for_a_stalled_disk_but_claims_do() {
    let (folder, upstream) = (tempfile::tempdir().unwrap(), Upstream::start().await);
    let [source, library, stall, fail] = ["disk.c", "disk.so", "stall", "fail"].map(|name| folder.path().join(name));
    fs::write(&source, STALLING_DISK).unwrap();
    assert!(Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &source]).status().unwrap().success());
    let on_stalling_disk = |node: &mut Serve| {
        node.with_variable("LD_PRELOAD", library.to_str().unwrap());
        node.with_variable("STALL", stall.to_str().unwrap());
        node.with_variable("FAIL", fail.to_str().unwrap());
    };
    let mut cluster = Cluster::start_with(2, QUICK, &["--files", &upstream.files_url()], on_stalling_disk).await;
    cluster.until_converged().await;
    let fetch_while_stalled = async |cluster: &Cluster, number: usize| {
        let name = number.to_string();
        upstream.put_file(&name, name.clone(), "text/plain");
        fs::write(&stall, "").unwrap();
        for node in &cluster.nodes {
            check(node.http, number).await.unwrap();
            assert!(node.ready_holders(&name).await.is_empty());
        }
        assert_eq!(upstream.reads(&name), 1);
    };
    fetch_while_stalled(&cluster, 1).await;
    fs::remove_file(&stall).unwrap();
    cluster.until_held("1", 2).await;
    assert_eq!(upstream.reads("1"), 1);

    // The nodes die during the commit.
    fetch_while_stalled(&cluster, 2).await;
    cluster.nodes.iter_mut().for_each(Serve::kill9);
    fs::remove_file(&stall).unwrap();
    for node in &mut cluster.nodes {
        node.restart().await;
    }
    cluster.until_members_are(2).await;
    let port = cluster.nodes[0].http;
    check(port, 2).await.unwrap();
    cluster.until_held("2", 2).await;
    cluster.until_converged().await;

    // The commit fails.
    fetch_while_stalled(&cluster, 3).await;
    fs::rename(&stall, &fail).unwrap();
    eventually("the update fails", async || cluster.nodes.iter().any(|node| node.log().contains("update failed")))
        .await;
    for node in &cluster.nodes {
        assert!(node.ready_holders("3").await.is_empty());
        assert_eq!(stored(node).0.len(), 2);
    }
    fs::remove_file(&fail).unwrap();
    eventually("it is stored", async || check(port, 3).await.is_ok() && stored(&cluster.nodes[0]).0.len() == 3).await;
}

#[tokio::test]
async fn a_small_file_takes_one_inode_and_is_replaced_wherever_it_is_damaged() {
    let upstream = Upstream::start().await;
    upstream.put_file("1", "1", "text/plain");
    let without_memory = |node: &mut Serve| node.with_variable("DATAD_FILES_MEMORY_BYTES", "0");
    let cluster = Cluster::start_with(1, QUICK, &["--files", &upstream.files_url()], without_memory).await;
    let node = &cluster.nodes[0];
    check(node.http, 1).await.unwrap();
    cluster.until_held("1", 1).await;
    let (records, directories) = stored(node);
    assert_eq!((records.len(), directories.len()), (1, 0));
    // The content, the hash and the version.
    for at in [fs::read(&records[0]).unwrap().len() - 1, 20, 75] {
        let reads = upstream.reads("1");
        rot(&records[0], at);
        check(node.http, 1).await.unwrap();
        cluster.until_held("1", 1).await;
        assert_eq!(upstream.reads("1"), reads + 1, "{at}");
    }
}
