//! Webhooks of the five forges. The tests watch the origin, because a client's request would update the mirror by itself.

use bytes::Bytes;
use http::Request;
use http_body_util::Full;
use ring::hmac;
use serde_json::{Value, json};

use super::Folder;
use crate::harness::{Cluster, QUICK, Upstream, eventually, get, send};

const SECRET: &str = "hush";

#[derive(Debug, Clone, Copy, PartialEq)]
enum Encoding {
    Json,
    Form,
}

struct Fixture {
    upstream: Upstream,
    cluster: Cluster,
    _folder: Folder,
}

impl Fixture {
    /// Starts a node that mirrors these repositories.
    async fn start(keys: &[&str]) -> Self {
        let (upstream, folder) = (Upstream::start().await, Folder::new());
        let options = ["--git", &upstream.git_template(), "--webhook-secret-file", &folder.write("secret", SECRET)];
        let cluster = Cluster::start(1, QUICK, &options).await;
        for key in keys {
            upstream.create(key, &[("file", b"first")]).await;
            cluster.nodes[0].ask(&["update", key, "--wait"]).await.unwrap();
        }
        Self { upstream, cluster, _folder: folder }
    }

    fn payload(&self, forge: &str, id: u64, path: &str) -> Value {
        let url = format!("{}/git/{path}.git", self.upstream.url());
        match forge {
            "gitlab" => {
                json!({ "project": { "id": id, "git_http_url": url, "path_with_namespace": path }, "repository": { "name": "A name" } })
            }
            _ => json!({ "repository": { "id": id, "clone_url": url, "full_name": path, "description": "a + b & c" } }),
        }
    }

    async fn deliver(&self, forge: &str, event: &str, encoding: Encoding, payload: &Value) -> u16 {
        let json = payload.to_string();
        let (kind, body) = match encoding {
            Encoding::Json => ("application/json", json.clone()),
            Encoding::Form => (
                "application/x-www-form-urlencoded",
                url::form_urlencoded::Serializer::new(String::new()).append_pair("payload", &json).finish(),
            ),
        };
        let sign = |text: &str| {
            hex::encode(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes()), text.as_bytes()))
        };
        let request =
            Request::post("/-/webhook").header("content-type", kind).header(format!("x-{forge}-event"), event);
        let request = match forge {
            "github" => request.header("x-hub-signature-256", format!("sha256={}", sign(&body))),
            "gitlab" => request.header("x-gitlab-token", SECRET),
            _ => request.header(format!("x-{forge}-signature"), sign(&json)),
        };
        send(self.cluster.nodes[0].http, request.body(Full::new(Bytes::from(body))).unwrap())
            .await
            .unwrap()
            .status
            .as_u16()
    }

    /// Commits to `keys`, and asserts that `delivery` makes the node fetch the commits.
    async fn assert_updates(&self, what: &str, keys: &[&str], delivery: impl Future<Output = u16>) {
        let before: Vec<usize> = keys.iter().map(|key| self.upstream.packs(key)).collect();
        for key in keys {
            self.upstream.commit(key, &[("file", what.as_bytes())]).await;
        }
        assert_eq!(delivery.await, 202, "{what}");
        eventually(what, async || keys.iter().zip(&before).all(|(key, before)| self.upstream.packs(key) > *before))
            .await;
    }
}

#[tokio::test]
async fn pull_and_merge_requests_update_the_mirror() {
    let fixture = Fixture::start(&["org/repo"]).await;
    for forge in ["github", "gitlab", "gitea", "forgejo", "gogs"] {
        let event = if forge == "gitlab" { "Merge Request Hook" } else { "pull_request" };
        let payload = fixture.payload(forge, 1, "org/repo");
        fixture.assert_updates(forge, &["org/repo"], fixture.deliver(forge, event, Encoding::Json, &payload)).await;
        assert_eq!(fixture.deliver(forge, "issues", Encoding::Json, &payload).await, 200);
    }
    assert_eq!(
        fixture.deliver("gitlab", "System Hook", Encoding::Json, &json!({ "event_name": "user_create" })).await,
        200
    );
}

#[tokio::test]
async fn forms_and_large_payloads_are_accepted() {
    let fixture = Fixture::start(&["org/repo"]).await;
    let mut payload = fixture.payload("github", 1, "org/repo");
    for forge in ["github", "gitea", "forgejo", "gogs"] {
        assert_eq!(fixture.deliver(forge, "push", Encoding::Form, &payload).await, 202, "{forge}");
    }
    payload["commits"] = json!([{ "message": "x".repeat((25 << 20) - 1_000) }]);
    fixture.assert_updates("25 MiB", &["org/repo"], fixture.deliver("github", "push", Encoding::Json, &payload)).await;
}

#[tokio::test]
async fn every_spelling_of_a_name_is_updated() {
    let fixture = Fixture::start(&["org/repo", "ORG/rePo", "org/repository"]).await;
    let (payload, before) = (fixture.payload("github", 1, "Org/Repo"), fixture.upstream.advertised("org/repository"));
    fixture
        .assert_updates("case", &["org/repo", "ORG/rePo"], fixture.deliver("github", "push", Encoding::Json, &payload))
        .await;
    assert_eq!((fixture.upstream.advertised("org/repository"), fixture.upstream.advertised("Org/Repo")), (before, 0));
}

#[tokio::test]
async fn a_mirror_under_a_former_name_is_updated() {
    let fixture = Fixture::start(&["a/old", "b/old", "c/old", "d/old"]).await;
    let changed = |id, path, changes| {
        let mut payload = fixture.payload("github", id, path);
        payload["changes"] = changes;
        payload
    };
    let renamed = changed(1, "a/new", json!({ "repository": { "name": { "from": "Old" } } }));
    let transferred = changed(2, "z/old", json!({ "owner": { "from": { "organization": { "login": "b" } } } }));
    let system = json!({ "project_id": 3, "path_with_namespace": "c/new", "old_path_with_namespace": "c/old" });
    for (forge, event, first, id, old, new) in [
        ("github", "repository", renamed, 1, "a/old", "a/renamed-again"),
        ("github", "repository", transferred, 2, "b/old", "z/old"),
        ("gitlab", "System Hook", system, 3, "c/old", "c/new"),
        ("gitea", "push", fixture.payload("gitea", 4, "d/old"), 4, "d/old", "d/new"),
    ] {
        fixture.assert_updates(old, &[old], fixture.deliver(forge, event, Encoding::Json, &first)).await;
        let (push, payload) = (if forge == "gitlab" { "Push Hook" } else { "push" }, fixture.payload(forge, id, new));
        fixture.assert_updates(new, &[old], fixture.deliver(forge, push, Encoding::Json, &payload)).await;
    }
}

#[tokio::test]
async fn a_push_overrides_a_cached_not_found() {
    let fixture = Fixture::start(&[]).await;
    let missing = get(fixture.cluster.nodes[0].http, "/org/new/info/refs?service=git-upload-pack").await.unwrap();
    assert_eq!(missing.status, 404);
    for (id, key, status) in [(1, "org/new", 202), (2, "org/unrequested", 200)] {
        fixture.upstream.create(key, &[("file", b"first")]).await;
        let payload = fixture.payload("github", id, key);
        assert_eq!(fixture.deliver("github", "push", Encoding::Json, &payload).await, status, "{key}");
    }
    fixture.cluster.until_held("org/new", 1).await;
}
