//! Archives: their contents, their exact bytes, and the tools that read them.

use futures::future::join_all;
use sha2::{Digest, Sha256};

use super::*;

/// Users pin checksums like these. If an upgrade of the compression library changes them, do not upgrade.
const GOLDEN: [(&str, &str); 2] = [
    ("archive/trunk.tar.gz", "c7bf5cd7f63645db7edbe12d3ef8a563b5e647a5eefaabf7faf02a35cc75aa94"),
    ("archive/trunk.zip", "784a91ee041a48215e5ea783c2425fdff31ad55a7eeb516449fc1daef557239b"),
];

/// Resumes a download before anything is cached, and then downloads the whole archive several times at once.
async fn assert_golden(node: &Serve) {
    for (route, sha256) in GOLDEN {
        let rest = request(node, route, &[("range", "bytes=100000-")]).await;
        for whole in join_all([(); 3].map(|()| request(node, route, &[]))).await {
            assert_eq!(hex::encode(Sha256::digest(&whole.body)), sha256, "{route}");
            assert!(
                rest.status == 206 && rest.body == whole.body[100_000..] && rest.header("etag") == whole.header("etag")
            );
        }
        assert_eq!(request(node, route, &[("if-none-match", rest.header("etag"))]).await.status, 304);
    }
}

#[tokio::test]
async fn one_holder_builds_archives_and_their_bytes_survive_a_failover_and_a_restart() {
    let mut lab = Lab::start(2, "").await;
    lab.get("refs").await;
    lab.cluster.until_held(REPO, 2).await;
    lab.cluster.until_converged().await;
    let (nodes, by_id) = (&lab.cluster.nodes, format!("archive/{}.zip", lab.text("git rev-parse trunk").await));
    let builds = async || join_all(nodes.iter().map(|node| metric(node, "git_answers_made"))).await.iter().sum::<u64>();
    let before = builds().await;
    let responses = join_all(nodes.iter().map(|node| request(node, &by_id, &[]))).await;
    join_all(nodes.iter().map(assert_golden)).await;
    assert_eq!(builds().await - before, GOLDEN.len() as u64);

    let builder = responses[0].header("x-datad-node");
    lab.cluster.by_name_mut(builder).kill9();
    assert_golden(lab.node()).await;
    lab.cluster.by_name_mut(builder).restart().await;
    lab.cluster.until_held(REPO, 2).await;
    assert_golden(lab.cluster.by_name(builder)).await;
}

#[tokio::test]
async fn archives_are_built_once_and_contain_what_git_exports() {
    let lab = Lab::start(1, "git_repo_depth = 2").await;
    let id = lab.text("echo '* -export-subst' >.git/info/attributes; git rev-parse trunk").await;
    // The first ones may come from a snapshot, before the mirror is stored.
    assert_golden(lab.node()).await;
    lab.cluster.until_held(REPO, 1).await;
    assert_golden(lab.node()).await;
    let built = metric(lab.node(), "git_answers_made").await;
    assert_golden(lab.node()).await;
    lab.get(&format!("archive/{id}.zip")).await;
    assert_eq!(metric(lab.node(), "git_answers_made").await, built);

    let github = |route| lab.url(route).replacen("/-/", "/", 1);
    for (url, arguments) in [
        (lab.url("archive/trunk.tar.gz"), format!("{id}/ trunk")),
        (lab.url("archive/trunk.tar.gz?path=src/deep&path=-n"), format!("{id}/ trunk -- src/deep -n")),
        (github("archive/refs/tags/v1.0.tar.gz"), "1.0/ v1.0".to_owned()),
        (github("archive/feature/x.tar.gz"), "feature-x/ feature/x".to_owned()),
    ] {
        lab.run(&format!("curl -fsS '{url}' | gunzip | cmp - <(git archive --prefix=repo-{arguments})")).await;
    }
    lab.run(&format!("curl -fsS {} | cmp - a/-/b", github("raw/refs/heads/trunk/a/-/b"))).await;
    let url = lab.url("archive/trunk.zip");
    lab.run(&format!(
        "curl -fsS -o ours.zip {url}; git archive --prefix=repo-{id}/ -o git.zip trunk
         export LC_ALL=C.UTF-8; unzip -q ours.zip -d ours; unzip -q git.zip -d git; test -x ours/*/run
         # unzip converts this name in git's file, which claims to come from MS-DOS.
         cmp ours/*/latin* latin*; diff -r --no-dereference -x 'latin*' ours git"
    ))
    .await;
}

#[tokio::test]
#[ignore = "needs pip, setuptools and npm; see tests/long"]
async fn pip_and_npm_install_from_an_archive() {
    let lab = Lab::start(1, "").await;
    let (tar, zip) = (lab.url("archive/package.tar.gz"), lab.url("archive/package.zip"));
    let script = format!(
        r#"git switch -q --orphan package
        echo 'from setuptools import setup; setup(name="demo", version="1", py_modules=["demo"])' >setup.py
        echo '{{"name": "demo", "version": "1.0.0"}}' >package.json
        echo 'print("python")' >demo.py; echo 'console.log("node")' >index.js
        git add .; git commit -qm package; git push origin package
        mkdir user; cd user; echo '{{}}' >package.json
        for url in {tar} {zip}; do
          /usr/bin/python3 -m pip install --no-index --no-build-isolation --disable-pip-version-check --target lib $url >&2
          python3 lib/demo.py; rm -r lib
        done
        npm install --no-audit --no-fund --no-update-notifier --registry {} {tar} >&2
        node -e 'require("demo")'"#,
        lab.upstream.url()
    );
    assert_eq!(lab.text(&script).await, "python\npython\nnode");
}

#[tokio::test]
#[ignore = "takes minutes; see tests/long"]
async fn a_500_mb_file_and_70_000_entries_take_little_memory() {
    let lab = Lab::start(1, "").await;
    let base = lab.url("");
    lab.run(&format!(
        r#"git switch -q --orphan big
        for n in $(seq 500); do head -c 20000 /dev/urandom; head -c 980000 /dev/zero; done >big
        git add big; git commit -qm big
        tree=$(seq -f "100644 blob $(git rev-parse trunk:run)"$'\t%g' 70000 | git mktree)
        git push origin big $(git commit-tree -m many $tree):refs/heads/many
        curl -fsS --retry 5 {base}refs
        curl -fsS -r -1000000 {base}raw/big/big | cmp - <(tail -c 1000000 big)
        curl -fsS {base}raw/big/big | cmp - big
        curl -fsS {base}archive/big.tar.gz | tar -xzO | cmp - big
        curl -fsS -O {base}archive/big.zip; unzip -p big.zip | cmp - big
        curl -fsS -O {base}archive/many.zip; test $(unzip -p many.zip | wc -l) = 70000"#
    ))
    .await;
    assert_eq!(lab.list("tree/many?limit=10000", "entries").await.len(), 70_000);
    assert!(lab.node().peak_mib() < 200, "{} MiB", lab.node().peak_mib());
}
