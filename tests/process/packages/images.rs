//! Container registries with unusual authentication, and HEADs without a download.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::SeqCst},
};

use axum::response::Response;
use serde_json::json;

use super::{
    config, get,
    harness::Cluster,
    mock::{Mock, Received, response},
    registry::{RELOAD, sha256},
    request,
};

const MANIFEST: &str = r#"{"schemaVersion":2}"#;

fn digest() -> String {
    format!("sha256:{}", sha256(MANIFEST))
}

fn manifest() -> Response {
    response(200, &[("docker-content-digest", &digest()), ("content-type", "application/json")], MANIFEST)
}

fn challenge(request: &Received, more: &str) -> Response {
    let value = format!("Bearer realm=\"http://{}/token\"{more}", request.header("host"));
    response(401, &[("www-authenticate", &value)], "")
}

fn token(token: &str) -> Response {
    response(200, &[], json!({ "token": token }).to_string())
}

async fn node_with_password(origin: &Mock, options: &[&str]) -> Cluster {
    let mirror = format!("oci={}", origin.url.replace("//", "//a:b@"));
    Cluster::start_with(1, &config(), options, |node| node.with_variable("DATAD_MIRROR", &mirror)).await
}

#[tokio::test]
async fn a_password_or_an_old_token_that_gets_400_is_replaced_by_a_new_token() {
    let generation = Arc::new(AtomicUsize::new(0));
    let current = generation.clone();
    let origin = Mock::start(None, move |request| {
        let valid = current.load(SeqCst).to_string();
        Some(match (request.path(), request.header("authorization")) {
            ("/token", _) => token(&valid),
            ("/v2/", "") => challenge(request, ""),
            (_, sent) if sent == format!("Bearer {valid}") => manifest(),
            _ => response(400, &[], ""),
        })
    })
    .await;
    let cluster = node_with_password(&origin, &[]).await;
    for path in ["/v2/a/manifests/1", "/v2/a/manifests/2"] {
        assert_eq!(get(cluster.nodes[0].http, path).await.text(), MANIFEST);
        generation.fetch_add(1, SeqCst);
    }
    assert_eq!(origin.count(|request| request.path() == "/token"), 2);
}

#[tokio::test]
async fn a_denial_of_one_image_is_no_credentials_problem() {
    let origin = Mock::start(None, |request| {
        Some(match (request.path(), request.header("authorization")) {
            ("/token", _) => token("t"),
            (path, "Bearer t") if path.starts_with("/v2/app/") => manifest(),
            (_, "Bearer t") => challenge(request, ",error=\"insufficient_scope\""),
            _ => challenge(request, ""),
        })
    })
    .await;
    let cluster = node_with_password(&origin, &[]).await;
    let node = &cluster.nodes[0];
    for number in 0..5 {
        let denied = get(node.http, &format!("/v2/typo{number}/manifests/1")).await;
        assert!(denied.status == 403 && denied.text().contains("DENIED"), "{denied:?}");
    }
    let (Ok(report) | Err(report)) = node.ask(&["doctor"]).await;
    assert!(!report.contains("credentials"), "{report}");
    assert_eq!(get(node.http, "/v2/app/manifests/1").await.text(), MANIFEST);
}

#[tokio::test]
async fn a_redirect_leads_to_another_registry_that_challenges_and_refuses_head() {
    let other = Mock::start(None, |request| {
        Some(match (request.path(), request.header("authorization")) {
            ("/token", _) => token("t"),
            (_, "Bearer t") if request.head.method == "HEAD" => response(405, &[], ""),
            (_, "Bearer t") => manifest(),
            _ => challenge(request, ""),
        })
    })
    .await;
    let url = other.url.clone();
    let origin =
        Mock::start(None, move |request| Some(response(307, &[("location", &format!("{url}{}", request.path()))], "")))
            .await;
    let guarded = node_with_password(&origin, &[]).await;
    assert!(get(guarded.nodes[0].http, "/v2/a/manifests/1").await.text().contains("--private-origins"));
    let cluster = node_with_password(&origin, &["--private-origins"]).await;
    for method in ["HEAD", "GET"] {
        let found = request(cluster.nodes[0].http, method, "/v2/a/manifests/1", &[]).await;
        assert!(found.status == 200 && found.header("docker-content-digest") == digest(), "{found:?}");
    }
    assert_eq!(other.count(|request| request.path() == "/token"), 1);
    assert_eq!(other.count(|request| request.header("authorization").starts_with("Basic")), 0);
}

#[tokio::test]
async fn heads_of_a_tag_download_nothing_and_work_in_an_outage() {
    let origin = Mock::start(None, |_| Some(manifest())).await;
    let mirror = format!("oci={} max-age=1h", origin.url);
    let mut cluster = Cluster::start(1, &config(), &["--mirror", &mirror]).await;
    let port = cluster.nodes[0].http;
    let check = async |headers| {
        let found = request(port, "HEAD", "/v2/a/manifests/1", headers).await;
        let described = ["docker-content-digest", "content-type", "content-length"].map(|name| found.header(name));
        assert_eq!(described, [&digest(), "application/json", &MANIFEST.len().to_string()], "{found:?}");
    };
    for _ in 0..30 {
        check(&[]).await;
    }
    assert_eq!((origin.count(|request| request.head.method == "HEAD"), origin.count(|_| true)), (2, 2));
    drop(origin);
    cluster.until_stored().await;
    cluster.nodes[0].sigterm().await;
    cluster.nodes[0].restart().await;
    check(RELOAD).await;
}

#[tokio::test]
async fn any_denial_refuses_one_name_while_the_password_works_for_a_login() {
    let revocations = Arc::new(AtomicUsize::new(0));
    let revoked = revocations.clone();
    let origin = Mock::start(None, move |request| {
        let named =
            [401, 403, 404].into_iter().find(|status| request.head.uri.to_string().contains(&format!("x{status}")));
        Some(match (request.path(), request.header("authorization")) {
            ("/token", _) if revoked.load(SeqCst) > 0 => response(403, &[], ""),
            ("/token", _) => named.map_or_else(|| token("t"), |status| response(status, &[], "")),
            ("/v2/", "Bearer t") => response(200, &[], ""),
            _ => challenge(request, ""),
        })
    })
    .await;
    let cluster = node_with_password(&origin, &[]).await;
    let node = &cluster.nodes[0];
    for name in ["x401", "x403", "x404", "challenged"] {
        assert_eq!(get(node.http, &format!("/v2/{name}/manifests/1")).await.status, 403, "{name}");
    }
    assert!(!node.log().contains("rejected"));
    revocations.fetch_add(1, SeqCst);
    assert!(get(node.http, "/v2/other/manifests/1").await.text().contains("credentials"));
}
