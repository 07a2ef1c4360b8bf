//! Links that drop all packets, between network namespaces.

use std::process::Stdio;

use futures::future::join_all;
use serde_json::Value;
use tokio::process::{Child, Command};

use super::super::harness::{Cluster, Network, PORT, QUICK, eventually};

const KEYS: usize = 30;

/// One machine for each node, and a last one with a web server as their origin.
struct Machines {
    cluster: Cluster,
    _origin: Child,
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
        let mut cluster = Cluster::start(0, &config, &["--files", &url]).await;
        let files = cluster.folder().join("origin");
        std::fs::create_dir(&files).unwrap();
        (0..KEYS).for_each(|key| std::fs::write(files.join(key.to_string()), key.to_string()).unwrap());
        let mut server = command_on(&network, nodes + 1);
        server.args(["python3", "-m", "http.server", "--bind", &origin]).current_dir(files);
        let _origin = server.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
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
        let machines = Self { cluster, _origin, network };
        eventually("the origin serves", async || machines.curl(1, &format!("{url}/0")).await == "0").await;
        for machine in 1..=nodes {
            eventually("all nodes serve", async || count(&machines.json(machine, "members").await, "serving") == nodes)
                .await;
        }
        Some(machines)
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
