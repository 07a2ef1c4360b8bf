//! A cluster of node processes, three by default.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    net::SocketAddr,
    path::Path,
    process::Stdio,
};

use crate::{
    Options,
    client::get,
    process::{Process, server},
};

const NODES: usize = 3;
/// The variable for a cluster of one node.
pub(crate) const ONE_NODE: (&str, &str) = ("DATAD_NODES", "1");

pub(crate) struct Cluster {
    pub(crate) process: Process,
    /// HTTP addresses by node name.
    nodes: BTreeMap<String, SocketAddr>,
}

impl Cluster {
    /// Starts the nodes with their data in `folder`, and waits until they are ready. `origin` is an option of `dev` and
    /// its value.
    pub(crate) fn start(folder: &Path, origin: [&str; 2], options: &Options) -> Self {
        Self::start_with(folder, origin, options, &[])
    }

    /// Like [`Cluster::start`], with further settings as environment variables.
    pub(crate) fn start_with(folder: &Path, origin: [&str; 2], options: &Options, variables: &[(&str, &str)]) -> Self {
        let [out, log] = ["cluster.out", "cluster.log"].map(|name| folder.join(name));
        let mut dev = server(&options.program);
        dev.envs(variables.iter().copied());
        dev.args(["dev", "--http=127.0.0.1:0", "--replicas=1"]).args(origin).arg("--data").arg(folder.join("data"));
        // Otherwise hot keys would be copied to the node that should forward them.
        dev.env("DATAD_HOT_RATE", "0");
        // Skip the handoff at shutdown.
        dev.env("DATAD_DRAIN_TIMEOUT", "0s");
        // Hide this cluster from commands in other terminals.
        dev.env("XDG_RUNTIME_DIR", folder);
        let [stdout, stderr] = [&out, &log].map(|file| File::create(file).unwrap());
        let mut process = Process::start(dev.stdin(Stdio::null()).stdout(stdout).stderr(stderr));
        let count = if variables.contains(&ONE_NODE) { 1 } else { NODES };
        let nodes = process.until(&log, || {
            let said = fs::read_to_string(&out).unwrap();
            Some(said.lines().filter_map(ready).collect()).filter(|nodes: &BTreeMap<_, _>| nodes.len() == count)
        });
        Self { process, nodes }
    }

    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.values().copied().collect()
    }

    /// Makes the cluster fetch a key, and returns the addresses of its holder and of another node.
    pub(crate) fn keep(&self, path: &str) -> (SocketAddr, SocketAddr) {
        let any = self.addresses()[0];
        get(any, path);
        let (head, _) = get(any, path);
        let served = head.lines().find_map(|line| line.strip_prefix("x-datad-node: ")).expect("a node names itself");
        let other = self.nodes.iter().find(|(name, _)| *name != served).expect("there are three");
        (self.nodes[served], *other.1)
    }
}

/// Parses a line `ready NAME http://ADDRESS pid PID`.
fn ready(line: &str) -> Option<(String, SocketAddr)> {
    let mut words = line.strip_prefix("ready ")?.split(' ');
    Some((words.next()?.to_owned(), words.next()?.split_once("://")?.1.parse().ok()?))
}
