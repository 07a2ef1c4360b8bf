//! The cluster's guarantees on these routes: one fetch, freshness, failover, rights and bounded processes.

use futures::future::join_all;

use super::*;
use crate::harness::command;

#[tokio::test]
async fn names_are_fresh_ids_need_no_origin_and_a_holder_may_die() {
    let mut lab = Lab::start(3, "").await;
    for response in join_all(lab.cluster.nodes.iter().map(|node| request(node, "raw/trunk/run", &[]))).await {
        assert_eq!(response.text(), "exit 0\n");
    }
    let holders = lab.cluster.until_held(REPO, 2).await;
    assert!(lab.upstream.packs(REPO) <= 2, "the history, and one commit if the file came first");

    let first = lab.text("git rev-parse trunk").await;
    // Neither a replacement nor a branch with the same name changes what an id means.
    lab.run(&format!("git push origin feature/x:refs/replace/{first} feature/x:refs/heads/{first}")).await;
    let push =
        async || lab.text("echo more >>run; git commit -qam more; git push origin trunk; git rev-parse trunk").await;
    for node in &lab.cluster.nodes {
        let id = push().await;
        assert_eq!(request(node, "raw/trunk/run", &[]).await.header("x-datad-commit"), id);
        let route = format!("raw/{}/run", push().await);
        assert_eq!(request(node, &route, &[]).await.body, lab.run("cat run").await);
    }
    lab.cluster.until_converged().await;
    let (requests, log) = (lab.upstream.requests(), lab.text(&format!("git log --format='%H %T' {first}")).await);
    assert_eq!(table(&lab.list(&format!("commits/{first}"), "commits").await, "id tree"), log);
    assert_eq!(lab.upstream.requests(), requests);

    lab.upstream.set_down(true);
    lab.cluster.by_name_mut(&holders[0]).kill9();
    for node in lab.cluster.running() {
        for route in ["raw/trunk/large", "tree/trunk", "archive/trunk.zip", "grep/trunk?q=needle", "blame/trunk/run"] {
            let response = request(node, route, &[]).await;
            assert!(
                response.status == 200 && response.header("cache-status").contains("stale"),
                "{route}: {:?}",
                response.headers
            );
        }
    }
}

#[tokio::test]
async fn rights_cover_all_routes_and_the_content_of_lfs_files() {
    let (upstream, folder) = (Upstream::start().await, tempfile::tempdir().unwrap());
    upstream.create(REPO, &[("file", b"text")]).await;
    upstream.commit_large(REPO, &[("model.bin", b"large content")]).await;
    let script = format!(
        "{} token reader --out token >tokens; printf 'reader read {REPO}\nanyone monitor *\n' >rules; cat token",
        command()
    );
    let token = format!("Bearer {}", String::from_utf8(shell(folder.path(), &script).await).unwrap().trim());
    let dir = folder.path().display();
    let settings = format!("{QUICK}auth = 'tokens'\ntokens = '{dir}/tokens'\nrules = '{dir}/rules'");
    // Another kind of data in the cluster must not affect these paths.
    let provider = ["--git", &upstream.git_template(), "--files", &upstream.files_url(), "--files-prefix", "files"];
    let cluster = Cluster::start(3, &settings, &provider).await;
    let (id, authorization) = (upstream.head(REPO).await, ("authorization", token.as_str()));
    let route = format!("raw/{id}/model.bin");
    for node in &cluster.nodes {
        let file = request(node, &route, &[authorization]).await;
        assert_eq!((file.text().as_str(), file.header("x-datad-commit")), ("large content", id.as_str()));
        let caching = format!("{:?}", Vec::from_iter(file.headers.get_all("cache-control")));
        assert!(caching.contains("immutable") && caching.contains("private"), "{caching}");
        assert_eq!(request(node, &route, &[authorization, ("range", "bytes=6-")]).await.text(), "content");
        assert_eq!(request(node, &route, &[authorization, ("if-none-match", file.header("etag"))]).await.status, 304);
        assert!(request(node, &format!("{route}?lfs=false"), &[authorization]).await.text().contains("oid sha256:"));
        for route in [&route, "refs", "archive/main.zip"] {
            assert_eq!(request(node, route, &[]).await.status, 401);
        }
    }
}

#[tokio::test]
async fn files_trees_references_and_commits_share_long_lived_processes() {
    let mut lab = Lab::start(1, "git_max_age = '1h'").await;
    lab.wrap_git(&format!(r#"echo "$*" >>{:?}"#, lab.work.path().join("calls"))).await;
    lab.node().ask(&["update", REPO, "--wait"]).await.unwrap();
    lab.get("raw/trunk/run").await;
    let count = "grep -cE 'cat-file|ls-|rev-' calls";
    let before = lab.text(count).await;
    for route in ["refs", "raw/v1.0/removed", "raw/feature/x/numbers", "tree/v1.0?recursive", "commit/before-merge"] {
        lab.get(route).await;
    }
    assert_eq!(lab.text(count).await, before);

    lab.node().ask(&["forget", REPO]).await.unwrap();
    crate::harness::eventually("the processes end", || async { metric(lab.node(), "git_processes").await == 0 }).await;
}

#[tokio::test]
async fn a_slow_git_still_fetches_a_new_commit_by_id() {
    let mut lab = Lab::start(1, "").await;
    lab.run(&format!("git clone {} clone", super::super::url(lab.node()))).await;
    lab.wrap_git(r#"case "$*" in *upload-pack*|*http-backend*) sleep 2;; esac"#).await;
    lab.run("git commit --allow-empty -m new; git push origin HEAD:refs/pull/9/head; git -C clone fetch --no-tags origin $(git rev-parse HEAD)").await;
}
