//! JSON Web Tokens: their claims, and the rotation of the issuer's keys.

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD as BASE64};
use futures::future::join_all;
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::{Value, json};

use super::{Folder, status};
use crate::harness::{Cluster, QUICK, Serve, Upstream, eventually};

pub(crate) const ISSUER: &str = "https://id.example";

fn key(id: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[id; 32]).unwrap()
}

pub(crate) fn key_set(id: u8) -> String {
    let x = BASE64.encode(key(id).public_key());
    json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "kid": id.to_string(), "x": x }] }).to_string()
}

/// Signs a valid token for the subject `ci`, with some claims replaced.
pub(crate) fn token(id: u8, overrides: &Value) -> String {
    let mut claims = json!({ "iss": ISSUER, "aud": "datad", "sub": "ci", "exp": 4_102_444_800_u64 });
    claims.as_object_mut().unwrap().extend(overrides.as_object().unwrap().clone());
    let header = json!({ "alg": "EdDSA", "kid": id.to_string() });
    let signed = [header, claims].map(|part| BASE64.encode(part.to_string())).join(".");
    format!("{signed}.{}", BASE64.encode(key(id).sign(signed.as_bytes())))
}

async fn start(folder: &Folder, upstream: &Upstream, keys: &str) -> Cluster {
    upstream.put_file("a", "content", "text/plain");
    let rules = folder.write("rules", "ci read *\n@staff read *\nrepo:org@123/* read *\n");
    let files = upstream.files_url();
    let options =
        ["--files", &files, "--auth", "tokens", "--rules", &rules, "--jwt-keys", keys, "--jwt-audience", "datad"];
    Cluster::start_with(1, QUICK, &options, |node| node.with_variable("DATAD_JWT_ISSUER", ISSUER)).await
}

async fn until_logged(node: &Serve, text: &str) {
    eventually(&format!("the log has {text:?}"), async || node.log().contains(text)).await;
}

#[tokio::test]
async fn claims_are_checked_and_rejections_are_explained() {
    let (folder, upstream) = (Folder::new(), Upstream::start().await);
    let cluster = start(&folder, &upstream, &folder.write("keys", &key_set(1))).await;
    let (node, mut wrong) = (&cluster.nodes[0], Vec::new());
    let cases = [
        (json!({ "groups": null }), 200),
        (json!({ "sub": "bob", "groups": "staff" }), 200),
        (json!({ "sub": "bob", "groups": [7, "staff"] }), 200),
        (json!({ "sub": "bob", "groups": "not staff" }), 403),
        (json!({ "sub": "repo:org@123/name@456:ref:refs/heads/main" }), 200),
        (json!({ "sub": "repo:org@1234/name@456:ref:refs/heads/main" }), 403),
        (json!({ "iss": "https://id.example/other-tenant" }), 401),
        (json!({ "iss": null }), 401),
        (json!({ "aud": "other" }), 401),
        (json!({ "exp": 1 }), 401),
        (json!({ "nbf": 4_102_444_000_u64 }), 401),
        (json!({ "sub": "" }), 401),
    ];
    for (claims, expected) in &cases {
        let found = status(node, "/a", &token(1, claims)).await;
        wrong.extend((found != *expected).then(|| format!("{claims}: {found}")));
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    for reason in ["other-tenant", "wrong audience", "expired", "`nbf`", "`sub`"] {
        until_logged(node, reason).await;
    }
    assert!(!cases.iter().any(|(claims, _)| node.log().contains(&token(1, claims))));
}

#[tokio::test]
async fn keys_from_a_url_follow_a_rotation() {
    let (folder, upstream) = (Folder::new(), Upstream::start().await);
    upstream.put_file("jwks", key_set(1), "application/json");
    upstream.redirect("/files/moved", "/files/jwks");
    let cluster = start(&folder, &upstream, &format!("{}/files/moved", upstream.url())).await;
    let signed_by = async |id| status(&cluster.nodes[0], "/a", &token(id, &json!({}))).await;
    until_logged(&cluster.nodes[0], "fetched the JWT keys").await;
    assert_eq!(signed_by(1).await, 200);
    upstream.put_file("jwks", key_set(2), "application/json");
    assert_eq!(join_all((0..10).map(|_| signed_by(2))).await, [200; 10]);
    assert_eq!(upstream.reads("jwks"), 2);
    upstream.remove_file("jwks");
    assert_eq!([signed_by(1).await, signed_by(3).await, signed_by(2).await], [401, 401, 200]);
}

#[tokio::test]
async fn keys_that_are_oversized_or_on_another_server_are_not_trusted() {
    let (folder, upstream, other) = (Folder::new(), Upstream::start().await, Upstream::start().await);
    upstream.put_file("large", key_set(1) + &" ".repeat(1 << 20), "application/json");
    other.put_file("jwks", key_set(1), "application/json");
    upstream.redirect("/files/moved", &format!("{}/files/jwks", other.url()));
    for (name, reason) in [("large", "exceeds"), ("moved", "another server")] {
        let cluster = start(&folder, &upstream, &format!("{}/files/{name}", upstream.url())).await;
        assert_eq!(status(&cluster.nodes[0], "/a", &token(1, &json!({}))).await, 401, "{name}");
        until_logged(&cluster.nodes[0], reason).await;
    }
    assert_eq!(other.requests(), 0);
}

#[tokio::test]
async fn a_rejected_jwt_for_this_cluster_is_not_sent_to_the_origin() {
    let (folder, upstream) = (Folder::new(), Upstream::start().await);
    let (git, keys) = (upstream.git_template(), folder.write("keys", &key_set(1)));
    let options = ["--git", &git, "--auth", "origin", "--jwt-keys", &keys, "--jwt-audience", "datad"];
    let cluster = Cluster::start_with(1, QUICK, &options, |node| node.with("--jwt-issuer", ISSUER)).await;
    let (node, path) = (&cluster.nodes[0], "/org/repo/info/refs?service=git-upload-pack");
    for token in [token(2, &json!({})), token(1, &json!({ "exp": 1 }))] {
        assert_eq!((status(node, path, &token).await, upstream.authorized()), (401, 0));
    }
    status(node, path, &token(2, &json!({ "aud": "the forge" }))).await;
    assert_eq!(upstream.authorized(), 1);
}
