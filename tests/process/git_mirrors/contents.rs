//! Mirrors that hold more than the origin advertises, or less.

use http::Request;

use super::*;
use crate::harness::{get, send};

/// Creates a commit that the origin serves by id only.
async fn hidden_commit(lab: &Mirrored, name: &str) -> String {
    lab.at_origin(&["config", "uploadpack.hideRefs", "refs/hidden"]).await;
    lab.push(&format!("refs/hidden/{name}")).await
}

#[tokio::test]
async fn a_commit_that_no_reference_reaches_is_fetched_by_id_and_replicated() {
    let mut lab = Mirrored::start(3, "").await;
    let (origin, mut ids) = (lab.upstream.bare(REPO).display().to_string(), Vec::new());
    for (node, protocol) in lab.cluster.nodes.iter().zip([2, 0, 2]) {
        let work = clone(node, &["-c", &format!("protocol.version={protocol}")]).await;
        // A pending fetch would list the branch before its force push, and the commit would never be fetched by id.
        lab.until_mirrored().await;
        let (hidden, force_pushed) = (hidden_commit(&lab, &node.name).await, lab.push("refs/heads/topic").await);
        lab.at_origin(&["update-ref", "refs/heads/topic", "main"]).await;
        for id in [hidden, force_pushed] {
            work.git(&["fetch", "origin", &id]).await.unwrap();
            ids.push(id);
        }
        lab.push("refs/heads/main").await;
        assert_eq!(ls_remote(&url(node), protocol).await.unwrap(), ls_remote(&origin, protocol).await.unwrap());
    }
    let (work, unknown) = (clone(&lab.cluster.nodes[0], &[]).await, "1".repeat(40));
    assert!(work.git(&["fetch", "origin", &unknown]).await.unwrap_err().contains("not our ref"));
    lab.until_mirrored().await;
    let requests = lab.upstream.requests();
    work.git(&["fetch", "--no-tags", "origin", &unknown]).await.unwrap_err();
    assert!(lab.upstream.requests() - requests <= 1, "the miss is remembered, so there is at most a check");

    let holders = lab.cluster.until_held(REPO, 2).await;
    lab.cluster.until_converged().await;
    lab.upstream.set_down(true);
    lab.cluster.nodes.iter_mut().for_each(Serve::kill9);
    for holder in holders {
        let files = lab.cluster.by_name(&holder).kept();
        let mirror = files.iter().find(|(path, ..)| path.ends_with("datad-key")).unwrap().0.parent().unwrap();
        let references = git(mirror, ["for-each-ref"]).await.unwrap();
        assert!(ids.iter().all(|id| references.contains(id)), "{holder}: {references}");
    }
}

#[tokio::test]
async fn fetches_by_id_can_be_turned_off_and_count_as_new_keys() {
    for (settings, status) in [("git_fetch_by_id = false", 404), ("client_new_keys = 1", 429)] {
        let lab = Mirrored::start(1, settings).await;
        let work = clone(&lab.cluster.nodes[0], &[]).await;
        let (id, packs) = (hidden_commit(&lab, "a").await, lab.upstream.packs(REPO));
        work.git(&["fetch", "origin", &id]).await.unwrap_err();
        let response = get(lab.cluster.nodes[0].http, &format!("/{REPO}/-/commit/{id}")).await.unwrap();
        assert_eq!(response.status, status, "{settings}");
        assert_eq!(lab.upstream.packs(REPO), packs, "{settings}");
    }
}

#[tokio::test]
async fn excluded_references_are_dropped_and_their_changes_cause_no_update() {
    let mut lab = Mirrored::start(1, "").await;
    let old = lab.push("refs/pull/1/head").await;
    assert!(listing(&lab.cluster.nodes[0], REPO).await.text().contains(&old));
    lab.until_mirrored().await;
    lab.cluster.nodes[0].kill9();
    lab.cluster.nodes[0].with("--git-exclude-refs", "refs/pull/,refs/changes/");
    lab.cluster.nodes[0].restart().await;
    let node = &lab.cluster.nodes[0];
    assert!(!ls_remote(&url(node), 2).await.unwrap().contains("refs/pull"));
    lab.until_mirrored().await;

    let (new, requests) = (lab.push("refs/changes/01/1/1").await, lab.upstream.requests());
    let work = clone(node, &[]).await;
    assert_eq!(lab.upstream.requests() - requests, 1);
    work.git(&["fetch", "origin", "refs/changes/01/1/1"]).await.unwrap_err();
    work.git(&["fetch", "origin", &new]).await.unwrap();
}

#[tokio::test]
async fn a_hidden_commit_is_found_among_more_invented_ids_than_one_update_takes() {
    let lab = Mirrored::start(1, "").await;
    let hidden = hidden_commit(&lab, "a").await;
    let ids = (1..34).map(|number| format!("{number:040}")).chain([hidden.clone()]);
    let fetch = async |id: String| {
        let request = Request::get("/org/repo/info/refs?service=git-upload-pack").header("x-datad-at-least", &id);
        let response = send(lab.cluster.nodes[0].http, request.body(String::new()).unwrap()).await.unwrap();
        assert_eq!(response.status, if id == hidden { 200 } else { 404 }, "{id}");
    };
    futures::future::join_all(ids.map(fetch)).await;
}
