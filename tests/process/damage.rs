//! Damage to the data on a disk: no client gets it, and the copy is made anew.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use http::Request;
use http_body_util::Empty;
use sha2::{Digest, Sha256};

use super::harness::{Checkout, Cluster, QUICK, Serve, Upstream, eventually, get, git, send};

/// Bytes that differ everywhere.
pub(super) fn content(length: usize, salt: u8) -> Vec<u8> {
    (0..length).map(|number| (number / 251) as u8 ^ (number % 241) as u8 ^ salt).collect()
}

/// Flips a bit of a file, as a disk may.
pub(super) fn rot(path: &Path, at: usize) {
    fs::set_permissions(path, fs::Permissions::from_mode(0o644)).unwrap();
    let mut bytes = fs::read(path).unwrap();
    let at = at % bytes.len();
    bytes[at] ^= 4;
    fs::write(path, bytes).unwrap();
}

/// The contents of the files that a node keeps.
pub(super) fn contents(node: &Serve) -> Vec<PathBuf> {
    let is_content = |path: &PathBuf| path.parent().is_some_and(|folder| folder.ends_with("contents"));
    node.kept().into_iter().map(|(path, ..)| path).filter(is_content).collect()
}

/// Whether each of them has the hash that it is named by.
fn are_sound(node: &Serve) -> bool {
    let is_sound = |path: &PathBuf| {
        let hash = fs::read(path).map(|bytes| hex::encode(Sha256::digest(bytes))).unwrap_or_default();
        path.ends_with(hash)
    };
    contents(node).iter().all(is_sound)
}

#[tokio::test]
async fn a_client_gets_no_flipped_byte_of_a_file_and_the_copy_is_made_anew_from_another_node() {
    let upstream = Upstream::start().await;
    // The first one is damaged in its first piece. Smaller files would be answered from memory.
    let files = [("small", content(1_200_000, 1)), ("large", content(3_000_000, 2))];
    let cluster = Cluster::start(2, QUICK, &["--files", &upstream.files_url()]).await;
    let node = &cluster.nodes[0];
    for (name, bytes) in &files {
        upstream.put_file(name, bytes.clone(), "application/octet-stream");
        assert_eq!(get(node.http, &format!("/{name}")).await.unwrap().body, *bytes);
        cluster.until_held(name, 2).await;
    }
    for path in contents(node) {
        rot(&path, 2_500_000);
    }
    for (name, bytes) in &files {
        let answer = get(node.http, &format!("/{name}")).await.unwrap();
        assert!(answer.body == *bytes, "{name} is damaged");
        let request = Request::get(format!("/{name}")).header("range", "bytes=5000-5009").body(Empty::<Bytes>::new());
        assert_eq!(send(node.http, request.unwrap()).await.unwrap().body, bytes[5_000..5_010]);
    }
    eventually("both copies are sound again", async || are_sound(node) && contents(node).len() == 2).await;
    eventually("the node says so", async || node.status().await.is_some_and(|status| status["damaged"] == 0)).await;
    assert_eq!(upstream.reads("small") + upstream.reads("large"), 2, "they came from the other node");
}

#[tokio::test]
async fn a_damaged_only_copy_is_kept_until_the_origin_has_given_a_new_one() {
    let (upstream, bytes) = (Upstream::start().await, content(1_300_000, 3));
    upstream.put_file("a", bytes.clone(), "text/plain");
    let cluster = Cluster::start(1, QUICK, &["--files", &upstream.files_url()]).await;
    let node = &cluster.nodes[0];
    get(node.http, "/a").await.unwrap();
    cluster.until_held("a", 1).await;
    rot(&contents(node)[0], 0);
    assert!(get(node.http, "/a").await.unwrap().body == bytes, "it is fetched before the answer begins");
    eventually("the new copy is stored", async || are_sound(node) && contents(node).len() == 1).await;
    cluster.until_held("a", 1).await;

    rot(&contents(node)[0], 0);
    upstream.set_down(true);
    assert!(get(node.http, "/a").await.is_ok_and(|answer| answer.status == 502));
    assert_eq!(contents(node).len(), 1, "it stays");
    upstream.set_down(false);
    eventually("it is there again", async || get(node.http, "/a").await.is_ok_and(|answer| answer.body == bytes)).await;
}

#[tokio::test]
async fn a_node_that_restarts_with_a_damaged_copy_waits_for_its_peers_before_it_asks_the_origin() {
    let upstream = Upstream::start().await;
    upstream.put_file("a", content(1_300_000, 5), "text/plain");
    // After the repair delay, the node would rightly give up on its peer. The short one ends when a lone node becomes ready.
    let config = QUICK.replace("repair_delay = \"3s\"", "repair_delay = \"60s\"");
    let mut cluster = Cluster::start(2, &config, &["--files", &upstream.files_url()]).await;
    get(cluster.nodes[0].http, "/a").await.unwrap();
    cluster.until_held("a", 2).await;

    cluster.nodes[1].kill9();
    upstream.set_down(true);
    let node = &mut cluster.nodes[0];
    eventually("the peer is dead", async || node.state_of("n2").await == "dead").await;
    rot(&contents(node)[0], 0);
    assert!(get(node.http, "/a").await.unwrap().status.is_server_error());
    node.kill9();

    upstream.set_down(false);
    let reads = upstream.reads("a");
    for node in &mut cluster.nodes {
        node.restart().await;
    }
    cluster.until_held("a", 2).await;
    assert!(are_sound(&cluster.nodes[0]));
    assert_eq!(upstream.reads("a"), reads, "the copy came from the other node");
}

#[tokio::test]
async fn one_flipped_byte_in_a_thousand_files_is_found_in_one_pass_over_the_disk() {
    let origin = tempfile::tempdir().unwrap();
    for number in 0..1_000 {
        let folder = origin.path().join(format!("set-{}", number % 10));
        fs::create_dir_all(&folder).unwrap();
        fs::write(folder.join(number.to_string()), content(500 + number, number as u8)).unwrap();
    }
    let files = ["--files", origin.path().to_str().unwrap(), "--key-depth", "1"];
    let cluster = Cluster::start(1, &format!("scrub_interval = \"2s\"\n{QUICK}"), &files).await;
    let node = &cluster.nodes[0];
    for set in 0..10 {
        assert_eq!(get(node.http, &format!("/set-{set}/{set}")).await.unwrap().status, 200);
    }
    cluster.until_stored().await;
    let kept = contents(node);
    assert_eq!(kept.len(), 1_000);
    assert!(node.status().await.is_some_and(|status| status["damage_found"] == 0));
    rot(&kept[617], 300);
    eventually("it is found and mended", async || {
        let found = node.status().await.is_some_and(|status| status["damage_found"] == 1 && status["damaged"] == 0);
        found && are_sound(node)
    })
    .await;
}

#[tokio::test]
async fn a_mirror_with_damaged_objects_is_made_anew_and_another_holder_answers_meanwhile() {
    let upstream = Upstream::start().await;
    upstream.create("org/repo", &[("file", &content(400_000, 4))]).await;
    // At first, git itself answers each request.
    let always_git = |node: &mut Serve| node.with("--git-cache-bytes", "0");
    let mut cluster = Cluster::start_with(2, QUICK, &["--git", &upstream.git_template()], always_git).await;
    Checkout::clone(cluster.nodes[0].http, "/org/repo", &[]).await.unwrap();
    cluster.until_held("org/repo", 2).await;
    let pack = |node: &Serve| {
        let kept = node.kept().into_iter().map(|(path, ..)| path);
        kept.filter(|path| path.extension().is_some_and(|end| end == "pack")).collect::<Vec<_>>()
    };
    let is_sound = async |node: &Serve| {
        let Some(pack) = pack(node).pop() else { return false };
        let mirror = pack.ancestors().nth(3).unwrap().to_path_buf();
        git(&mirror, ["-c", "safe.directory=*", "fsck", "--no-dangling"]).await.is_ok()
    };
    let node = &cluster.nodes[0];
    assert!(is_sound(node).await);
    // The newest commit comes first; git notices that it cannot read it.
    rot(&pack(node)[0], 20);
    let clone = Checkout::clone(node.http, "/org/repo", &[]).await.unwrap();
    assert_eq!(clone.git(&["rev-parse", "HEAD"]).await.unwrap(), upstream.head("org/repo").await);
    eventually("the mirror is sound", async || is_sound(node).await).await;
    cluster.until_held("org/repo", 2).await;

    // git sends the content of files without a look at it, and only its client finds the damage; so a node
    // checks what clients have read. What git has answered is gone with the damage.
    cluster.nodes[0].kill9();
    cluster.nodes[0].without("--git-cache-bytes");
    rot(&pack(&cluster.nodes[0])[0], 200_000);
    cluster.nodes[0].restart().await;
    cluster.until_members_are(2).await;
    cluster.until_held("org/repo", 2).await;
    let node = &cluster.nodes[0];
    let _ = Checkout::clone(node.http, "/org/repo", &[]).await;
    eventually("the mirror is sound", async || is_sound(node).await).await;
    Checkout::clone(node.http, "/org/repo", &[]).await.unwrap();
    assert_eq!(upstream.packs("org/repo"), 1, "all copies came from the other node");
}
