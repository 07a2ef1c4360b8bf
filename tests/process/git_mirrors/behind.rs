//! A fetch gets the origin's history although the mirror is behind on references that it has not listed.

use http::Request;

use super::{relay::job, *};
use crate::harness::send;

const MAIN: &str = "refs/heads/main";

impl Mirrored {
    async fn push_many(&self, count: usize) -> String {
        for _ in 1..count {
            self.push(MAIN).await;
        }
        self.push(MAIN).await
    }

    /// Adds commits to a new branch on top of `main`.
    async fn branch(&self, name: &str, commits: usize) -> String {
        let mut id = self.upstream.head(REPO).await;
        for _ in 0..commits {
            id = self.at_origin(&["commit-tree", "-p", &id, "-m", name, "main^{tree}"]).await;
        }
        self.at_origin(&["update-ref", &format!("refs/heads/{name}"), &id]).await;
        id
    }
}

/// A job's repository, which starts empty.
struct Job(tempfile::TempDir);

impl Job {
    async fn new(url: &str, protocol: u8) -> Self {
        let job = Self(tempfile::tempdir().unwrap());
        job.git(&["init", "--quiet"]).await;
        job.git(&["config", "protocol.version", &protocol.to_string()]).await;
        job.git(&["remote", "add", "origin", url]).await;
        job
    }

    async fn git(&self, args: &[&str]) -> String {
        git(self.0.path(), args).await.unwrap()
    }

    async fn count(&self, revision: &str) -> usize {
        self.git(&["rev-list", "--count", revision]).await.parse().unwrap()
    }

    /// Returns the number of commits that it has of `revision` afterwards. With tags, git would list all references for a commit.
    async fn fetch(&self, options: &[&str], revision: &str) -> usize {
        self.git(&[&["fetch", "--quiet", "--no-tags"], options, &["origin", revision]].concat()).await;
        self.count("FETCH_HEAD").await
    }
}

#[tokio::test]
async fn a_commit_that_was_fetched_by_id_is_deepened_without_the_origin() {
    let lab = Mirrored::start(2, "").await;
    lab.push_many(5).await;
    for (node, protocol) in lab.cluster.nodes.iter().zip([2, 0]) {
        // No branch ever reaches it, so the mirror keeps it under a hidden reference.
        let pull = lab.push(&format!("refs/pull/{protocol}/merge")).await;
        Job::new(&url(node), 2).await.fetch(&["--depth=1"], &pull).await;
        lab.until_mirrored().await;
        lab.cluster.until_converged().await;
        let job = Job::new(&stale_url(node), protocol).await;
        assert_eq!(job.fetch(&["--depth=1"], &pull).await, 1);
        let requests = lab.upstream.requests();
        assert_eq!(job.fetch(&["--deepen=3"], &pull).await, 4);
        assert!(protocol == 0 || lab.upstream.requests() == requests, "only a listing asks the origin");
        lab.upstream.set_down(true);
        assert_eq!(job.fetch(&["--deepen=1"], &pull).await, 5);
        assert!(!ls_remote(&stale_url(node), protocol).await.unwrap().contains("datad"));
        lab.upstream.set_down(false);
        lab.until_fresh().await;
    }
}

#[tokio::test]
async fn shallow_commits_that_the_mirror_lacks_are_deepened_too() {
    let lab = Mirrored::start(2, "").await;
    for (node, option, expected) in [(0, "--deepen=2", 3), (1, "--unshallow", 6)] {
        let name = format!("topic-{node}");
        let tip = lab.branch(&name, 5).await;
        let job = Job::new(&lab.origin_url(), 2).await;
        job.fetch(&["--depth=1"], &name).await;
        let at_origin = Job::new(&lab.origin_url(), 2).await;
        at_origin.fetch(&["--depth=1"], &name).await;
        job.git(&["remote", "set-url", "origin", &url(&lab.cluster.nodes[node])]).await;
        job.fetch(&[option], "main").await;
        at_origin.fetch(&[option], "main").await;
        // Some versions of git deepen only what is wanted.
        assert!([1, expected].contains(&at_origin.count(&tip).await));
        assert_eq!(job.count(&tip).await, at_origin.count(&tip).await, "{option}");
    }
}

/// Creates a job whose only commits are the tips of new branches, which the origin then deletes. Returns it with those tips.
async fn with_deleted_branches(lab: &Mirrored, prefix: &str, count: usize, protocol: u8) -> (Job, Vec<String>) {
    let job = Job::new(&lab.origin_url(), protocol).await;
    let mut tips = Vec::new();
    for number in 0..count {
        let name = format!("{prefix}-{number}");
        tips.push(lab.branch(&name, 3).await);
        job.fetch(&["--depth=1"], &name).await;
        lab.at_origin(&["branch", "-D", &name]).await;
    }
    (job, tips)
}

#[tokio::test]
async fn unshallow_completes_the_commits_that_no_reference_of_the_origin_reaches() {
    let lab = Mirrored::start(3, "").await;
    // With 20 commits, the fetch is relayed.
    for (node, protocol, count) in [(0, 2, 1), (1, 0, 3), (2, 2, 3), (0, 2, 20), (1, 0, 20)] {
        let case = format!("{node}-{protocol}-{count}");
        let (job, tips) = with_deleted_branches(&lab, &case, count, protocol).await;
        job.git(&["remote", "set-url", "origin", &url(&lab.cluster.nodes[node])]).await;
        job.fetch(&["--unshallow"], "main").await;
        for tip in &tips {
            assert_eq!(job.count(tip).await, 4, "{case}");
        }
        assert_eq!(job.git(&["rev-parse", "--is-shallow-repository"]).await, "false", "{case}");
    }
}

#[tokio::test]
async fn unshallow_skips_only_the_commit_that_the_origin_lacks_and_does_so_in_an_outage() {
    let lab = Mirrored::start(2, "").await;
    let mut jobs = Vec::new();
    for _ in 0..2 {
        let (job, tips) = with_deleted_branches(&lab, "purged", 1, 2).await;
        jobs.push((job, tips[0].clone()));
    }
    lab.at_origin(&["gc", "--quiet", "--prune=now"]).await;
    let kept = lab.branch("kept", 3).await;
    for (job, _) in &jobs {
        job.fetch(&["--depth=1"], "kept").await;
    }
    lab.at_origin(&["branch", "-D", "kept"]).await;
    for ((job, purged), node) in jobs.iter().zip(&lab.cluster.nodes) {
        job.git(&["remote", "set-url", "origin", &stale_url(node)]).await;
        job.fetch(&["--unshallow"], "main").await;
        assert_eq!((job.count(&kept).await, job.count(purged).await), (4, 1), "{}", node.name);
        lab.until_mirrored().await;
        lab.cluster.until_converged().await;
        lab.upstream.set_down(true);
    }
}

#[tokio::test]
async fn a_pack_that_deepens_too_little_is_not_cached() {
    let lab = Mirrored::start(1, "").await;
    let tip = lab.branch("topic", 3).await;
    let main = lab.upstream.head(REPO).await;
    // Unlike git, this client does not negotiate, so the node sees the same request before and after its check.
    let lines = [format!("want {main}"), format!("shallow {tip}"), "deepen 2147483647".to_owned(), "done".to_owned()];
    let arguments = String::from_iter(lines.iter().map(|line| format!("{:04x}{line}", line.len() + 4)));
    let request = Request::post(format!("/{REPO}/git-upload-pack"))
        .header("content-type", "application/x-git-upload-pack-request")
        .header("git-protocol", "version=2")
        .body(format!("0011command=fetch0001{arguments}0000"));
    let response = send(lab.cluster.nodes[0].http, request.unwrap()).await.unwrap().text();
    assert!(response.contains(&format!("unshallow {tip}")), "{response}");
}

#[tokio::test]
async fn an_excluded_reference_is_the_origins() {
    let lab = Mirrored::start(3, "").await;
    for (node, protocol) in lab.cluster.nodes.iter().zip([2, 0, 2]) {
        for excluded in ["HEAD", &format!("new-{}", node.name), &format!("tag-{}", node.name), "main"] {
            lab.push_many(3).await;
            match excluded.split_once('-') {
                Some(("new", _)) => lab.at_origin(&["branch", excluded, "main"]).await,
                Some(_) => lab.at_origin(&["tag", "--message=release", excluded, "main"]).await,
                None => String::new(),
            };
            lab.branch("feature", 2).await;
            let job = Job::new(&url(node), protocol).await;
            let option = format!("--shallow-exclude={excluded}");
            assert_eq!(job.fetch(&[&option], "feature").await, 2, "{excluded} at {}", node.name);
        }
    }
    lab.until_mirrored().await;
    lab.cluster.until_converged().await;
    lab.upstream.set_down(true);
    let job = Job::new(&stale_url(&lab.cluster.nodes[0]), 2).await;
    assert_eq!(job.fetch(&["--shallow-exclude=main"], "feature").await, 2);
}

#[tokio::test]
async fn a_relayed_pack_is_not_reused_after_its_excluded_reference_has_moved() {
    let lab = Mirrored::cold(1, "").await;
    lab.branch("feature", 3).await;
    for expected in [3, 2] {
        let job = Job::new(&url(&lab.cluster.nodes[0]), 2).await;
        assert_eq!(job.fetch(&["--shallow-exclude=main"], "feature").await, expected);
        lab.at_origin(&["update-ref", MAIN, "feature~2"]).await;
    }
}

#[tokio::test]
async fn a_negotiation_finds_the_commits_that_only_the_origin_has() {
    let lab = Mirrored::start(1, "").await;
    let pushed = lab.push(MAIN).await;
    let job = Job::new(&lab.origin_url(), 2).await;
    job.fetch(&[], "main").await;
    let tip = format!("--negotiation-tip={pushed}");
    assert!(job.git(&["fetch", "--negotiate-only", &tip, &url(&lab.cluster.nodes[0])]).await.contains(&pushed));
}

#[tokio::test]
async fn the_branches_follow_fetches_by_id() {
    let lab = Mirrored::start(3, "").await;
    for (node, options) in [(0, &["--depth=1"][..]), (1, &["--depth=1", "--filter=blob:none"])] {
        let node = &lab.cluster.nodes[node];
        for _ in 0..4 {
            let pushed = lab.push(MAIN).await;
            Job::new(&url(node), 2).await.fetch(options, &pushed).await;
        }
        node.ask(&["wait"]).await.unwrap();
        lab.upstream.set_down(true);
        for node in &lab.cluster.nodes {
            assert_eq!(job(node, 2, "main").await.unwrap(), lab.upstream.head(REPO).await);
        }
        lab.upstream.set_down(false);
        lab.until_fresh().await;
    }
}

#[tokio::test]
async fn a_filtered_clone_after_a_small_push_comes_from_the_mirror() {
    let lab = Mirrored::start(1, "").await;
    let node = &lab.cluster.nodes[0];
    // The download must end within a second, which a busy machine does not always manage.
    eventually("a push crosses the link once", || async {
        let packs = lab.upstream.packs(REPO);
        let pushed = lab.push(MAIN).await;
        let work = clone(node, &["--filter=blob:none"]).await;
        assert_eq!(work.git(&["rev-parse", "HEAD"]).await.unwrap(), pushed);
        lab.until_mirrored().await;
        lab.upstream.packs(REPO) == packs + 1
    })
    .await;
}

#[tokio::test]
async fn only_the_first_filtered_clone_starts_the_download_of_a_large_push() {
    let lab = Mirrored::start(1, "").await;
    let node = &lab.cluster.nodes[0];
    lab.push_files(MAIN, 1, 2 << 20).await;
    lab.upstream.let_through(100_000);
    let packs = lab.upstream.packs(REPO);
    for _ in 0..4 {
        let work = clone(node, &["--filter=blob:none", "--no-checkout"]).await;
        assert_eq!(work.git(&["rev-parse", "HEAD"]).await.unwrap(), lab.upstream.head(REPO).await);
    }
    lab.upstream.let_through(usize::MAX);
    lab.until_mirrored().await;
    assert!(lab.upstream.packs(REPO) <= packs + 3, "the download that yields, one relay, and the pending fetch");
    lab.upstream.set_down(true);
    stale_clone(node).await;
}

#[tokio::test]
async fn a_stale_upstream_only_moves_a_lower_tier_forward() {
    let mut lab = Mirrored::start(2, "").await;
    lab.at_origin(&["branch", "rewritten", "main"]).await;
    lab.branch("ahead", 1).await;
    lab.cluster.nodes[0].ask(&["update", REPO, "--wait"]).await.unwrap();
    let urls = Vec::from_iter(lab.cluster.nodes.iter().map(|node| format!("http://127.0.0.1:{}", node.http)));
    let options = ["--git", &format!("{}/{{key}}", urls[0]), "--upstream-urls", &urls.join(",")];
    let lower = Cluster::start(1, QUICK, &options).await;
    let lower = &lower.nodes[0];

    // The second holder misses these.
    lab.cluster.nodes[1].kill9();
    let newer = lab.push_many(2).await;
    let created = lab.branch("created", 1).await;
    let rewritten = lab.branch("rewritten", 1).await;
    lower.ask(&["update", REPO, "--wait"]).await.unwrap();
    lab.cluster.nodes[0].kill9();

    // The lower tier misses these, and the second holder learns only of them.
    lab.cluster.nodes[1].restart().await;
    let ahead = lab.at_origin(&["commit-tree", "-p", "ahead", "-m", "further", "main^{tree}"]).await;
    for name in ["refs/heads/ahead", "refs/heads/ahead-too"] {
        lab.at_origin(&["update-ref", name, &ahead]).await;
    }
    let job = Job::new(&url(&lab.cluster.nodes[1]), 2).await;
    job.git(&["fetch", "--no-tags", "origin", "ahead", "ahead-too"]).await;
    lab.upstream.set_down(true);
    assert!(!ls_remote(&stale_url(&lab.cluster.nodes[1]), 2).await.unwrap().contains(&newer));

    eventually("the lower tier has failed over", || async {
        ls_remote(&stale_url(lower), 2).await.unwrap().contains(&ahead)
    })
    .await;
    for protocol in [0, 2] {
        let listed = ls_remote(&stale_url(lower), protocol).await.unwrap();
        for (name, id) in [
            ("main", &newer),
            ("created", &created),
            ("rewritten", &rewritten),
            ("ahead", &ahead),
            ("ahead-too", &ahead),
        ] {
            assert!(listed.contains(&format!("{id}\trefs/heads/{name}")), "{name}: {listed}");
        }
    }
}

#[tokio::test]
async fn a_forgotten_mirror_is_not_listed_while_an_update_delays_its_removal() {
    let lab = Mirrored::start(1, "").await;
    let node = &lab.cluster.nodes[0];
    lab.push_files(MAIN, 1, 1 << 20).await;
    lab.upstream.let_through(100_000);
    let packs = lab.upstream.packs(REPO);
    node.ask(&["update", REPO]).await.unwrap();
    lab.until_packs(packs + 1).await;
    node.ask(&["forget", REPO]).await.unwrap();
    let pushed = lab.push(MAIN).await;
    let url = url(node);
    let mut listed = std::pin::pin!(ls_remote(&url, 2));
    let early = tokio::time::timeout(std::time::Duration::from_secs(1), &mut listed).await;
    lab.upstream.let_through(usize::MAX);
    let listed = match early {
        Ok(listed) => listed,
        Err(_) => listed.await,
    };
    assert!(listed.unwrap().contains(&pushed));
}
