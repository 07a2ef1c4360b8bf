//! Validation against local and HTTP origins, hidden and excluded references, and the identity of cached listings.

use http_body_util::BodyExt;

use super::*;
use crate::provider::Validation;

async fn is_unchanged(provider: &Git) -> bool {
    matches!(provider.validate(&key("org/repo")).await.unwrap(), Validation::Unchanged(_))
}

fn listing() -> Request<Body> {
    request(Method::GET, "/org/repo/info/refs?service=git-upload-pack")
}

async fn text(response: Result<Response<Body>, ServeError>) -> String {
    String::from_utf8_lossy(&response.unwrap().into_body().collect().await.unwrap().to_bytes()).into_owned()
}

#[tokio::test]
async fn each_kind_of_change_is_detected_until_it_is_fetched() {
    let lab = Lab::new().await;
    let repo = key("org/repo");
    let local = lab.provider("a");
    let front = Front::new(local.clone()).await;
    let over_http = lab.provider_of("b", &front.url("{key}"));
    for change in [
        &["tag", "-am", "annotated", "v1"][..],
        &["branch", "größe"],
        &["symbolic-ref", "HEAD", "refs/heads/größe"],
        &["symbolic-ref", "refs/heads/alias", "refs/heads/trunk"],
        &["update-ref", "--no-deref", "HEAD", "trunk"],
        &["tag", "-d", "v1"],
    ] {
        lab.git(&[&["-C", "up/org/repo"], change].concat()).await;
        for provider in [&local, &over_http] {
            assert!(!is_unchanged(provider).await, "{change:?}");
            provider.update(&repo, alone()).await.unwrap();
            assert!(is_unchanged(provider).await, "{change:?}");
        }
    }
}

#[tokio::test]
async fn an_excluded_commit_is_fetched_only_by_id_and_kept_under_a_hidden_expiring_reference() {
    let lab = Lab::new().await;
    let repo = key("org/repo");
    lab.commit("two").await;
    lab.push("trunk:refs/pull/1/head").await;
    let id = lab.head(&lab.path("work/.git")).await;
    let excluded_refs = vec!["refs/pull/".into(), "refs/heads/tr".into()];
    let mut provider = Git::open(GitConfig { excluded_refs, ..GitConfig::new(lab.template(), lab.path("a")) }).unwrap();
    provider.update(&repo, alone()).await.unwrap();
    assert!(!provider.has_part(&repo, &id).await.unwrap());
    assert_eq!(lab.head(&provider.path_of(&repo)).await, lab.head(&lab.path("up/org/repo")).await);

    let before = provider.version(&repo).await.unwrap().unwrap();
    let wanted = vec!["1".repeat(40), "1".repeat(64), "trunk".to_owned(), id.clone()];
    provider.update(&repo, alone().with_wanted_parts(wanted)).await.unwrap();
    assert!(before.is_older_than(provider.version(&repo).await.unwrap().unwrap()));
    assert!(provider.has_part(&repo, &id).await.unwrap() && is_unchanged(&provider).await);
    assert!(text(provider.export(&repo, listing()).await).await.contains(&id));
    assert!(!text(provider.serve(&repo, listing()).await).await.contains(&id));

    super::at_rest(&provider).await;
    std::sync::Arc::get_mut(&mut provider.mirrors).unwrap().unreachable_kept = Duration::ZERO;
    provider.update(&repo, alone()).await.unwrap();
    assert!(!text(provider.export(&repo, listing()).await).await.contains(&id));
}

#[tokio::test]
async fn a_listing_that_raced_with_an_update_is_not_served_after_the_push_is_undone() {
    let lab = Lab::new().await;
    let repo = key("org/repo");
    let provider = lab.provider("a");
    provider.update(&repo, alone()).await.unwrap();
    // The request reads the version, and then the update completes while it waits for its body.
    lab.push("trunk:refs/heads/temporary").await;
    let updater = provider.clone();
    let slow_body = futures::stream::once(async move {
        updater.update(&key("org/repo"), alone()).await.map(|()| http_body::Frame::data(bytes::Bytes::new()))
    });
    let racing = listing().map(|_| body(http_body_util::StreamBody::new(slow_body)));
    assert!(text(provider.serve(&repo, racing).await).await.contains("temporary"));
    lab.push(":refs/heads/temporary").await;
    provider.update(&repo, alone()).await.unwrap();
    assert!(!text(provider.serve(&repo, listing()).await).await.contains("temporary"));
}

#[tokio::test]
async fn mirrors_keep_references_in_files_whatever_git_defaults_to() {
    let lab = Lab::new().await;
    let repo = key("org/repo");
    let script = "#!/bin/sh\nGIT_DEFAULT_REF_FORMAT=${GIT_DEFAULT_REF_FORMAT:-reftable} exec git \"$@\"\n";
    let provider = lab.provider_with("a", script);
    provider.update(&repo, alone()).await.unwrap();
    assert!(provider.path_of(&repo).join("packed-refs").exists());
}
