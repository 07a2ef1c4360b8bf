//! What `prefetch` selects, skips and refuses.

use std::fs;

use serde_json::json;

use super::{
    get,
    harness::Cluster,
    registry::{Registry, sha256},
};

async fn prefetch(cluster: &Cluster, name: &str, text: &str, options: &[&str]) -> Result<String, String> {
    let file = cluster.folder().join(name);
    fs::write(&file, text).unwrap();
    cluster.nodes[0].ask(&[&["prefetch", file.to_str().unwrap()], options].concat()).await
}

#[tokio::test]
async fn names_that_may_be_private_reach_only_a_mirror_that_the_user_names() {
    let origin = Registry::start().await;
    origin.publish("a", "1.0.0", "code");
    let cluster = origin.cluster(1, "npm=URL", &["--files", &origin.url]).await;
    let packages =
        json!({ "node_modules/a": { "version": "1.0.0" }, "node_modules/b": { "version": "1.0.0", "os": ["win32"] } });
    let lock = json!({ "lockfileVersion": 3, "packages": packages }).to_string();
    for options in [&[][..], &["--mirror=npm=https://other.example"]] {
        assert!(prefetch(&cluster, "lock", &lock, options).await.unwrap_err().contains("--mirror npm"));
    }
    for name in ["requirements.txt", "go.sum", "Gemfile.lock", "gradle.lockfile"] {
        assert!(prefetch(&cluster, name, "secret", &[]).await.unwrap_err().contains("pin a pattern"));
    }
    assert!(origin.take_log().is_empty());
    for mirror in ["npm", &format!("npm={}", origin.url)] {
        let output = prefetch(&cluster, "lock", &lock, &["--mirror", mirror, "--platform=linux/amd64"]).await;
        assert_eq!(output.unwrap().trim(), "1 of 1 fetched");
    }
    assert!(origin.take_log().contains(&"GET /a/-/a-1.0.0.tgz 200".to_owned()));
}

#[tokio::test]
async fn a_platform_selects_its_wheels_or_else_the_source() {
    let origin = Registry::start().await;
    let tags =
        ["manylinux_2_17_x86_64.manylinux2014_x86_64", "macosx_10_9_universal2", "musllinux_1_2_aarch64", "win_amd64"];
    let mut files = Vec::from(tags.map(|tag| format!("/a-1-cp311-cp311-{tag}.whl")));
    let wheels = String::from_iter(files.iter().map(|file| format!("{{ url = '{file}' }},")));
    files.push("/a-1.tar.gz".to_owned());
    for file in &files {
        origin.put(file, "code");
    }
    origin.put("/simple/a/", String::from_iter(files.iter().map(|file| format!("<a href='{file}'>a</a>"))));
    let lock = format!(
        "version = 1\n[[package]]\nname = 'a'\nversion = '1'\nsource = {{ registry = '{}/simple' }}\n\
    sdist = {{ url = '/a-1.tar.gz' }}\nwheels = [{wheels}]",
        origin.url
    );
    let cluster = origin.cluster(1, "pypi=URL", &[]).await;
    for (platform, file) in
        ["linux/amd64", "darwin/arm64", "linux/arm64/v8", "windows/amd64", "linux/s390x"].iter().zip(files)
    {
        prefetch(&cluster, "uv.lock", &lock, &["--platform", platform]).await.unwrap();
        let downloads = Vec::from_iter(origin.take_log().into_iter().filter(|line| line.contains("/a-1")));
        assert_eq!(downloads, [format!("GET {file} 200")]);
    }
    assert!(
        prefetch(&cluster, "uv.lock", &lock, &["--platform=linux/amd46"])
            .await
            .unwrap_err()
            .contains("unknown --platform")
    );
}

#[tokio::test]
async fn an_image_comes_with_its_referrers() {
    let origin = Registry::start().await;
    let manifest = |layer| {
        json!({ "schemaVersion": 2, "layers": [{ "digest": format!("sha256:{}", sha256(layer)) }] }).to_string()
    };
    let mut paths = Vec::new();
    let mut put = |path: String, content: String| {
        origin.put(&format!("/v2/app/{path}"), content);
        paths.push(path);
    };
    for layer in ["image", "bundle", "signature"] {
        put(format!("blobs/sha256:{}", sha256(layer)), layer.into());
        put(format!("manifests/sha256:{}", sha256(manifest(layer))), manifest(layer));
    }
    let subject = sha256(manifest("image"));
    let referrers =
        json!({ "schemaVersion": 2, "manifests": [{ "digest": format!("sha256:{}", sha256(manifest("bundle"))) }] });
    put("manifests/1".into(), manifest("image"));
    put(format!("manifests/sha256-{subject}.sig"), manifest("signature"));
    put(format!("referrers/sha256:{subject}"), referrers.to_string());
    paths.push(format!("referrers/sha256:{subject}?artifactType=a"));
    let cluster = origin.cluster(1, "oci=URL", &[]).await;
    prefetch(&cluster, "list", "oci/app:1", &[]).await.unwrap();
    cluster.until_stored().await;
    origin.state().outage = Some(503);
    for path in paths {
        assert_eq!(get(cluster.nodes[0].http, &format!("/v2/app/{path}")).await.status, 200, "{path}");
    }
}
