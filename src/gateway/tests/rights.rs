//! Authorization at every endpoint.

use std::path::Path;

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use ring::signature::KeyPair;

use super::*;
use crate::gateway::{JwtConfig, Rights, RightsFiles, token_line};

const RULES: &str = "\
alice     read,update,pin  a/* b?
anyone    read             public/*
watcher   monitor          *
drainer   drain            *
carol     read             *2
carol     deny             a/*
";

/// Starts a gateway with [`RULES`]. Each subject's token is its name.
async fn ruled(folder: &Path) -> TestGateway {
    front_with(rules(folder)).await
}

fn rules(folder: &Path) -> impl FnOnce(GatewayBuilder) -> GatewayBuilder {
    let [rules, tokens] = ["rules", "tokens"].map(|name| Some(folder.join(name)));
    std::fs::write(folder.join("rules"), RULES).unwrap();
    let lines = ["alice", "bob", "carol", "watcher", "drainer"].map(|name| token_line(name, name));
    std::fs::write(folder.join("tokens"), lines.join("\n")).unwrap();
    let rights = Rights::read(RightsFiles { rules, tokens, jwt: None }).unwrap();
    |gateway| gateway.rights(rights)
}

/// Builds a request of this subject, or an anonymous one if `who` is empty.
fn request(method: &str, path: &str, who: &str) -> Request<Full<Bytes>> {
    let request = Request::builder().method(method).uri(path);
    let request = if who.is_empty() { request } else { request.header("authorization", format!("Bearer {who}")) };
    request.body(Full::default()).unwrap()
}

/// Returns a response without its `Date` header.
fn whole(response: Response<Bytes>) -> (StatusCode, Vec<(String, String)>, Bytes) {
    let headers = response.headers().iter().filter(|(name, _)| *name != header::DATE);
    let headers = headers.map(|(name, value)| (name.to_string(), value.to_str().unwrap().to_owned())).collect();
    (response.status(), headers, response.into_body())
}

#[tokio::test]
async fn a_denial_does_not_reveal_whether_a_key_is_held() {
    let folder = tempfile::tempdir().unwrap();
    let front = ruled(folder.path()).await;
    assert_eq!(front.post("/-/update/x/held?wait=true").await.status(), StatusCode::OK);
    assert_eq!(front.change(Method::PUT, "/-/pins/x/held").await.status(), StatusCode::OK);
    for (who, status) in [("bob", 403), ("alice", 403), ("watcher", 403), ("", 401), ("stranger", 401)] {
        for method in ["GET", "HEAD", "POST", "OPTIONS"] {
            let held = whole(front.ask(request(method, "/x/held", who)).await);
            assert_eq!(held.0, status, "{who}: {held:?}");
            assert!(!held.1.iter().any(|(name, _)| name.starts_with("x-datad") || name == "cache-status"), "{held:?}");
            for other in ["/x/none", "/no/such", "/no/right"] {
                assert_eq!(whole(front.ask(request(method, other, who)).await), held, "{who} {method} {other}");
            }
        }
        let changes = [("POST", "/-/update/"), ("PUT", "/-/pins/"), ("DELETE", "/-/pins/"), ("DELETE", "/-/keys/")];
        let readings = [("GET", "/-/locate/"), ("GET", "/-/history/")].into_iter().filter(|_| who != "watcher");
        for (method, operation) in changes.into_iter().chain(readings) {
            let asked = async |key: &str| whole(front.ask(request(method, &format!("{operation}{key}"), who)).await);
            let held = asked("x/held").await;
            assert_eq!(held.0, status, "{who} {method} {operation}: {held:?}");
            for other in ["x/none", "no/such", "x//wrong"] {
                assert_eq!(asked(other).await, held, "{who} {method} {operation}{other}");
            }
        }
    }
    let known = json_of(&front.change(Method::GET, "/-/keys").await);
    assert_eq!(known, json!(["x/held"]), "a request without a right fetches nothing");
    front.stop().await;
}

#[tokio::test]
async fn rights_are_decided_before_the_node_can_look_anything_up() {
    let folder = tempfile::tempdir().unwrap();
    let front = joining_front(vec!["127.0.0.1:1".to_owned()], rules(folder.path())).await;
    // An authorized request waits, because the node cannot reach its seed.
    let allowed = front.ask(request("GET", "/a/x", "alice"));
    tokio::select! {
        response = allowed => panic!("{response:?}"),
        refused = front.ask(request("GET", "/x", "alice")) => assert_eq!(refused.status(), StatusCode::FORBIDDEN),
    }
    front.stop().await;
}

#[tokio::test]
async fn every_endpoint_checks_rights() {
    let folder = tempfile::tempdir().unwrap();
    let front = ruled(folder.path()).await;
    assert_eq!(front.post("/-/update/x/held?wait=true").await.status(), StatusCode::OK);
    let description = json_of(&front.get("/-/openapi.json").await);
    let mut endpoints = 0;
    for (path, methods) in description["paths"].as_object().unwrap().iter().filter(|(path, _)| path.starts_with("/-/"))
    {
        for method in methods.as_object().unwrap().keys() {
            let method = method.to_uppercase();
            let path = path.replace("{key}", "x/held").replace("{name}", "n1");
            let open = ["/-/healthz", "/-/readyz", "/-/openapi.json"].contains(&path.as_str());
            for (who, refused) in [("bob", 403), ("", 401), ("stranger", 401)] {
                let partly = (who == "bob" && path == "/-/")
                    || ["/-/keys", "/-/mirrors", "/-/pins", "/-/deny"].contains(&path.as_str());
                // Forges sign their requests instead.
                let expected = if path == "/-/webhook" {
                    403
                } else if open || (partly && who != "stranger") {
                    200
                } else {
                    refused
                };
                if path == "/-/events" && who != "stranger" {
                    continue;
                }
                let response = front.ask(request(&method, &path, who)).await;
                assert_eq!(response.status(), expected, "{who:?} {method} {path}: {}", text(&response));
                assert!(!text(&response).contains("x/held"), "{who:?} {method} {path}: {}", text(&response));
            }
            endpoints += 1;
        }
    }
    assert!(endpoints > 20, "{endpoints}");
    front.stop().await;
}

#[tokio::test]
async fn a_subject_sees_and_changes_its_own_keys_alone() {
    let folder = tempfile::tempdir().unwrap();
    let front = ruled(folder.path()).await;
    for key in ["a/1", "a/2", "a/3", "b1", "b22", "c", "public/x"] {
        assert_eq!(front.post(&format!("/-/update/{key}?wait=true")).await.status(), StatusCode::OK);
    }
    for pattern in ["a/%2A", "%2A"] {
        assert_eq!(front.change(Method::PUT, &format!("/-/pins/{pattern}")).await.status(), StatusCode::OK);
    }
    let asked = async |method: &str, path: &str, who: &str| front.ask(request(method, path, who)).await;
    let keys = async |path: &str, who: &str| json_of(&asked("GET", path, who).await);
    assert_eq!(keys("/-/keys", "alice").await, json!(["a/1", "a/2", "a/3", "b1", "public/x"]));
    assert_eq!(keys("/-/keys?prefix=a/2", "alice").await, json!(["a/2"]));
    assert_eq!(keys("/-/keys?prefix=c", "alice").await, json!([]));
    assert_eq!(keys("/-/keys", "").await, json!(["public/x"]));
    assert_eq!(keys("/-/keys?limit=1", "carol").await, json!(["a/2"]));
    let page = asked("GET", "/-/keys?limit=4&after=a/1", "alice").await;
    assert_eq!(json_of(&page), json!(["a/2", "a/3", "b1", "public/x"]));
    let pins = async |who: &str| keys("/-/pins", who).await.as_array().unwrap().len();
    assert_eq!((pins("alice").await, pins("watcher").await, pins("bob").await), (1, 2, 0));
    for (who, method, path, status) in [
        ("alice", "GET", "/a/1", 200),
        ("", "GET", "/public/x", 200),
        ("bob", "GET", "/public/x", 200),
        ("stranger", "GET", "/public/x", 401),
        ("alice", "GET", "/-/locate/a/1?explain=true", 200),
        ("alice", "POST", "/-/update/a/1?wait=true", 200),
        ("", "POST", "/-/update/public/x", 401),
        ("alice", "PUT", "/-/pins/a/1%2A", 200),
        ("alice", "PUT", "/-/pins/%2A", 403),
        ("alice", "PUT", "/-/pins/b%2A", 403),
        ("alice", "DELETE", "/-/keys/a/1", 403),
        ("alice", "POST", "/-/members/n1/drain", 403),
        ("alice", "GET", "/-/keys?state=hot", 403),
        ("watcher", "GET", "/-/status", 200),
        ("watcher", "GET", "/-/locate/c", 200),
        ("watcher", "GET", "/c", 403),
    ] {
        let response = asked(method, path, who).await;
        assert_eq!(response.status(), status, "{who:?} {method} {path}: {}", text(&response));
    }
    let cache = async |path: &str| asked("GET", path, "alice").await.headers().get("cache-control").cloned();
    assert_eq!((cache("/a/1").await.unwrap(), cache("/public/x").await), ("private".parse().unwrap(), None));
    assert!(!text(&asked("GET", "/a/1", "alice").await).contains("authorization"), "the provider got the token");
    let told = text(&asked("GET", "/-/history/a/1", "alice").await).to_owned();
    assert!(told.contains("\"key\":\"a/1\"") && !told.contains("because"), "{told}");
    front.stop().await;
}

#[tokio::test]
async fn a_page_of_another_site_cannot_use_the_password_of_a_subject() {
    let folder = tempfile::tempdir().unwrap();
    let front = ruled(folder.path()).await;
    for (site, status) in [("cross-site", 403), ("same-origin", 200)] {
        // `x:alice`
        let pin =
            Request::put("/-/pins/a/1").header("authorization", "Basic eDphbGljZQ==").header("sec-fetch-site", site);
        assert_eq!(front.ask(pin.body(Full::default()).unwrap()).await.status(), status, "{site}");
    }
    front.stop().await;
}

#[tokio::test]
async fn events_are_filtered_by_rights() {
    let folder = tempfile::tempdir().unwrap();
    let front = ruled(folder.path()).await;
    for key in ["x/1", "a/1", "x/2", "a/2"] {
        assert_eq!(front.post(&format!("/-/update/{key}?wait=true")).await.status(), StatusCode::OK);
    }
    let mut stream = TcpStream::connect(front.address).await.unwrap();
    let head = "GET /-/events?since=1h HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer alice\r\n\r\n";
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut told = Vec::new();
    let read = async {
        while !String::from_utf8_lossy(&told).contains("a/2") {
            stream.read_buf(&mut told).await.unwrap();
        }
    };
    tokio::time::timeout(TIMEOUT, read).await.unwrap();
    let told = String::from_utf8_lossy(&told);
    assert!(told.contains("a/1") && !told.contains("x/"), "{told}");
    drop(stream);
    front.stop().await;
}

#[tokio::test]
async fn a_signed_token_counts_until_it_expires() {
    let folder = tempfile::tempdir().unwrap();
    let key = ring::signature::Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap();
    let encode = |bytes: &[u8]| BASE64_URL_SAFE_NO_PAD.encode(bytes);
    let keys = json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "x": encode(key.public_key().as_ref()) }] });
    std::fs::write(folder.path().join("keys"), keys.to_string()).unwrap();
    std::fs::write(folder.path().join("rules"), "@staff read a/*\n").unwrap();
    let files = |jwt| RightsFiles { rules: Some(folder.path().join("rules")), tokens: None, jwt: Some(jwt) };
    let jwt = JwtConfig::from_file(folder.path().join("keys"), "datad");
    assert!(Rights::read(files(jwt.clone())).unwrap_err().to_string().contains("need an issuer"));
    let rights = Rights::read(files(jwt.issuer("us"))).unwrap();
    let front = front_with(|gateway| gateway.rights(rights)).await;
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_secs();
    for (expires, status) in [(now + 60, 200), (now - 600, 401)] {
        let claims =
            json!({ "iss": "us", "sub": "alice", "aud": ["datad"], "exp": expires, "groups": ["staff"] }).to_string();
        let signed = format!("{}.{}", encode(br#"{"alg":"EdDSA"}"#), encode(claims.as_bytes()));
        let token = format!("{signed}.{}", encode(key.sign(signed.as_bytes()).as_ref()));
        assert_eq!(front.ask(request("GET", "/a/x", &token)).await.status(), status);
    }
    front.stop().await;
}

#[tokio::test]
async fn a_deny_rule_needs_its_own_right_on_all_that_it_matches() {
    let folder = tempfile::tempdir().unwrap();
    let front = ruled(folder.path()).await;
    for (who, method, path, status) in [
        ("alice", "PUT", "/-/deny/a/1", 403),
        ("carol", "PUT", "/-/deny/%2A", 403),
        ("carol", "PUT", "/-/deny/a/1", 200),
        ("alice", "DELETE", "/-/deny/a/1", 403),
        ("alice", "GET", "/a/1", 403),
        ("carol", "DELETE", "/-/deny/a/1", 200),
        ("alice", "GET", "/a/1", 200),
    ] {
        assert_eq!(front.ask(request(method, path, who)).await.status(), status, "{who} {method} {path}");
    }
    front.stop().await;
}
