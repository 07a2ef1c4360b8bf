//! Compatibility with releases: their data folders open, and their routes, JSON fields and metrics still exist.

use std::{collections::BTreeSet, fs, process::Command};

use bytes::Bytes;
use http::Request;
use http_body_util::Empty;
use serde_json::{Value, json};

use super::harness::{Checkout, Cluster, QUICK, Serve, Upstream, get, send};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures");
const WITHOUT_REMOVALS: [&str; 7] = ["0.2.0", "a1892a8", "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0"];

async fn document(node: &Serve, path: &str) -> Value {
    serde_json::from_slice(&get(node.http, path).await.unwrap().body).unwrap()
}

/// Checks the content that `tests/fixtures/make` stores in the data folder `name`.
async fn check_content(node: &Serve, release: &str, name: &str) {
    let pinned = if name == "git" { "org/repo" } else { "a" };
    let pins = document(node, "/-/pins").await;
    let pins: Vec<Value> = pins.as_array().unwrap().iter().map(|pin| json!([pin["key"], pin["replicas"]])).collect();
    assert_eq!(pins, [json!([pinned, 3]), json!(["pattern/*", 1])], "{name}");
    if name == "git" && release == "0.2.0" {
        // That release stored no LFS objects.
        assert_eq!(
            Checkout::clone(node.http, "/-/stale/org/repo", &["--branch=v1"]).await.unwrap().read("name"),
            "content"
        );
    } else if name == "git" {
        let checkout = Checkout::clone_large(node.http, "/-/stale/org/repo", &["--branch=v1"]).await.unwrap();
        assert_eq!([checkout.read("name"), checkout.read("large.bin")], ["content", "large file content"]);
    } else {
        let large: Vec<u8> = (0..251).cycle().take(3_000_000).collect();
        let files: [(&str, &[u8]); 4] =
            [("/a", b"content"), ("/dir/empty", b""), ("/dir/large", &large), ("/dir/sub/b%20c.txt", b"nested")];
        for (path, content) in files {
            let response = get(node.http, path).await.unwrap();
            assert!(response.status == 200 && response.body == content, "{name} {path}: {}", response.status);
        }
    }
    if name == "mirrors" {
        let file = "files/demo/bc4a71180870f794/demo-1.0.tar.gz";
        assert!(get(node.http, "/pypi/simple/demo/").await.unwrap().text().contains(file));
        assert_eq!(get(node.http, &format!("/pypi/{file}")).await.unwrap().text(), "package");
    }
    if name == "mirrors" && release != "0.3.0" {
        let layer = "/v2/app/blobs/sha256:bc4a71180870f7945155fbb02f4b0a2e3faa2a62d6d31b7039013055ed19869a";
        assert_eq!(get(node.http, layer).await.unwrap().text(), "package");
        assert!(get(node.http, "/pypi/simple/bad/").await.unwrap().text().contains("malware"));
    }
    if name == "files" && !WITHOUT_REMOVALS.contains(&release) {
        assert_eq!(get(node.http, "/deleted").await.unwrap().status, 404);
        assert_eq!(document(node, "/-/keys?state=deleted").await[0]["key"], "deleted");
    }
    let keys = document(node, "/-/keys").await.to_string();
    assert!(keys.contains(&format!("\"{pinned}\"")) && !keys.contains("forgotten"), "{name}: {keys}");
}

async fn check_data_folders(release: &str) {
    let folder = tempfile::tempdir().unwrap();
    let archive = format!("{FIXTURES}/{release}.tar.gz");
    assert!(Command::new("tar").args(["-xzf", &archive]).current_dir(&folder).status().unwrap().success());
    let (origin, empty) = (Upstream::start().await, tempfile::tempdir().unwrap());
    origin.set_down(true);
    let check = async |name: &str, provider: &[&str]| {
        let mut cluster =
            Cluster::start_with(1, QUICK, provider, |node| node.use_data(&folder.path().join(name))).await;
        let node = &mut cluster.nodes[0];
        check_content(node, release, name).await;
        // Whatever the first start migrated must open too.
        node.kill9();
        node.restart().await;
        check_content(node, release, name).await;
    };
    check("git", &["--git", &origin.git_template()]).await;
    check("files", &["--files", &origin.files_url()]).await;
    check("depth", &["--files", empty.path().to_str().unwrap(), "--key-depth=1"]).await;
    if !["0.2.0", "a1892a8"].contains(&release) {
        check(
            "mirrors",
            &["--files", &origin.files_url(), "--mirror", &format!("pypi={0},oci={0}", origin.files_url())],
        )
        .await;
    }
}

#[tokio::test]
async fn data_folders_of_0_2_0_open_without_the_origin() {
    check_data_folders("0.2.0").await;
}

#[tokio::test]
async fn data_folders_of_a1892a8_open_without_the_origin() {
    check_data_folders("a1892a8").await;
}

#[tokio::test]
async fn data_folders_of_0_3_0_open_without_the_origin() {
    check_data_folders("0.3.0").await;
}

#[tokio::test]
async fn data_folders_of_0_4_0_open_without_the_origin() {
    check_data_folders("0.4.0").await;
}

#[tokio::test]
async fn data_folders_of_0_5_0_open_without_the_origin() {
    check_data_folders("0.5.0").await;
}

#[tokio::test]
async fn data_folders_of_0_6_0_open_without_the_origin() {
    check_data_folders("0.6.0").await;
}

#[tokio::test]
async fn data_folders_of_0_7_0_open_without_the_origin() {
    check_data_folders("0.7.0").await;
}

#[tokio::test]
async fn data_folders_of_0_8_0_open_without_the_origin() {
    check_data_folders("0.8.0").await;
}

fn members(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// Adds the path of every field and enum value in `schema`.
fn add_fields(api: &Value, schema: &Value, path: &str, names: &mut BTreeSet<String>) {
    if let Some(reference) = schema["$ref"].as_str() {
        add_fields(api, api.pointer(&reference[1..]).expect(reference), path, names);
    }
    for (name, field) in members(&schema["properties"]) {
        names.insert(format!("{path}.{name}"));
        add_fields(api, field, &format!("{path}.{name}"), names);
    }
    for nested in
        ["anyOf", "oneOf", "allOf"].into_iter().flat_map(|name| items(&schema[name])).chain(schema.get("items"))
    {
        add_fields(api, nested, path, names);
    }
    names.extend(items(&schema["enum"]).chain(schema.get("const")).map(|value| format!("{path}={value}")));
}

/// Lists the routes, parameters and fields of the OpenAPI document, whose schemas are derived from the served types.
fn api_names(api: &Value) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for (path, methods) in members(&api["paths"]) {
        for (method, operation) in members(methods) {
            let route = format!("{} {path}", method.to_uppercase());
            names.insert(format!("route {route}"));
            for parameter in items(&operation["parameters"]) {
                let name = format!("parameter {route} {}", parameter["name"].as_str().unwrap());
                add_fields(api, &parameter["schema"], &name, &mut names);
                names.insert(name);
            }
            for (status, response) in members(&operation["responses"]) {
                let owner = if status == "default" { "error" } else { &route };
                for (_, content) in members(&response["content"]) {
                    add_fields(api, &content["schema"], &format!("field {owner} "), &mut names);
                }
            }
        }
    }
    names
}

/// Lists the metric families with their types, and the labels of each series.
fn metric_names(text: &str) -> Vec<String> {
    let families =
        text.lines().filter_map(|line| line.strip_prefix("# TYPE ")).map(|family| format!("metric {family}"));
    let series = text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once('{'));
    let labels = series.flat_map(|(name, labels)| {
        labels.split(',').filter_map(move |label| Some(format!("label {name} {}", label.split_once('=')?.0)))
    });
    families.chain(labels).collect()
}

/// At a release, `DATAD_RECORD_RELEASE=1` adds the current names to the list.
#[tokio::test]
async fn released_routes_fields_and_metrics_still_exist() {
    let origin = Upstream::start().await;
    origin.create("org/repo", &[("name", b"content")]).await;
    let cluster = Cluster::start(2, QUICK, &["--git", &origin.git_template()]).await;
    let node = &cluster.nodes[0];
    Checkout::clone(node.http, "/-/stale/org/repo", &[]).await.unwrap();
    cluster.until_held("org/repo", 2).await;
    cluster.until_converged().await;

    let mut names = api_names(&document(node, "/-/openapi.json").await);
    for node in &cluster.nodes {
        names.extend(metric_names(&get(node.http, "/-/metrics").await.unwrap().text()));
    }
    let list = format!("{FIXTURES}/released/http.txt");
    let released: BTreeSet<String> = fs::read_to_string(&list).unwrap().lines().map(str::to_owned).collect();
    if std::env::var_os("DATAD_RECORD_RELEASE").is_some() {
        fs::write(&list, released.union(&names).map(|name| name.clone() + "\n").collect::<String>()).unwrap();
    }
    assert_eq!(released.difference(&names).collect::<Vec<_>>(), [] as [&String; 0], "released names are missing");

    // Each documented route is also served: an unsupported method gets the list of the supported ones.
    let routes = released.iter().filter_map(|line| line.strip_prefix("route ")?.split_once(' '));
    for (method, path) in routes {
        let request = Request::patch(path.replace(['{', '}'], "")).header("authorization", node.authorization());
        let response = send(node.http, request.body(Empty::<Bytes>::new()).unwrap()).await.unwrap();
        assert!(response.header("allow").contains(method), "{method} {path}: {response:?}");
    }
}
