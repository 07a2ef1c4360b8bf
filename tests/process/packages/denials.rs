//! What `deny` accepts and reports, and how far a rule reaches.

use std::{fs, os::unix::fs::PermissionsExt};

use datad_gossip::gateway::token_line;

use super::{
    config, get,
    harness::{Checkout, Cluster, Serve, Upstream, eventually},
    registry::{ABBREVIATED, RELOAD, Registry, sha256},
    request,
};

const MANIFEST: &str = r#"{"schemaVersion":2}"#;

fn push(origin: &Registry, repository: &str, tag: &str) {
    for reference in [tag, &format!("sha256:{}", sha256(MANIFEST))] {
        origin.put(&format!("/v2/{repository}/manifests/{reference}"), MANIFEST);
    }
}

#[tokio::test]
async fn names_are_accepted_as_advisories_and_clients_spell_them() {
    let origin = Registry::start().await;
    let cluster = origin.cluster(1, "maven=URL,apt=URL,oci=URL,conda=URL,go=URL", &[]).await;
    let node = &cluster.nodes[0];
    push(&origin, "library/nginx", "1.25");
    for (mirror, path, rules, others) in [
        (
            "maven",
            "org/example/lib/1.1/lib-1.1.jar",
            "org.example/lib@1.1 org.example:lib:1.1 org.example:lib org.example:lib:jar:1.1:compile",
            "org.example:lib:1",
        ),
        (
            "apt",
            "pool/main/x/xz-utils/liblzma5_5.6.0-0.2+b1_amd64.deb",
            "xz-utils liblzma5 xz-utils=1:5.6.0-0.2 liblzma5:amd64=5.6.0",
            "xz xz-utils@5.6 main",
        ),
        ("oci", "v2/library/nginx/manifests/1.25", "nginx:1.25 nginx images.example/library/nginx:1.25", "nginx:1"),
        (
            "conda",
            "main/noarch/my-lib-1.2-py_0.conda",
            "my-lib my-lib=1.2 main::my-lib==1.2=py_0 main/my-lib@1.*",
            "my other/my-lib my-lib@1",
        ),
        ("go", "a.test/!m/@v/v1.0.0.zip", "a.test/M@1.0.0", "a.test/M@v1.0.1"),
    ] {
        origin.put(&format!("/{}", path.replace('+', "%2B")), MANIFEST);
        let url = format!("/{mirror}/{path}");
        assert_eq!(get(node.http, &url).await.status, 200, "{url}");
        cluster.until_stored().await;
        for (rules, status, printed) in
            [(rules, 403, path.rsplit('/').next().unwrap()), (others, 200, "the nearest names are")]
        {
            for rule in rules.split(' ').map(|rule| format!("{mirror}/{rule}")) {
                let output = node.ask(&["deny", &rule]).await.unwrap();
                assert!(output.contains(printed) && output.contains("warning") == (status == 200), "{rule}: {output}");
                assert_eq!(get(node.http, &url).await.status, status, "{rule}");
                node.ask(&["deny", "--remove", &rule]).await.unwrap();
                assert_eq!(get(node.http, "/-/deny").await.text().trim(), "[]", "{rule}");
            }
        }
    }
    for rule in ["mavne/org/lib@1", "debian/xz-utils", "apt"] {
        assert!(node.ask(&["deny", rule]).await.unwrap().contains("CAN NEVER MATCH"), "{rule}");
    }
}

#[tokio::test]
async fn a_bad_line_of_a_list_does_not_stop_the_others() {
    let origin = Registry::start().await;
    let cluster = origin.cluster(1, "npm=URL,pypi=URL", &[]).await;
    let node = &cluster.nodes[0];
    let file = cluster.folder().join("advisory.txt");
    fs::write(&file, "\u{feff}# advisory\r\nnpm/@s/a@1.0.0\r\nnpm/b@^1\r\n\r\npypi/My_Lib[extra]==2.0 # too\r\n")
        .unwrap();
    for (option, is_listed) in [("--reason=worm", true), ("--remove", false)] {
        let error = node.ask(&["deny", "--file", file.to_str().unwrap(), option]).await.unwrap_err();
        assert!(error.contains("advisory.txt:3: ") && error.contains("1 of 3"), "{error}");
        let rules = node.ask(&["deny", "--list"]).await.unwrap();
        assert_eq!(["npm/@s/a@1.0.0", "pypi/my-lib@2.0"].map(|rule| rules.contains(rule)), [is_listed; 2], "{rules}");
    }
}

#[tokio::test]
async fn lines_that_can_never_match_fail_a_list() {
    let origin = Registry::start().await;
    let cluster = origin.cluster(1, "npm=URL,pypi=URL", &[]).await;
    let node = &cluster.nodes[0];
    let file = cluster.folder().join("advisory.txt");
    let deny = ["deny", "--file", file.to_str().unwrap()];
    let bad =
        ["npm/demo,1.0.1", "npm/demo 1.0.1", "npm/demo\t1.0.1", "npm/demo=1.0.1", "pypi/demo;1", "demo@1.0.1", "npm"];
    fs::write(&file, bad.join("\n") + "\nnpm/good@1.0.0").unwrap();
    let error = node.ask(&deny).await.unwrap_err();
    assert!(error.contains("7 of 8 patterns failed"), "{error}");
    assert!(node.ask(&["deny", "--list"]).await.unwrap().contains("npm/good@1.0.0"));

    fs::write(&file, "npm/a\npypi/b == 1.0\n").unwrap();
    let output = node.ask(&deny).await.unwrap();
    assert!(output.lines().last().unwrap().starts_with("2 of 2 patterns recorded"), "{output}");

    // Release 0.5.0 has stored and exported such rules.
    let rules = ["npm/demo,1.0.1", "npm/c"].map(|pattern| serde_json::json!({ "pattern": pattern, "reason": "" }));
    fs::write(&file, serde_json::json!({ "pins": [], "denied": rules }).to_string()).unwrap();
    let output = node.ask(&["import", file.to_str().unwrap()]).await.unwrap();
    assert!(output.contains("skipped") && output.contains("1 deny rule set"), "{output}");
}

#[tokio::test]
async fn a_lower_tier_passes_on_refusals_also_in_a_later_outage() {
    const REASON: &str = "stiehlt 100% der Schlüssel";
    let origin = Registry::start().await;
    let upstream = Upstream::start().await;
    origin.publish("demo", "1.0.0", "code");
    push(&origin, "app", "1");
    let mut upper = origin.cluster(1, "npm=URL,oci=URL", &["--git", &upstream.git_template()]).await;
    let url = format!("http://127.0.0.1:{}", upper.nodes[0].http);
    let options = [
        &*format!("--mirror=npm={url}/npm deleted=keep,oci={url}/oci"),
        &format!("--git={url}/{{key}}.git"),
        "--not-found-ttl=1ms",
    ];
    let mut lower = Cluster::start(2, &config(), &options).await;
    let port = lower.nodes[0].http;
    let paths = ["/npm/demo", "/v2/app/manifests/1", "/npm/demo/-/demo-1.0.0.tgz"];
    for (path, headers) in [(paths[0], ABBREVIATED), (paths[0], &[]), (paths[1], &[])] {
        assert_eq!(request(port, "GET", path, headers).await.status, 200);
    }
    lower.until_converged().await;
    for rule in ["npm/demo", "oci/app:1", "repo"] {
        upper.nodes[0].ask(&["deny", rule, "--reason", REASON]).await.unwrap();
    }
    let assert_refused = async |headers| {
        for path in paths {
            let refused = request(port, "GET", path, headers).await;
            assert!(
                refused.status == 403
                    && refused.text().contains(REASON)
                    && !refused.header("x-datad-denied").is_empty(),
                "{path}: {refused:?}"
            );
        }
    };
    assert_refused(RELOAD).await;
    assert!(Checkout::clone(port, "/repo", &[]).await.err().unwrap().contains("stiehlt"));
    lower.until_converged().await;
    assert!(!lower.nodes[0].doctor().await.contains("credentials"));
    upper.nodes[0].kill9();
    lower.nodes[0].kill9();
    lower.nodes[0].restart().await;
    assert_refused(ABBREVIATED).await;
    upper.nodes[0].restart().await;
    upper.nodes[0].ask(&["deny", "--remove", "npm/demo"]).await.unwrap();
    eventually("it is allowed again", || async { get(port, paths[0]).await.status == 200 }).await;
}

#[tokio::test]
async fn a_lower_tier_stores_the_rules_for_what_it_may_read() {
    let origin = Registry::start().await;
    let upstream = Upstream::start().await;
    origin.publish("demo", "1.0.0", "code");
    upstream.create("org/repo", &[("file", b"content")]).await;
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str, text: &str| {
        fs::write(folder.path().join(name), text).unwrap();
        folder.path().join(name).to_str().unwrap().to_owned()
    };
    let rules = file("rules", "lower read npm/demo org/repo");
    let tokens = file("tokens", &token_line("lower", "secret"));
    let options = ["--git", &upstream.git_template(), "--auth", "tokens", "--rules", &rules, "--tokens", &tokens];
    let mut upper = origin.cluster(1, "npm=URL", &options).await;
    let deny = async |rule| upper.nodes[0].ask(&["deny", rule, "--reason", "taken over"]).await.unwrap();
    for rule in ["npm/demo@0.9.0", "npm/private@1.0.0", "org/*.bak"] {
        deny(rule).await;
    }

    let host = format!("127.0.0.1:{}", upper.nodes[0].http);
    let credentials = file("credentials", &format!("{host} bearer: secret"));
    fs::set_permissions(&credentials, fs::Permissions::from_mode(0o600)).unwrap();
    let url = format!("http://{host}");
    let options = [format!("--mirror=js:npm={url}/npm"), format!("--git={url}/org/{{key}}.git")];
    let mut lower =
        Cluster::start(1, &config(), &[&options[0], &options[1], "--origin-credentials", &credentials]).await;
    let node = &mut lower.nodes[0];
    let paths = ["/js/demo/-/demo-1.0.0.tgz", "/repo/info/refs?service=git-upload-pack"];
    assert_eq!(get(node.http, paths[0]).await.status, 200);
    Checkout::clone(node.http, "/repo", &[]).await.unwrap();
    let lists = async |port, rule| get(port, "/-/deny").await.text().contains(rule);
    eventually("the first rule arrives", || lists(node.http, "js/demo@0.9.0")).await;

    // A node that knows its origin as a tier asks it when it starts.
    for rule in ["npm/demo@1.0.0", "org/r*"] {
        deny(rule).await;
    }
    node.kill9();
    node.restart().await;
    for rule in ["js/demo@1.0.0", "\"r*\""] {
        eventually("the rule arrives", || lists(node.http, rule)).await;
    }
    assert!(node.ask(&["deny", "--remove", "js/demo@1.0.0"]).await.unwrap_err().contains("remove it there"));
    node.ask(&["deny", "js/own"]).await.unwrap();

    // The loss of a right lifts no rule, while a rule that is removed within the other rights goes.
    file("rules", "lower read npm/demo");
    upper.nodes[0].signal(rustix::process::Signal::HUP);
    upper.nodes[0].ask(&["deny", "--remove", "npm/demo@0.9.0"]).await.unwrap();
    let authorization = [("authorization", "Bearer secret")];
    let is_hidden =
        async || !request(upper.nodes[0].http, "GET", "/-/deny", &authorization).await.text().contains("org/r*");
    eventually("the right is gone", is_hidden).await;
    node.kill9();
    node.restart().await;
    eventually("the rule goes", async || !lists(node.http, "js/demo@0.9.0").await).await;

    upper.nodes[0].kill9();
    node.kill9();
    node.restart().await;
    for path in paths {
        let refused = get(node.http, path).await;
        assert!(refused.status == 403 && refused.text().contains("taken over"), "{path}: {refused:?}");
    }
    let listed = node.ask(&["deny", "--list"]).await.unwrap();
    assert!(listed.contains("upstream") && !listed.contains("private") && !listed.contains(".bak"), "{listed}");
    let exported = node.ask(&["export"]).await.unwrap();
    assert!(exported.contains("js/own") && !exported.contains("js/demo"), "{exported}");
}

#[tokio::test]
async fn a_lower_tier_gets_the_rules_for_folders_and_with_the_credential_of_a_forge() {
    let upstream = Upstream::start().await;
    for key in ["org/one", "org/two"] {
        upstream.create(key, &[("file", b"content")]).await;
    }
    upstream.set_authorization("Bearer secret");
    let with_token = |node: &mut Serve| node.with_variable("DATAD_ORIGIN_CREDENTIALS", "127.0.0.1 bearer: secret");
    let options = ["--git", &upstream.git_template(), "--auth", "origin"];
    let forge_tier = Cluster::start_with(1, &config(), &options, with_token).await;
    let source = tempfile::tempdir().unwrap();
    let folder_tier =
        Cluster::start(1, &config(), &["--files", source.path().to_str().unwrap(), "--key-depth=1"]).await;
    let [forge_tier, folder_tier] = [&forge_tier.nodes[0], &folder_tier.nodes[0]];
    forge_tier.ask(&["update", "org/two", "--wait"]).await.unwrap();
    for (node, rule) in [(forge_tier, "org/one"), (forge_tier, "org/t*"), (forge_tier, "org/none"), (folder_tier, "a")]
    {
        node.ask(&["deny", rule]).await.unwrap();
    }
    assert_eq!(get(forge_tier.http, "/-/deny").await.text().trim(), "[]");

    let git = format!("--git=http://127.0.0.1:{}/{{key}}", forge_tier.http);
    let files = format!("--mirror=f:files=http://127.0.0.1:{}", folder_tier.http);
    let lower = Cluster::start_with(1, &config(), &[&git, &files], with_token).await;
    let port = lower.nodes[0].http;
    for path in ["/org/one/info/refs?service=git-upload-pack", "/f/a/file"] {
        assert_eq!(get(port, path).await.status, 403);
    }
    let rules = async || get(port, "/-/deny").await.text();
    for rule in ["org/one", "org/t*", "f/a/*"] {
        eventually("the rule arrives", async || rules().await.contains(rule)).await;
    }
    assert!(!rules().await.contains("org/none"));
}
