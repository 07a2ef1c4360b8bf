//! What deny rules and the minimum age leave of the metadata.

use serde_json::{Value, json};

use super::nodes::Nodes;
use crate::packages::{
    get,
    hub::{Hub, content},
    registry::{Registry, sha256},
    request,
};

#[tokio::test(start_paused = true)]
async fn a_denied_version_leaves_the_lists_but_keeps_its_descriptors() {
    let origin = Registry::start().await;
    let metadata = |newest, more| {
        format!(
            "<metadata><versioning><release>{newest}</release><versions><version>1</version>{more}</versions></versioning></metadata>"
        )
    };
    origin.put("/g/a/maven-metadata.xml", metadata(2, "<version> 2 </version>"));
    origin.put("/m/@v/list", "v1.1.0\nv1.0.0\n");
    let cluster = Nodes::start(1, &origin.router, "go=URL,maven=URL").await;
    let node = &cluster.nodes[0];
    for (rules, allowed) in [(["go/m@v1.1.0", "maven/g/a@2"], 200), (["go/m", "maven/g/a/2/*"], 403)] {
        for rule in rules {
            node.client.deny(&rule.parse().unwrap(), "").await.unwrap();
        }
        for (mirror, stem, endings, status) in [
            ("go", "m/@v/v1.1.0", "mod info", allowed),
            ("go", "m/@v/v1.1.0", "zip", 403),
            ("maven", "g/a/2/a-2", "pom pom.sha1 module module.sha512", allowed),
            ("maven", "g/a/2/a-2", "jar jar.sha1", 403),
        ] {
            for ending in endings.split(' ') {
                origin.put(&format!("/{stem}.{ending}"), r#"{"Version":"v1.1.0"}"#);
                assert_eq!(get(node, &format!("/{mirror}/{stem}.{ending}")).await.status, status, "{ending}");
            }
        }
        assert_eq!(get(node, "/go/m/@v/list").await.text() == "v1.0.0\n", allowed == 200);
        assert_eq!(get(node, "/maven/g/a/maven-metadata.xml").await.text(), metadata(1, ""));
        assert_eq!(get(node, "/maven/g/a/maven-metadata.xml.sha256").await.text(), sha256(metadata(1, "")));
    }
}

#[tokio::test(start_paused = true)]
async fn a_denied_model_is_not_served_under_a_name_that_redirects_to_it() {
    let hub = Hub::start().await;
    let commit = hub.commit(&[("held", &content(1, 100)), ("cold", &content(2, 100))]);
    let cluster = Nodes::start(1, &hub.mock.router, "hf=URL").await;
    let node = &cluster.nodes[0];
    assert_eq!(get(node, "/hf/former/resolve/main/held").await.status, 200);
    cluster.until_stored().await;
    for rule in ["hf/a/b", &format!("hf/a/b@{commit}")].map(|rule| rule.parse().unwrap()) {
        node.client.deny(&rule, "").await.unwrap();
        for revision in ["main", &commit] {
            for (method, file) in [("HEAD", "held"), ("GET", "held"), ("HEAD", "cold"), ("GET", "cold")] {
                let path = format!("/hf/former/resolve/{revision}/{file}");
                assert_eq!(request(node, method, &path, &[]).await.status, 403, "{rule}: {method} {path}");
            }
            assert_eq!(get(node, &format!("/hf/api/models/former/tree/{revision}")).await.status, 403);
        }
        node.client.undeny(&rule).await.unwrap();
    }
    assert_eq!(get(node, "/hf/former/resolve/main/cold").await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn the_json_api_does_not_name_a_young_version() {
    let origin = Registry::start().await;
    let files = |version, year| json!([{ "url": format!("/a-{version}.tar.gz"), "digests": {}, "upload_time_iso_8601": format!("{year}-01-01T00:00:00Z") }]);
    let mut page = json!({ "info": { "version": "9.9", "release_url": "/a/9.9/" }, "urls": files("9.9", 2400) });
    origin.put("/pypi/a/9.9/json", page.to_string());
    page["releases"] = json!({ "1.0": files("1.0", 2000), "9.9": files("9.9", 2400) });
    origin.put("/pypi/a/json", page.to_string());
    let cluster = Nodes::start(1, &origin.router, "pypi=URL min-age=3d").await;
    let text = get(&cluster.nodes[0], "/pypi/pypi/a/json").await.text();
    let found: Value = serde_json::from_str(&text).unwrap();
    assert!(
        found["info"]["version"] == "1.0" && found["urls"] == found["releases"]["1.0"] && !text.contains("9.9"),
        "{text}"
    );
    assert_eq!(get(&cluster.nodes[0], "/pypi/pypi/a/9.9/json").await.status, 403);
}
