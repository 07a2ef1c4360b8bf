//! Runs random git commands through a cluster and at the origin itself, and compares what they leave behind.
//!
//! `DATAD_TEST_SEED` and `DATAD_TEST_STEPS` select the run. A seed repeats the steps, but not their timing.

mod origin;
mod workspace;

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

use self::{
    origin::History,
    workspace::{Outcome, Workspace},
};
use super::*;

const WORKSPACES_MAX: usize = 6;

#[tokio::test]
#[ignore = "part of tests/long"]
async fn one_cluster_answers_as_the_origin() {
    Run::start(1, Size::Small).await.finish().await;
}

#[tokio::test]
#[ignore = "part of tests/long"]
async fn two_tiers_answer_as_the_origin() {
    Run::start(2, Size::Small).await.finish().await;
}

#[tokio::test]
#[ignore = "part of tests/long"]
async fn a_large_repository_is_served_as_by_the_origin() {
    Run::start(1, Size::Large).await.finish().await;
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Size {
    Small,
    /// 20,000 files and as many tags, so that most fetches are long. Each command takes seconds, so there are fewer steps.
    Large,
}

fn variable(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().unwrap())
}

struct Run {
    /// Clients use the last one.
    tiers: Vec<Cluster>,
    upstream: Upstream,
    history: History,
    workspaces: Vec<Workspace>,
    rng: StdRng,
    seed: u64,
    steps: u64,
    compared: usize,
    excused: usize,
    differences: Vec<String>,
}

impl Run {
    async fn start(tier_count: u64, size: Size) -> Self {
        let seed = variable("DATAD_TEST_SEED", tier_count);
        let upstream = Upstream::start().await;
        let steps = variable("DATAD_TEST_STEPS", if size == Size::Large { 100 } else { 2_000 });
        let mut history = History::create(&upstream).await;
        if size == Size::Large {
            history.add_bulk(20_000).await;
        }
        // With these timings, a node that lacks CPU time does not count as dead.
        let config = QUICK.replace("\"local\"", "\"lan\"");
        let mut tiers = vec![Cluster::start(3, &config, &["--git", &upstream.git_template()]).await];
        if tier_count == 2 {
            let urls = Vec::from_iter(tiers[0].nodes.iter().map(|node| format!("http://127.0.0.1:{}", node.http)));
            let options = ["--git", &format!("{}/{{key}}", urls[0]), "--upstream-urls", &urls.join(",")];
            tiers.push(Cluster::start(2, &config, &options).await);
        }
        let rng = StdRng::seed_from_u64(seed);
        Self {
            tiers,
            upstream,
            history,
            workspaces: Vec::new(),
            rng,
            seed,
            steps,
            compared: 0,
            excused: 0,
            differences: Vec::new(),
        }
    }

    async fn finish(mut self) {
        for step in 0..self.steps {
            print!("{step}: ");
            match self.rng.random_range(0..200) {
                0..80 => self.history.change(&mut self.rng).await,
                80..170 => self.compare_command(url).await,
                170..191 => self.compare_command(stale_url).await,
                191..195 => self.kill_or_restart().await,
                195..197 => self.forget().await,
                197..199 => self.outage_after_catching_up().await,
                _ => self.sudden_outage().await,
            }
        }
        let Self { seed, steps, compared, excused, differences, .. } = &self;
        println!("seed {seed}: {steps} steps, {compared} commands, {excused} documented exceptions");
        assert!(differences.is_empty(), "{} differences:\n{}", differences.len(), differences.join("\n\n"));
    }

    fn random_url(&mut self) -> String {
        self.random_url_by(url)
    }

    fn random_url_by(&mut self, url: fn(&Serve) -> String) -> String {
        url(Vec::from_iter(self.tiers.last().unwrap().running()).choose(&mut self.rng).unwrap())
    }

    async fn compare_command(&mut self, url: fn(&Serve) -> String) {
        let is_new = self.workspaces.is_empty() || self.rng.random_ratio(1, 3);
        let (mut workspace, command) = if is_new {
            Workspace::draw(&self.history, &mut self.rng).await
        } else {
            let workspace = self.workspaces.swap_remove(self.rng.random_range(0..self.workspaces.len()));
            let command = workspace.draw_fetch(&self.history, &mut self.rng);
            (workspace, command)
        };
        let url = self.random_url_by(url);
        println!("git {} at {url}", command.join(" "));
        self.compared += 1;
        match workspace.run(&command, &self.history, &url).await {
            Outcome::Same if self.workspaces.len() < WORKSPACES_MAX => self.workspaces.push(workspace),
            Outcome::Same => self.workspaces[self.rng.random_range(0..WORKSPACES_MAX)] = workspace,
            Outcome::BothFailed => {}
            Outcome::DeepenedUnreachable => self.excused += 1,
            Outcome::Different(difference) => {
                println!("DIFFERENT: {difference}");
                self.differences.push(difference);
            }
        }
    }

    /// At most one node of each tier is down.
    async fn kill_or_restart(&mut self) {
        let number = self.rng.random_range(0..self.tiers.len());
        let tier = &mut self.tiers[number];
        if let Some(node) = tier.nodes.iter_mut().find(|node| !node.is_running()) {
            println!("restart {} of tier {number}", node.name);
            return node.restart().await;
        }
        let victim = self.rng.random_range(0..tier.nodes.len());
        println!("kill {} of tier {number}", tier.nodes[victim].name);
        tier.nodes[victim].kill9();
    }

    async fn restart_all(&mut self) {
        for tier in &mut self.tiers {
            for node in tier.nodes.iter_mut().filter(|node| !node.is_running()) {
                node.restart().await;
            }
            tier.until_members_are(tier.nodes.len()).await;
        }
    }

    /// The following commands find no mirror.
    async fn forget(&mut self) {
        println!("forget");
        self.restart_all().await;
        let tier = &self.tiers[self.rng.random_range(0..self.tiers.len())];
        tier.nodes[0].ask(&["forget", REPO]).await.unwrap();
    }

    /// Once the pending fetches have ended, an outage changes no answer about what the origin has listed.
    async fn outage_after_catching_up(&mut self) {
        println!("an outage after catching up");
        self.restart_all().await;
        ls_remote(&self.random_url(), 2).await.unwrap();
        for tier in &self.tiers {
            ls_remote(&url(&tier.nodes[0]), 2).await.unwrap();
            for node in tier.running() {
                eventually("no fetch is pending", || async { pending_fetches(node).await == Some(0) }).await;
            }
            tier.until_held(REPO, 2).await;
            tier.until_converged().await;
        }
        // These may have commits that no reference reaches any more.
        self.workspaces.clear();
        self.history.forget_unreachable().await;
        self.upstream.set_down(true);
        for _ in 0..5 {
            self.compare_command(stale_url).await;
        }
        self.end_outage().await;
    }

    /// During the outage, a plain listing fails. With the prefix `/-/stale/`, a clone may fail or be stale. It then
    /// says so, and has nothing that the origin never had.
    async fn sudden_outage(&mut self) {
        println!("a sudden outage");
        self.upstream.set_down(true);
        if let Ok(listed) = ls_remote(&self.random_url(), 2).await {
            self.differences.push(format!("a stale listing that nobody asked for: {listed}"));
        }
        let folder = tempfile::tempdir().unwrap();
        match git(folder.path(), ["clone", "--bare", &self.random_url_by(stale_url), "."]).await {
            Ok(_) => {
                let references = workspace::references(folder.path()).await;
                let invented = references.lines().filter(|line| !self.history.has_had(line));
                self.differences.extend(invented.map(|line| format!("the origin never had {line}")));
            }
            Err(error) if error.contains(REPO) && error.contains("remote") => {}
            Err(error) => self.differences.push(format!("a failure without a reason: {error}")),
        }
        self.end_outage().await;
    }

    async fn end_outage(&self) {
        self.upstream.set_down(false);
        for node in self.tiers.iter().flat_map(Cluster::running) {
            eventually("the outage has ended", || async {
                let response = listing(node, REPO).await;
                response.status == 200
                    && response.headers.get("x-datad-validation").is_none_or(|state| state == "fresh")
            })
            .await;
        }
    }
}
