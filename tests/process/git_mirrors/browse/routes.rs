//! Each route at one node.

use serde_json::json;

use super::*;

#[tokio::test]
async fn every_route_agrees_with_git() {
    for hash in ["sha1", "sha256"] {
        let lab = Lab::start_with(1, "git_max_age = '1h'", hash).await;
        trees_and_files(&lab).await;
        references_and_commits(&lab).await;
        diffs(&lab).await;
        blame(&lab).await;
        searches(&lab).await;
    }
}

async fn trees_and_files(lab: &Lab) {
    for (route, arguments) in [
        ("v1.0?recursive&limit=1", "-rt v1.0"),
        ("HEAD?limit=7", "HEAD"),
        ("trunk/src/", "trunk src/"),
        ("trunk/submodule", "trunk submodule"),
    ] {
        let entries = lab.list(&format!("tree/{route}"), "entries").await;
        let line = |entry| {
            let start = format!("{} {:>7}\t", fields(entry, "mode type id"), fields(entry, "size"));
            [start.into_bytes(), exact_path(entry), vec![0]].concat()
        };
        assert_eq!(
            entries.iter().flat_map(line).collect::<Vec<_>>(),
            lab.run(&format!("git ls-tree -lz {arguments}")).await,
            "{route}"
        );
    }
    for entry in lab.list("tree/v1.0?recursive", "entries").await.iter().filter(|entry| entry["type"] == "blob") {
        let (file, id) = (lab.get(&format!("raw/v1.0/{}", encoded(&exact_path(entry)))).await, fields(entry, "id"));
        assert!(file.body == lab.run(&format!("git cat-file blob {id}")).await, "{entry}");
        assert_eq!(file.header("etag"), format!("\"{id}\""));
    }
    for (route, first, last) in [("raw/trunk/numbers", 3, 9), ("raw/trunk/large", 65_530, 200_000)] {
        let whole = lab.get(route).await;
        let part = request(lab.node(), route, &[("range", &format!("bytes={first}-{last}"))]).await;
        assert!(part.status == 206 && part.body == whole.body[first..=last], "{route}");
        assert_eq!(request(lab.node(), route, &[("if-none-match", whole.header("etag"))]).await.status, 304);
        assert_eq!(request(lab.node(), route, &[("range", "bytes=9000000-")]).await.status, 416);
    }
    let page = lab.get("raw/trunk/page.html").await;
    let headers = ["content-type", "x-content-type-options", "content-security-policy"].map(|name| page.header(name));
    assert_eq!(headers, ["text/plain; charset=utf-8", "nosniff", "sandbox"]);
}

async fn references_and_commits(lab: &Lab) {
    assert_eq!(parse(&lab.get("refs").await)["default_branch"], "trunk");
    let format = "%(refname:strip=2) %(objectname) %(if)%(*objectname)%(then)%(*objectname)%(else)%(objectname)%(end)";
    for (field, command) in [("branches", "branch"), ("tags", "tag")] {
        let expected = lab.text(&format!("git {command} --format='{format}'")).await;
        assert_eq!(table(&lab.list("refs?limit=2", field).await, "name id commit"), expected);
    }
    let (merge, tag) = (lab.text("git rev-parse trunk~").await, lab.text("git rev-parse v1.0").await);
    for revision in ["HEAD", "feature", "feature/x", "refs/heads/feature/x", "v1.0", &tag, &merge, &merge[..8]] {
        let response = lab.get(&format!("commit/{revision}")).await;
        let commit = parse(&response);
        let parents =
            table(&commit["parents"].as_array().unwrap().iter().map(|id| json!([id])).collect::<Vec<_>>(), "0");
        let rest =
            fields(&commit, "id tree author/name author/email author/date committer/name committer/date message");
        let expected = lab.text(&format!("git log -1 --format='%P %H %T %an %ae %aI %cn %cI %B' {revision} --")).await;
        assert_eq!(format!("{} {}", parents.replace('\n', " "), rest.trim_end()), expected);
        assert_eq!(commit["id"], response.header("x-datad-commit"));
        assert_eq!(response.header("cache-control").contains("immutable"), revision.len() >= 40, "{revision}");
    }
    assert_eq!(lab.get("raw/feature/x/*").await.body, lab.run("git cat-file blob 'feature/x:*'").await);
    for (route, arguments) in [
        ("trunk?limit=2", "trunk"),
        ("trunk?base=feature/x&limit=1", "feature/x..trunk"),
        ("trunk?path=-n&path=src&limit=1", "trunk -- -n src"),
        ("trunk/*?limit=1", "trunk -- '*'"),
        ("trunk?path=:(exclude)src", "trunk -- ':(exclude)src'"),
        ("trunk?path=latin%E9", "trunk -- latin*"),
    ] {
        let expected = lab.text(&format!("git --literal-pathspecs log --format=%H {arguments}")).await;
        assert_eq!(table(&lab.list(&format!("commits/{route}"), "commits").await, "id"), expected, "{route}");
    }
}

async fn diffs(lab: &Lab) {
    for range in ["before-merge..feature/x", "before-merge...feature/x", "trunk..v1.0", "trunk..trunk"] {
        let patch = lab.run(&format!("git diff {range}")).await;
        assert_eq!(lab.get(&format!("diff/{range}")).await.body, patch, "{range}");
        let files = lab.list(&format!("diff/{range}?format=json&limit=2"), "files").await;
        assert_eq!(files.iter().map(|file| fields(file, "patch")).collect::<String>(), String::from_utf8_lossy(&patch));
        let counts = lab.text(&format!("git diff --numstat {range} | cut -f 1,2 --output-delimiter=' '")).await;
        assert_eq!(table(&files, "additions deletions"), counts);
    }
    let files = lab.list("diff/v1.0..feature/x?format=json&patch=false", "files").await;
    let expected = "* modified -\nbinary modified -\nnumbers renamed -\nremoved deleted -\nretyped type-changed -";
    assert_eq!(table(&files, "path status patch"), expected);
    assert_eq!(exact_path(&files[2]["renamed_from"]), b"old\n\xe9");
    assert_eq!(
        lab.get("diff/v1.0..trunk?binary&path=binary").await.body,
        lab.run("git diff --binary v1.0 trunk -- binary").await
    );
    let base = parse(&lab.get("merge-base/before-merge..feature/x").await);
    assert_eq!(base["merge_base"], lab.text("git merge-base before-merge feature/x").await);
}

async fn blame(lab: &Lab) {
    for (route, arguments) in
        [("numbers?start=48&end=53&limit=4", "-L48,53 -- numbers"), ("-n?end=9", "-- -n"), ("empty", "-- empty")]
    {
        let script =
            format!("git blame --porcelain trunk {arguments} | sed -nE 's/^([0-9a-f]{{40,}} [0-9]+ [0-9]+).*/\\1/p'");
        let lines = lab.list(&format!("blame/trunk/{route}"), "lines").await;
        assert_eq!(table(&lines, "commit original_line line"), lab.text(&script).await, "{route}");
    }
    let lines = lab.list("blame/trunk/numbers?start=49&end=50", "lines").await;
    assert_eq!(exact_path(&lines[0]), b"old\n\xe9");
    let expected = lab.text("git log -1 --format='fifty %s %an %ae %aI' feature/x").await;
    assert_eq!(fields(&lines[1], "text summary author/name author/email author/date"), expected);
}

/// Returns the records of all pages, except for the last of each.
pub(super) async fn search(lab: &Lab, route: &str) -> Vec<Value> {
    let (mut response, mut records) = (lab.get(route).await, Vec::<Value>::new());
    loop {
        records.extend(response.text().lines().map(|line| serde_json::from_str::<Value>(line).unwrap()));
        let end = records.pop().unwrap();
        assert_eq!(fields(&end, "type truncated"), if end["next"].is_null() { "end -" } else { "end limit" });
        let Some(next) = end["next"].as_str() else { return records };
        response = get(lab.node().http, next).await.unwrap();
    }
}

async fn searches(lab: &Lab) {
    for (query, arguments) in [
        ("q=needle&limit=9", "needle v1.0"),
        ("q=NEEDLE+in&ignore_case&path=*.rs", "-i 'NEEDLE in' v1.0 -- '*.rs'"),
        ("q=--help", "-e --help v1.0"),
        ("q=*", "-F '*' v1.0"),
        ("q=needle&path=:(exclude)src", "needle v1.0 -- ':(literal):(exclude)src'"),
        ("q=%5E(1%7C4)0$&regex&context=2&limit=1", "-E -C2 '^(1|4)0$' v1.0"),
    ] {
        let expected = lab.text(&format!("git grep -znI {arguments} | tr '\\0' ' ' | sed '/^--$/d; s/^v1.0://'")).await;
        assert_eq!(table(&search(lab, &format!("grep/v1.0?{query}")).await, "path line text"), expected, "{query}");
    }
    assert_eq!(
        table(&search(lab, "grep/trunk?q=ifty&context=1").await, "type line"),
        "context 49\nmatch 50\ncontext 51"
    );
    assert!(search(lab, "grep/trunk?q=nowhere").await.is_empty());
}

#[tokio::test]
async fn bad_requests_and_exceeded_limits_get_clear_errors() {
    let lab = Lab::start(1, "git_max_age = '1h'").await;
    lab.run("printf '%09000000d' 1 >one; printf '%09000000d' 2 >two; cat one two >both; git add .; git commit -m big; git push origin trunk").await;
    let fail = async |status: u16, kind: &str, routes: &[&str]| {
        for route in routes {
            let problem = request(lab.node(), route, &[]).await.problem();
            assert_eq!(fields(&problem, "status type"), format!("{status} urn:datad-gossip:problem:{kind}"), "{route}");
        }
    };
    fail(
        400,
        "bad-request",
        &["raw/trunk/../config", "raw/trunk/%2e%2e/config", "raw/trunk//a", "raw/trunk/a%00", "tree"],
    )
    .await;
    fail(400, "bad-request", &["archive/trunk.rar", "archive/trunk.zip?path=/src", "diff/..trunk", "grep/trunk"]).await;
    fail(400, "bad-request", &["refs?limit=0", "tree/trunk?recursiv", "blame/trunk/run?start=3&end=2"]).await;
    fail(404, "unknown-operation", &["blob/trunk/run", "info/refs?service=git-receive-pack"]).await;
    let post = Request::post(format!("/{REPO}/-/raw/trunk/git-upload-pack")).body(String::new()).unwrap();
    assert_eq!(send(lab.node().http, post).await.unwrap().status, 405);
    assert_eq!(lab.upstream.requests(), 0, "an invalid request fetches nothing");

    fail(400, "bad-request", &["grep/trunk?q=(&regex", "blame/trunk/run?start=2"]).await;
    let blob = format!("commit/{}", lab.text("git rev-parse trunk:run").await);
    fail(
        404,
        "no-revision",
        &["commits/--all", "commits/trunk?base=--all", "commit/trunk~1", "commit/:/first", "commit/trunk/src", &blob],
    )
    .await;
    fail(
        404,
        "no-path",
        &[
            "raw/trunk/src",
            "raw/trunk/submodule",
            "tree/trunk/link/deep",
            "archive/trunk.zip?path=s*",
            "blame/trunk/absent",
        ],
    )
    .await;
    fail(422, "limit-exceeded", &["diff/v1.0..trunk", "blame/trunk/both"]).await;
    let long = search(&lab, "grep/trunk?q=02&path=two").await;
    assert_eq!(table(&long, "column text_truncated text"), format!("8999999 true {}", "0".repeat(2_000)));

    lab.upstream.create_empty("org/empty").await;
    let empty = async |route| get(lab.node().http, &format!("/org/empty/-/{route}")).await.unwrap();
    assert_eq!(
        parse(&empty("refs").await),
        json!({ "default_branch": "trunk", "branches": [], "tags": [], "next": null })
    );
    let foreign = format!("commit/{}", lab.text("git rev-parse trunk").await);
    for route in ["tree/HEAD", "commits/trunk", "archive/trunk.zip", &foreign] {
        assert_eq!(empty(route).await.status, 404, "{route}");
    }
}

#[tokio::test]
async fn a_search_that_exhausts_memory_or_the_stack_says_so() {
    let mut lab = Lab::start(1, "").await;
    lab.run("truncate -s 30M zeros; git add zeros; git commit -m zeros; git push origin trunk").await;
    lab.wrap_git(r#"case "$*" in *grep*) ulimit -d 25000; ulimit -s 512; ulimit -c 0; esac"#).await;
    for (query, detail) in [("q=nowhere", "memory limit"), ("regex&q=()%7B32767%7D", "regular expression")] {
        let problem = request(lab.node(), &format!("grep/trunk?{query}"), &[]).await.problem();
        assert!(problem["status"] == 422 && fields(&problem, "detail").contains(detail), "{problem}");
    }
    let records = lab.get("grep/trunk?q=fifty").await.text();
    let end = serde_json::from_str(records.lines().last().unwrap()).unwrap();
    assert_eq!(fields(&end, "type matches truncated next"), "end 1 memory -");
}

#[tokio::test]
async fn the_urls_of_forges_unicode_searches_root_diffs_and_renames_work() {
    let lab = Lab::start(1, "git_export_subst = true\ngit_repo_depth = 2").await;
    lab.run(
        r"git switch -q --orphan new; echo 'id export-subst' >.gitattributes; echo '$Format:%H$' >id
        (seq 3000; printf '12\0x\ngröße\n') >old; git add .gitattributes id old; git commit -m root; git tag root
        git mv old text; git commit -m rename; git push origin new root",
    )
    .await;
    let id = lab.text("git rev-parse new").await;
    for route in ["archive/new/x.tar.gz", "-/archive/new/x.tar.gz", "tarball/new"] {
        assert_eq!(
            lab.text(&format!("curl -sSf {}/{route} | tar xzO --wildcards '*/id'", super::super::url(lab.node())))
                .await,
            id
        );
    }
    for (route, start) in [("zipball/new", "PK"), ("raw/branch/new/text", "1\n2")] {
        assert!(
            get(lab.node().http, &format!("/{REPO}/{route}")).await.unwrap().body.starts_with(start.as_bytes()),
            "{route}"
        );
    }
    let found = lab.get("grep/new?regex&context=1&q=gr%5B%C3%B6o%5D%C3%9Fe").await.text();
    assert!(found.contains("größe") && found.contains(r#""12\u0000x""#), "{found}");
    assert!(lab.get("diff/root").await.text().contains(".gitattributes"));
    assert_eq!(lab.list("commits/new?path=text&follow", "commits").await.len(), 2);
}
