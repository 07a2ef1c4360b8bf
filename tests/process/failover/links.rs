//! Links that drop all packets, between network namespaces.

use std::{path::Path, process::Stdio};

use futures::future::join_all;
use serde_json::Value;
use tokio::process::{Child, Command};

use super::super::harness::{Cluster, Network, PORT, QUICK, eventually, git, git_on};

const KEYS: usize = 30;

/// One machine for each node, and a last one if their origin is a web server.
struct Machines {
    cluster: Cluster,
    _origin: Option<Child>,
    network: Network,
}

fn command_on(network: &Network, machine: usize) -> Command {
    let [program, args @ ..] = network.on(machine);
    let mut command = Command::new(program);
    command.args(args).kill_on_drop(true);
    command
}

impl Machines {
    async fn start(nodes: usize, replicas: usize) -> Option<Self> {
        let (network, origin) = (Network::of(nodes + 1)?, Network::host(nodes + 1));
        let url = format!("http://{origin}:8000");
        // Requests have to outlast the connect timeout for the origin.
        let config = format!("{}replicas = {replicas}\n", QUICK.replace("25s", "60s"));
        let cluster = Cluster::start(0, &config, &["--files", &url]).await;
        let files = cluster.folder().join("origin");
        std::fs::create_dir(&files).unwrap();
        (0..KEYS).for_each(|key| std::fs::write(files.join(key.to_string()), key.to_string()).unwrap());
        let mut server = command_on(&network, nodes + 1);
        server.args(["python3", "-m", "http.server", "--bind", &origin]).current_dir(files);
        let server = server.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        let machines = Self::launch(network, cluster, nodes, Some(server)).await;
        eventually("the origin serves", async || machines.curl(1, &format!("{url}/0")).await == "0").await;
        Some(machines)
    }

    /// Starts three nodes that keep one mirror of each repository in `origins`. All machines share the file system.
    async fn with_repositories(origins: &Path) -> Option<Self> {
        let network = Network::of(3)?;
        let template = format!("file://{}/{{key}}", origins.display());
        let cluster = Cluster::start(0, &format!("{QUICK}replicas = 1\n"), &["--git", &template]).await;
        Some(Self::launch(network, cluster, 3, None).await)
    }

    async fn launch(network: Network, mut cluster: Cluster, nodes: usize, origin: Option<Child>) -> Self {
        for machine in 1..=nodes {
            let mut node = cluster.node(&format!("n{machine}"));
            node.without_seeds();
            node.without("--listen");
            node.with("--listen", &format!("{}:{PORT}", Network::host(machine)));
            if machine > 1 {
                node.with("--seed", &format!("{}:{PORT}", Network::host(1)));
            }
            node.wrap(&network.on(machine).each_ref().map(String::as_str));
            node.start();
            cluster.nodes.push(node);
        }
        join_all(cluster.nodes.iter().map(|node| node.until_ready())).await;
        let machines = Self { cluster, _origin: origin, network };
        for machine in 1..=nodes {
            eventually("all nodes serve", async || count(&machines.json(machine, "members").await, "serving") == nodes)
                .await;
        }
        machines
    }

    fn cut(&self, one: usize, other: usize) {
        self.network.lose(one, other);
        self.network.lose(other, one);
    }

    async fn curl(&self, machine: usize, url: &str) -> String {
        let output = command_on(&self.network, machine).args(["curl", "-s", "--noproxy", "*", url]).output().await;
        String::from_utf8(output.unwrap().stdout).unwrap()
    }

    async fn get(&self, machine: usize, path: &str) -> String {
        self.curl(machine, &format!("http://127.0.0.1:{}/{path}", self.cluster.nodes[machine - 1].http)).await
    }

    async fn json(&self, machine: usize, route: &str) -> Value {
        serde_json::from_str(&self.get(machine, &format!("-/{route}")).await).unwrap()
    }

    /// Requests each key once, spread over all nodes.
    async fn request_all(&self) {
        let request = async |key: usize| {
            let machine = key % self.cluster.nodes.len() + 1;
            assert_eq!(self.get(machine, &key.to_string()).await, key.to_string(), "at n{machine}");
        };
        join_all((0..KEYS).map(request)).await;
    }

    async fn until_replicated(&self) {
        for key in 0..KEYS {
            let copies = async || count(&self.json(1, &format!("locate/{key}")).await["holders"], "ready");
            eventually(&format!("key {key} has two copies"), async || copies().await >= 2).await;
        }
    }
}

fn count(list: &Value, state: &str) -> usize {
    list.as_array().unwrap().iter().filter(|item| item["state"] == state).count()
}

#[tokio::test]
async fn cold_keys_are_served_when_one_node_cannot_reach_the_origin() {
    let Some(machines) = Machines::start(3, 2).await else { return };
    machines.cut(3, 4);
    machines.request_all().await;
    machines.until_replicated().await;
}

#[tokio::test]
async fn cold_keys_are_served_when_one_of_five_nodes_reaches_only_one_other() {
    // With one replica, no second owner can hide an unreachable first one.
    let Some(machines) = Machines::start(5, 1).await else { return };
    (1..=3).for_each(|other| machines.cut(5, other));
    machines.request_all().await;
}

#[tokio::test]
async fn new_keys_are_replicated_when_one_of_three_links_is_cut() {
    let Some(machines) = Machines::start(3, 2).await else { return };
    machines.cut(2, 3);
    machines.request_all().await;
    machines.until_replicated().await;
}

#[tokio::test]
async fn shallow_commits_are_deepened_at_a_node_that_reaches_the_mirror_only_through_another() {
    let folder = tempfile::tempdir().unwrap();
    let run = async |dir: &Path, args: &[&str]| git(dir, args).await.unwrap();
    let origin = folder.path().join("repo");
    run(folder.path(), &["init", "--quiet", "--initial-branch=main", "repo"]).await;
    run(&origin, &["commit", "--allow-empty", "--message=first"]).await;
    let Some(machines) = Machines::with_repositories(folder.path()).await else { return };
    let url = |machine: usize| format!("http://127.0.0.1:{}/repo", machines.cluster.nodes[machine - 1].http);
    git_on(&machines.network, 1, folder.path(), &["clone", "--quiet", &url(1), "first"]).await.unwrap();
    let holders = async |machine| machines.json(machine, "locate/repo").await["holders"].clone();
    for machine in 1..=3 {
        eventually("the mirror is known", async || count(&holders(machine).await, "ready") == 1).await;
    }
    let holder: usize = holders(1).await[0]["node"].as_str().unwrap()[1..].parse().unwrap();
    let entry = holder % 3 + 1;
    machines.cut(entry, holder);

    for (topic, option) in [("deepened", "--deepen=2"), ("completed", "--unshallow")] {
        // The listing of `main` does not bring this branch into the mirror.
        run(&origin, &["checkout", "--quiet", "-b", topic, "main"]).await;
        for _ in 0..5 {
            run(&origin, &["commit", "--allow-empty", "--message", topic]).await;
        }
        let tip = run(&origin, &["rev-parse", topic]).await;
        run(&origin, &["checkout", "--quiet", "main"]).await;
        let direct = format!("file://{}", origin.display());
        let mut lengths = Vec::new();
        for remote in [&direct, &url(entry)] {
            let job = tempfile::tempdir().unwrap();
            run(job.path(), &["init", "--quiet"]).await;
            run(job.path(), &["fetch", "--no-tags", "--depth=1", &direct, topic]).await;
            git_on(&machines.network, entry, job.path(), &["fetch", "--no-tags", option, remote, "main"])
                .await
                .unwrap();
            lengths.push(run(job.path(), &["rev-list", "--count", &tip]).await);
        }
        assert_eq!(lengths[1], lengths[0], "{option}");
    }
}
