//! The error codes of a Hugging Face hub.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::SeqCst},
};

use super::{
    config,
    harness::Cluster,
    hub::{Hub, content},
    mock::{Mock, response},
    request,
};

const COMMIT: &str = "0123456789012345678901234567890123456789";

#[tokio::test]
async fn error_codes_are_repeated_in_an_outage_and_a_commit_is_not_asked_again() {
    let is_down = Arc::new(AtomicBool::new(false));
    let down = is_down.clone();
    let origin = Mock::start(None, move |request| {
        Some(match request.path() {
            _ if down.load(SeqCst) => response(503, &[], ""),
            path if path.contains("/typo") => response(401, &[], ""),
            path if path.contains("/gated") => response(403, &[("x-error-code", "GatedRepo")], ""),
            _ => response(404, &[("x-error-code", "EntryNotFound"), ("x-repo-commit", COMMIT)], ""),
        })
    })
    .await;
    let mirrors = format!("hf={},own:hf={}", origin.url, origin.url.replace("//", "//a:b@"));
    let options = ["--not-found-ttl", "1ms"];
    let cluster =
        Cluster::start_with(3, &config(), &options, |node| node.with_variable("DATAD_MIRROR", &mirrors)).await;
    let port = cluster.nodes[0].http;
    for outage in [false, false, true] {
        is_down.store(outage, SeqCst);
        for (path, expected) in [
            (&*format!("/hf/a/b/resolve/{COMMIT}/optional"), (404, "EntryNotFound", COMMIT)),
            ("/hf/a/b/resolve/main/optional", (404, "EntryNotFound", COMMIT)),
            ("/hf/api/models/a/typo", (404, "RepoNotFound", "")),
            ("/own/a/gated/resolve/main/file", (403, "GatedRepo", "")),
            (&*format!("/own/a/gated/resolve/{COMMIT}/file"), (403, "GatedRepo", "")),
        ] {
            let found = request(port, "HEAD", path, &[]).await;
            let actual = (found.status.as_u16(), found.header("x-error-code"), found.header("x-repo-commit"));
            assert_eq!(actual, expected, "{path}, outage: {outage}");
        }
    }
    assert_eq!(origin.count(|request| request.path().ends_with(&format!("{COMMIT}/optional"))), 1);
}

#[tokio::test]
async fn a_lower_tier_takes_the_lifetime_of_a_branch_also_from_a_missing_file() {
    let hub = Hub::start().await;
    let upper = Cluster::start(1, &config(), &["--mirror", &format!("hf={} max-age=0s", hub.mock.url)]).await;
    let mirror = format!("hf=http://127.0.0.1:{}/hf", upper.nodes[0].http);
    let lower = Cluster::start(1, &config(), &["--mirror", &mirror]).await;
    // Nodes resolve a branch by requesting `.gitattributes`, which these commits lack.
    for version in 1..4 {
        let commit = hub.commit(&[("file", &content(version, 10))]);
        let found = request(lower.nodes[0].http, "GET", "/hf/a/b/resolve/main/file", &[]).await;
        assert_eq!(found.header("x-repo-commit"), commit, "{found:?}");
    }
    let absent = request(upper.nodes[0].http, "GET", "/hf/a/b/resolve/main/absent", &[]).await;
    assert_eq!(absent.status, 404);
    assert_eq!(absent.header("cache-control"), "no-store");
}
