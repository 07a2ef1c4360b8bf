//! What a mirror receives and sends: no more bytes than the origin, and no object that it has purged.

use std::{fs, path::Path, time::Duration};

use futures::StreamExt;
use http::{Method, Request};
use http_body_util::BodyExt;
use ring::rand::{SecureRandom, SystemRandom};

use super::{Lab, at_rest, maintained, request};
use crate::{
    provider::{Provider, full, heartbeat::Heartbeat},
    providers::{
        Git,
        git::protocol::packets::packet,
        testing::{alone, key},
    },
};

const REPO: &str = "org/repo";

impl Lab {
    /// Commits further random bytes at the end of a file.
    async fn append(&self, file: &str, bytes: usize) -> String {
        let mut more = vec![0; bytes];
        SystemRandom::new().fill(&mut more).unwrap();
        let path = self.path("work").join(file);
        fs::write(&path, [fs::read(&path).unwrap_or_default(), more].concat()).unwrap();
        self.git(&["-C", "work", "add", file]).await;
        self.git(&["-C", "work", "commit", "-qm", file]).await;
        self.head(&self.path("work/.git")).await
    }

    async fn git_in(&self, mirror: &Path, command: &str) {
        self.git(&Vec::from_iter(["-C", mirror.to_str().unwrap()].into_iter().chain(command.split(' ')))).await;
    }
}

fn fetch_request(agent: &str, want: &str) -> Request<crate::provider::Body> {
    let lines = |lines: &[&str]| Vec::from_iter(lines.iter().flat_map(|line| packet(line.as_bytes())));
    let arguments = lines(&[&format!("want {want}"), "ofs-delta", "no-progress", "include-tag", "done"]);
    let body = [&lines(&["command=fetch", &format!("agent={agent}")])[..], b"0001", &arguments, b"0000"].concat();
    let request = Request::post("/org/repo/git-upload-pack").header("git-protocol", "version=2");
    request.header("content-type", "application/x-git-upload-pack-request").body(full(body)).unwrap()
}

async fn fetch(provider: &Git, agent: &str, want: &str) -> usize {
    let response = provider.serve(&key(REPO), fetch_request(agent, want)).await.unwrap();
    response.into_body().collect().await.unwrap().to_bytes().len()
}

/// Returns the number of objects in the pack. The size of a response also depends on how git divides it into packets.
async fn objects(provider: &Git, agent: &str, want: &str) -> u32 {
    let response = provider.serve(&key(REPO), fetch_request(agent, want)).await.unwrap();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    let mut rest = &body[..];
    let mut pack = Vec::new();
    while pack.len() < 12 {
        let length = usize::from_str_radix(str::from_utf8(&rest[..4]).unwrap(), 16).unwrap().max(4);
        pack.extend_from_slice(rest[4..length].strip_prefix(&[1]).unwrap_or_default());
        rest = &rest[length..];
    }
    u32::from_be_bytes(pack[8..12].try_into().unwrap())
}

fn files(provider: &Git, ending: &str) -> Vec<(String, u64)> {
    let all = fs::read_dir(provider.path_of(&key(REPO)).join("objects/pack")).unwrap().map(Result::unwrap);
    let all = all.map(|file| (file.file_name().into_string().unwrap(), file.metadata().unwrap().len()));
    all.filter(|(name, _)| name.ends_with(ending)).collect()
}

#[tokio::test]
async fn pull_requests_pushes_and_earlier_layouts_do_not_make_a_clone_larger() {
    let lab = Lab::new().await;
    let provider = lab.provider("a");
    let mut commits = Vec::new();
    for bytes in [1_200_000, 100, 100, 100] {
        commits.push(lab.append("large", bytes).await);
    }
    lab.push("trunk").await;
    maintained(&provider).await;
    let bitmap = files(&provider, ".bitmap");
    let limit = fetch(&provider, "a", &commits[3]).await * 102 / 100;
    for (number, commit) in commits.iter().enumerate() {
        lab.git(&["-C", "work", "checkout", "-q", commit]).await;
        lab.append("large", 10).await;
        lab.push(&format!("HEAD:refs/pull/{number}/head")).await;
        maintained(&provider).await;
    }
    lab.git(&["-C", "work", "checkout", "-q", "trunk"]).await;
    for _ in 0..22 {
        lab.append("small", 1).await;
        lab.push("trunk").await;
        maintained(&provider).await;
    }
    let mirror = provider.path_of(&key(REPO));
    let head = lab.head(&mirror).await;
    assert!(files(&provider, ".pack").len() < 10);
    assert_eq!((bitmap.len(), &bitmap), (1, &files(&provider, ".bitmap")));
    assert!(fetch(&provider, "a", &head).await < limit);

    drop(provider);
    fs::remove_dir_all(lab.path("up/org")).unwrap();
    fs::remove_file(mirror.join("datad-indexed")).unwrap();
    for command in [
        "repack -qadf --window=0 --no-write-bitmap-index",
        "commit-graph write --reachable --no-changed-paths",
        "multi-pack-index write --bitmap",
    ] {
        lab.git_in(&mirror, command).await;
    }
    let provider = lab.provider("a");
    assert!(fetch(&provider, "a", &head).await > 3 * limit);
    assert_eq!(provider.keys().count().await, 1);
    at_rest(&provider).await;
    assert!(fetch(&provider, "a", &head).await < limit);
    lab.git_in(&mirror, "fsck --strict").await;
    let mut graphs = fs::read_dir(mirror.join("objects/info/commit-graphs"))
        .unwrap()
        .map(|file| fs::read(file.unwrap().path()).unwrap());
    assert!(graphs.any(|graph| graph.windows(4).any(|chunk| chunk == b"BDAT")), "it has changed-path filters");
}

#[tokio::test]
async fn a_pack_is_cached_until_one_of_its_tags_changes() {
    let lab = Lab::new().await;
    let provider = lab.provider("a");
    let made = || provider.metrics().iter().find(|metric| metric.name == "git_answers_made").unwrap().value;
    let head = lab.head(&lab.path("up/org/repo")).await;
    lab.git(&["-C", "work", "tag", "-am", "one", "v1"]).await;
    maintained(&provider).await;
    let untagged = objects(&provider, "git/2.39", &head).await;
    lab.commit("two").await;
    for (refspec, runs, has_tag) in [("HEAD:refs/heads/other", 1, false), ("v1", 2, true), (":v1", 3, false)] {
        lab.push(refspec).await;
        maintained(&provider).await;
        assert_eq!(
            (objects(&provider, "git/2.51", &head).await - untagged, made()),
            (u32::from(has_tag), runs),
            "{refspec}"
        );
    }
}

#[tokio::test]
async fn a_bundle_is_withdrawn_with_a_purged_commit_even_if_a_pull_request_keeps_that() {
    let lab = Lab::new().await;
    let provider = lab.provider("a");
    let status =
        async || provider.serve(&key(REPO), request(Method::GET, "/org/repo/info/bundle")).await.unwrap().status();
    lab.commit("secret").await;
    for refspec in ["trunk", "trunk:refs/pull/1/head"] {
        lab.push(refspec).await;
        maintained(&provider).await;
        assert_eq!(status().await, 200);
    }
    for refspec in ["+trunk~:trunk", ":refs/pull/1/head"] {
        lab.push(refspec).await;
        maintained(&provider).await;
        assert_eq!(status().await, 404);
    }
    // Release 0.4.0 recorded the current references for a pack of all objects.
    let mirror = provider.path_of(&key(REPO));
    fs::remove_file(mirror.join("datad-bundle")).unwrap();
    provider.mirrors.make_bundle(&mirror).await.unwrap();
    assert!(mirror.join("datad-bundle").exists());
    assert_eq!(status().await, 404);
}

#[tokio::test]
async fn a_held_pull_request_is_the_base_of_what_continues_it() {
    let lab = Lab::new().await;
    lab.append("large", 500_000).await;
    let pull = lab.append("small", 1).await;
    lab.push("HEAD:refs/pull/1/head").await;
    for name in ["by id", "refs/pull/1/merge", "refs/pull/2/head", "refs/heads/trunk"] {
        lab.git(&["-C", "work", "checkout", "-q", &pull]).await;
        let id = lab.append("small", 8).await;
        let mirror = lab.provider(&id);
        maintained(&mirror).await;
        let reference = if name == "by id" { "refs/datad-gossip/hidden" } else { name };
        lab.push(&format!("HEAD:{reference}")).await;
        let context = alone().with_wanted_parts(vec![id.clone()]);
        mirror.update(&key(REPO), context.clone()).await.unwrap();
        assert!((1..20_000).contains(&context.progress_bytes()), "{name}: {}", context.progress_bytes());
    }
}

#[tokio::test]
async fn a_failed_fetch_leaves_nothing_in_the_mirror() {
    let lab = Lab::new().await;
    let script = "#!/bin/sh\n[ \"$3\" = fetch ] || exec git \"$@\"\nprintf 'PACK\\0\\0\\0\\2\\0\\0\\0\\1' | git index-pack --stdin\n";
    let provider = lab.provider_with("a", script);
    maintained(&provider).await;
    let before = files(&provider, "").len();
    lab.commit("two").await;
    lab.push("trunk").await;
    provider.update(&key(REPO), alone()).await.unwrap_err();
    assert_eq!(files(&provider, "").len(), before);
    crate::providers::testing::eventually("its folder is deleted", || lab.leftovers("a") == 0).await;
}

#[tokio::test]
async fn all_who_wait_for_a_pack_see_progress_only_while_git_computes() {
    let lab = Lab::new().await;
    let busy = lab.path("busy");
    fs::write(&busy, "").unwrap();
    let script = format!(
        "#!/bin/sh\n[ \"$1\" = http-backend ] || exec git \"$@\"\n(while [ -e {} ]; do :; done)\nsleep 600\n",
        busy.display()
    );
    let provider = lab.provider_with("a", &script);
    maintained(&provider).await;
    let head = lab.head(&lab.path("up/org/repo")).await;
    let heartbeats = [Heartbeat::default(), Heartbeat::default()];
    let requests = futures::future::join_all(heartbeats.iter().map(async |heartbeat| {
        let mut request = fetch_request("a", &head);
        request.extensions_mut().insert(heartbeat.clone());
        provider.serve(&key(REPO), request).await
    }));
    let watch = async {
        for heartbeat in heartbeats.iter().cycle().take(8) {
            heartbeat.next().await;
        }
        fs::remove_file(&busy).unwrap();
        crate::providers::testing::eventually("it is silent", || !heartbeats.iter().any(Heartbeat::is_beating)).await;
    };
    tokio::select! {
        _ = requests => panic!("git has responded"),
        watched = tokio::time::timeout(Duration::from_secs(120), watch) => watched.unwrap(),
    }
}
