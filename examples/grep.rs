//! Searches git repositories on the nodes that mirror them. Three nodes run in this process; a holder of each
//! repository runs `git grep` and returns only the matches.
//!
//! ```sh
//! cargo run --no-default-features --features git --example grep -- 'https://{key}.git' Hello github.com/octocat/Hello-World github.com/octocat/Spoon-Knife
//! ```

use std::sync::Arc;

use anyhow::{Context, ensure};
use datad_gossip::{
    Client, ClusterKey, Credentials, Node,
    config::{NodeConfig, Profile},
    key::{Key, NodeName},
    provider::{Handlers, Message},
    providers::{Git, GitConfig},
};
use futures::StreamExt;
use serde::{Deserialize, Serialize};
use tokio::process::Command;

/// Requests the lines that contain this text.
#[derive(Serialize, Deserialize)]
struct Grep {
    text: String,
}

impl Message for Grep {
    /// The node that searched, and its matches.
    type Reply = (NodeName, String);
    const NAME: &'static str = "grep";
    /// A search is idempotent, so it may fail over to another node.
    const REPEATABLE: bool = true;
}

/// Handles [`Grep`] using one node's mirrors.
fn handlers(node: &NodeName, git: &Arc<Git>) -> Handlers {
    let (node, git) = (node.clone(), git.clone());
    Handlers::new().on(move |key: Key, Grep { text }| {
        let (node, mirror) = (node.clone(), git.path_of(&key));
        async move {
            let mut search = Command::new("git");
            search.arg("--git-dir").arg(mirror).args(["grep", "-I", "--fixed-strings", "-e", &text, "HEAD"]);
            // Cancelling the call kills the search.
            let output = search.kill_on_drop(true).output().await?;
            match output.status.code() {
                // Exit status 1 means no match.
                Some(0 | 1) => Ok((node, String::from_utf8_lossy(&output.stdout).into_owned())),
                _ => Err(String::from_utf8_lossy(&output.stderr).into()),
            }
        }
    })
}

/// Mirrors `repositories` on a cluster, and searches all of them.
pub(crate) async fn search(template: &str, text: &str, repositories: &[String]) -> anyhow::Result<Vec<String>> {
    let (folder, secret) = (tempfile::tempdir()?, ClusterKey::generate());
    let mut nodes: Vec<Node> = Vec::new();
    for number in 1..=3 {
        let name = NodeName::new(format!("node-{number}"))?;
        let git = Arc::new(Git::open(GitConfig::new(template, folder.path().join(name.as_str())))?);
        let seeds = nodes.iter().map(|node| node.address().to_string()).collect();
        let listen = "127.0.0.1:0".parse()?;
        let config = NodeConfig { listen, seeds, profile: Profile::local(), ..NodeConfig::default() };
        let builder = Node::builder(name.clone()).config(config).handlers(handlers(&name, &git));
        nodes.push(builder.provider(git).credentials(Credentials::ClusterKey(secret.clone())).start().await?);
    }
    let client: Client = nodes[0].client();
    client.view_when(|view| view.ring().nodes().len() == 3).await;
    for repository in repositories {
        client.update(&Key::new(repository.as_str())?).await?;
    }
    let mut found = Vec::new();
    let mut replies = client.map("", None, Grep { text: text.to_owned() })?;
    while let Some((key, reply)) = replies.next().await {
        let (node, lines) = reply?;
        found.extend(lines.lines().map(|line| format!("{key} on {node}: {}", line.trim_start_matches("HEAD:"))));
    }
    for node in nodes {
        node.shutdown().await;
    }
    Ok(found)
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut arguments = std::env::args().skip(1);
    let template = arguments.next().context("missing argument: the URL template, such as https://{key}.git")?;
    let text = arguments.next().context("missing argument: the search text")?;
    let repositories: Vec<String> = arguments.collect();
    ensure!(!repositories.is_empty(), "missing arguments: repositories, such as github.com/octocat/Hello-World");
    for line in search(&template, &text, &repositories).await? {
        println!("{line}");
    }
    Ok(())
}
