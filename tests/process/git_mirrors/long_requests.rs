//! A fetch that names thousands of objects is served as a short one is.

use std::{fmt::Write as _, io::Write as _, process::Stdio};

use bytes::Bytes;
use futures::future::join_all;
use http::Request;
use http_body_util::Full;

use super::*;
use crate::harness::{Cloning, send};

/// git compresses a request only if it fits into this buffer. Uncompressed, 5,300 objects make a long request.
const UNCOMPRESSED: &str = "--config=http.postBuffer=65536";
const BLOBLESS: &str = "--filter=blob:none";

/// Adds a commit with this many small files to `main`, and as many annotated `tags` on it.
pub(super) fn add_bulk(repository: &Path, files: usize, tags: usize) {
    let person = "A U Thor <author@example.com> 1700000000 +0000";
    let mut script =
        format!("commit refs/heads/main\nmark :1\ncommitter {person}\ndata 4\nbulk\nfrom refs/heads/main^0\n");
    for number in 0..files {
        writeln!(script, "M 100644 inline bulk/{}/{number}\ndata 8\n{number:08}", number / 500).unwrap();
    }
    for number in 0..tags {
        writeln!(script, "tag bulk/{number}\nfrom :1\ntagger {person}\ndata 0").unwrap();
    }
    let run = |args: &[&str], input: &str| {
        let mut git = std::process::Command::new("git");
        let mut git = git.arg("--git-dir").arg(repository).args(args).stdin(Stdio::piped()).spawn().unwrap();
        git.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        assert!(git.wait().unwrap().success());
    };
    run(&["fast-import", "--quiet"], &script);
    run(&["pack-refs", "--all"], "");
    run(&["config", "uploadpack.allowAnySHA1InWant", "true"], "");
    run(&["config", "http.maxRequestBuffer", "100m"], "");
}

async fn assert_checks_out(node: &Serve, options: &[&str], files: usize) {
    let last = files - 1;
    assert_eq!(clone(node, options).await.read(&format!("bulk/{}/{last}", last / 500)), format!("{last:08}"));
}

fn fetch_command(wants: &str) -> Bytes {
    format!("0012command=fetch\n00010010no-progress\n{wants}0009done\n0000").into()
}

async fn post_fetch(node: &Serve, command: Bytes) -> Answer {
    let request = Request::post(format!("/{REPO}/git-upload-pack")).header("git-protocol", "version=2");
    let request = request.header("content-type", "application/x-git-upload-pack-request");
    send(node.http, request.body(Full::new(command)).unwrap()).await.unwrap()
}

fn protocol(version: u8) -> String {
    format!("--config=protocol.version={version}")
}

#[tokio::test]
async fn a_long_fetch_is_relayed_once_and_later_cached() {
    let lab = Mirrored::cold(3, "").await;
    add_bulk(&lab.upstream.bare(REPO), 5_500, 0);
    lab.upstream.let_through(2 << 20);
    let nodes = &lab.cluster.nodes;
    for node in nodes {
        assert_checks_out(node, &[BLOBLESS, UNCOMPRESSED], 5_500).await;
    }
    lab.until_packs(3).await;
    assert_eq!(lab.upstream.packs(REPO), 3, "the trees, the files, and the history");
    lab.upstream.let_through(usize::MAX);
    lab.until_mirrored().await;
    assert_checks_out(&nodes[0], &[BLOBLESS, UNCOMPRESSED], 5_500).await;
    assert_eq!(lab.upstream.packs(REPO), 3);
}

#[tokio::test]
#[ignore = "run by tests/long references"]
async fn long_fetches_wait_neither_for_the_mirror_nor_for_an_unrelated_push() {
    let lab = Mirrored::cold(3, "").await;
    add_bulk(&lab.upstream.bare(REPO), 13_000, 0);
    lab.upstream.let_through(2 << 20);
    let clone_at_each_node = async || {
        for (node, version) in lab.cluster.nodes.iter().zip([2, 0, 2]) {
            assert_checks_out(node, &[BLOBLESS, &protocol(version)], 13_000).await;
        }
    };
    clone_at_each_node().await;
    lab.upstream.let_through(usize::MAX);
    lab.until_mirrored().await;

    lab.push_files("refs/pull/1/head", 1, 4 << 20).await;
    lab.upstream.let_through(2 << 20);
    clone_at_each_node().await;

    // The files of this push are relayed, because the mirror's download of it does not end.
    lab.push_files("refs/heads/main", 1, 4 << 20).await;
    let tip = lab.at_origin(&["commit-tree", "-p", "main", "-m", "revert", "main^^{tree}"]).await;
    lab.at_origin(&["update-ref", "refs/heads/main", &tip]).await;
    add_bulk(&lab.upstream.bare(REPO), 26_000, 0);
    for node in &lab.cluster.nodes {
        assert_checks_out(node, &[BLOBLESS], 26_000).await;
    }
}

#[tokio::test]
#[ignore = "run by tests/long references"]
async fn long_fetches_of_tags_read_the_first_pack_while_it_arrives() {
    let mut lab = Mirrored::cold(3, "").await;
    add_bulk(&lab.upstream.bare(REPO), 0, 13_000);
    lab.upstream.let_through(4 << 20);
    let start = |node: &Serve, version| Cloning::start(node.http, &format!("/{REPO}"), &[], &[&protocol(version)]);
    let clones = Vec::from_iter(lab.cluster.nodes.iter().zip([2, 0, 2]).map(|(node, version)| start(node, version)));
    for cloning in &clones {
        eventually("it receives the pack", || async { cloning.words().contains("Receiving objects") }).await;
    }
    lab.upstream.let_through(usize::MAX);
    for cloning in clones {
        assert_eq!(cloning.end().await.unwrap().git(&["tag"]).await.unwrap().lines().count(), 13_000);
    }
    lab.until_mirrored().await;
    assert_eq!(lab.upstream.packs(REPO), 1);

    let pushed = lab.push("refs/heads/main").await;
    lab.cluster.nodes[0].kill9();
    for node in lab.cluster.running() {
        assert_eq!(clone(node, &[]).await.git(&["rev-parse", "HEAD"]).await.unwrap(), pushed);
    }
}

#[tokio::test]
#[ignore = "run by tests/long references"]
async fn long_fetches_exceed_the_limit_of_git_itself() {
    let lab = Mirrored::start(3, "").await;
    add_bulk(&lab.upstream.bare(REPO), 215_000, 0);
    lab.cluster.nodes[0].ask(&["update", REPO, "--wait"]).await.unwrap();
    // git takes minutes to prepare this request for a checkout.
    let blobs = lab.at_origin(&["ls-tree", "-r", "--object-only", "main:bulk"]).await;
    let wants = String::from_iter(blobs.lines().map(|id| format!("0032want {id}\n")));
    for node in &lab.cluster.nodes {
        let response = post_fetch(node, fetch_command(&wants)).await;
        let header = response.body.windows(4).position(|bytes| bytes == b"PACK").unwrap();
        assert_eq!(response.body[header + 8..header + 12], 215_000_u32.to_be_bytes());
        assert!(response.body.ends_with(b"0000"));
    }
}

#[tokio::test]
#[ignore = "run by tests/long references"]
async fn long_fetches_take_bounded_memory_and_git_prints_their_limit() {
    let lab = Mirrored::start(1, "").await;
    let node = &lab.cluster.nodes[0];
    let want = format!("0032want {}\n", lab.upstream.head(REPO).await);
    let body = fetch_command(&want.repeat(600_000));
    for response in join_all((0..24).map(|_| post_fetch(node, body.clone()))).await {
        assert!(response.body.starts_with(b"000dpackfile\n"), "{}", response.text());
    }
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim_end_matches("kB").trim().parse().ok());
    assert!(peak.is_some_and(|kib: usize| kib << 10 < 24 * body.len() / 3), "{peak:?} KiB");

    // git names each of its shallow commits. It is slow unless their first bytes differ.
    let work = clone(node, &[]).await;
    let commits = String::from_iter((1..1_400_000).map(|id: u64| format!("{:08x}{id:032x}\n", id * 3_000)));
    std::fs::write(work.path.join(".git/shallow"), commits).unwrap();
    lab.push("refs/heads/main").await;
    let error = work.git(&["fetch"]).await.unwrap_err();
    assert!(error.contains("remote error") && error.contains("the limit of 64 MiB"), "{error}");
}
