//! The pages of a list share runs of git, and are the same whichever run they come from.

use futures::future::join_all;

use super::{routes::search, *};

/// Creates `wide`, which changes each of `$FILES` files of `narrow`, and `long`, where each of `$COMMITS` commits changes lines.
const HISTORY: &str = r#"awk -v files=$FILES -v commits=$COMMITS '
function commit(branch, message) { printf "commit refs/heads/%s\ncommitter A <a@example.com> %d +0000\ndata <<E\n%s\nE\n", branch, ++time, message }
function fill(word) { for (n = 0; n < files; n++) printf "M 644 inline d%d/f%d\ndata <<E\nfile %d\n%s\nE\n", n / 100, n, n, word }
BEGIN {
  commit("narrow", "old"); fill("hay")
  commit("wide", "new"); print "from refs/heads/narrow"; fill("needle")
  for (c = 0; c < commits; c++) {
    commit("long", "step " c); print "M 644 inline lines\ndata <<E"
    for (n = 0; n < files; n++) print n, (n % commits <= c)
    print "E"
  }
}' | git fast-import --quiet; git push origin narrow wide long"#;

/// Starts a node that logs its calls of git, and has all of [`HISTORY`].
async fn start(files: usize, commits: usize, settings: &str) -> Lab {
    let mut lab = Lab::start(1, &format!("git_max_age = '1h'\n{settings}")).await;
    lab.run(&format!("FILES={files} COMMITS={commits}\n{HISTORY}")).await;
    lab.wrap_git(&format!(r#"echo "$*" >>{:?}"#, lab.work.path().join("calls"))).await;
    lab.node().ask(&["update", REPO, "--wait"]).await.unwrap();
    lab
}

/// Counts the runs of the command that has this option.
fn runs(lab: &Lab, option: &str) -> usize {
    let calls = std::fs::read(lab.work.path().join("calls")).unwrap();
    String::from_utf8_lossy(&calls).lines().filter(|call| call.contains(option)).count()
}

async fn all_pages_agree_with_git(lab: &Lab, limit: usize) {
    let files = lab.list(&format!("diff/narrow..wide?format=json&limit={limit}"), "files").await;
    let patch = String::from_iter(files.iter().map(|file| fields(file, "patch")));
    assert!(patch.as_bytes() == lab.run("git -c core.abbrev=7 diff narrow wide").await);
    assert!(
        table(&files, "additions deletions path") == lab.text("git diff --numstat narrow wide | tr '\\t' ' '").await
    );

    let matches = search(lab, &format!("grep/wide?q=needle&limit={limit}")).await;
    assert!(table(&matches, "path line text") == lab.text("git grep -n needle wide | cut -d: -f2- | tr : ' '").await);

    let lines = lab.list(&format!("blame/long/lines?limit={limit}"), "lines").await;
    let expected = lab.text("git blame --root -ls long -- lines | tr -d ')' | tr -s ' '").await;
    assert!(table(&lines, "commit line text") == expected);

    let commits = lab.list("commits/long?limit=4", "commits").await;
    assert_eq!(table(&commits, "id"), lab.text("git rev-list long").await);
}

async fn assert_shared(files: usize, limit: usize) {
    let lab = start(files, 20, "").await;
    // The second pass starts no git.
    for _ in 0..2 {
        all_pages_agree_with_git(&lab, limit).await;
        assert_eq!(runs(&lab, "--find-renames"), 1);
        // The first page, and all others.
        assert_eq!(["--color=always", "blame --incremental", "--skip="].map(|option| runs(&lab, option)), [2, 2, 2]);
    }
    let responses = join_all([(); 8].map(|()| lab.get("grep/wide?q=file"))).await;
    assert!(responses.iter().all(|response| response.body == responses[0].body));
    assert_eq!(runs(&lab, "--color=always"), 3);
}

#[tokio::test]
async fn pages_and_concurrent_requests_share_git() {
    assert_shared(600, 70).await;
}

#[tokio::test]
#[ignore = "slow; tests/long archives"]
async fn the_pages_of_30_000_files_share_git() {
    assert_shared(30_000, 1_000).await;
}

#[tokio::test]
async fn pages_need_no_cache() {
    let lab = start(200, 9, "git_cache_bytes = 0").await;
    all_pages_agree_with_git(&lab, 70).await;
}

#[tokio::test]
async fn a_page_is_the_same_in_any_order_of_requests() {
    let lab = start(40, 2, "").await;
    for route in ["diff/v1.0..feature/x?format=json", "diff/narrow..wide?format=json"] {
        // Backwards, no page can continue an earlier run.
        let mut backwards = Vec::new();
        for skip in (0..6).rev() {
            let page = parse(&lab.get(&format!("{route}&limit=1&skip={skip}")).await);
            backwards.splice(..0, page["files"].as_array().unwrap().clone());
        }
        let all = lab.list(route, "files").await;
        assert_eq!(backwards, all[..all.len().min(6)], "{route}");
    }
    assert!(runs(&lab, "--skip-to=") > 0);

    // Line 19 is context of the matches 18 and 20. A larger page then combines the runs of these.
    let route = "grep/v1.0?q=%5E(18%7C20%7C21)$&regex&context=2&path=old*";
    let page = async |query| {
        let body = lab.get(&format!("{route}&{query}")).await.text();
        let records = Vec::from_iter(body.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()));
        table(&records[..records.len() - 1], "line").replace('\n', " ")
    };
    assert_eq!(page("skip=1&limit=1").await, "19 20");
    assert_eq!(page("skip=2&limit=1").await, "19 21 22 23");
    assert_eq!(page("limit=1").await, "16 17 18 19");
    assert_eq!(page("limit=9").await, "16 17 18 19 20 21 22 23");
    assert_eq!(page("skip=3").await, "");
}

#[tokio::test]
#[ignore = "slow; tests/long archives"]
async fn a_large_diff_has_pages_and_only_a_large_patch_fails() {
    let lab = Lab::start(1, "").await;
    lab.run(
        "git switch -q --orphan big; for name in a b c; do printf '%09000000d' 1 >$name; done; git add a b c; git commit -m big
        echo >a; printf '%09000000d' 2 >b; echo >c; git commit -am bigger; git push origin big",
    )
    .await;
    let route = format!("diff/{}?format=json", lab.text("git rev-parse big~").await);
    let first = parse(&lab.get(&format!("{route}&limit=1")).await);
    assert_eq!(fields(&first, "files/0/path files/0/additions"), "a 1");
    let page = parse(&lab.get(&route).await);
    assert_eq!(table(page["files"].as_array().unwrap(), "path"), "a\nb");
    assert!(fields(&page, "next").ends_with("skip=2"));

    let page = parse(&lab.get("diff/big?format=json").await);
    assert_eq!(table(page["files"].as_array().unwrap(), "path"), "a");
    let problem = get(lab.node().http, &fields(&page, "next")).await.unwrap().problem();
    assert!(problem["status"] == 422 && fields(&problem, "detail").contains("the patch of `b`"), "{problem}");
    assert_eq!(table(&lab.list("diff/big?format=json&skip=2", "files").await, "path"), "c");
}

#[tokio::test]
async fn later_pages_go_to_one_holder() {
    let lab = Lab::start(2, "").await;
    lab.get("refs").await;
    lab.cluster.until_held(REPO, 2).await;
    lab.cluster.until_converged().await;
    let route = format!("grep/{}?q=needle&limit=2&skip=2", lab.text("git rev-parse trunk").await);
    let responses = join_all(lab.cluster.nodes.iter().map(|node| request(node, &route, &[]))).await;
    assert_eq!(responses[0].status, 200);
    assert_eq!(responses[0].header("x-datad-node"), responses[1].header("x-datad-node"));
}

#[tokio::test]
async fn commits_with_large_messages_are_listed_once_each_and_an_oversized_one_is_refused() {
    let lab = Lab::start(1, "").await;
    lab.run(
        "commit() { { echo $1; head -c $2 /dev/zero | tr '\\0' x; } | git commit -q --allow-empty -F -; }
        git checkout -qb wordy
        for number in 1 2 3 4 5; do commit $number 1200000; done
        git checkout -qb oversized
        commit 6 17000000
        git push -q origin wordy oversized",
    )
    .await;
    assert_eq!(request(lab.node(), "commits/oversized", &[]).await.status, 422);
    let commits = lab.list("commits/wordy", "commits").await;
    assert_eq!(table(&commits, "id"), lab.text("git rev-list wordy").await);
    for (commit, number) in commits.iter().zip((1..=5).rev()) {
        assert!(fields(commit, "message").trim_end() == format!("{number}\n{}", "x".repeat(1_200_000)), "{number}");
    }
}
