//! Connects hundreds of observers, and shows that gossip stays small and that another node can still join.
//!
//! ```sh
//! cargo run --release --example observers -- 900          # they come and go
//! cargo run --release --example observers -- 900 stay     # they are all there at once
//! ```

use std::{sync::Arc, time::Duration};

use anyhow::{Context, ensure};
use datad_gossip::{
    Client, ClusterKey, Credentials, Node,
    config::{NodeConfig, Profile},
    key::{Key, NodeName},
    providers::Memory,
};
use tokio::task::JoinSet;

/// The number of observers that join together.
const BATCH: usize = 20;
/// How long a join may take.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let total: usize = std::env::args().nth(1).context("missing argument: the number of observers")?.parse()?;
    let stay = std::env::args().nth(2).is_some_and(|word| word == "stay");
    let mut staying = Vec::new();
    let secret = ClusterKey::generate();
    let a = start("a", &secret, Vec::new()).await?;
    let seeds = vec![a.address().to_string()];
    let _b = start("b", &secret, seeds.clone()).await?;
    for batch in 0..total.div_ceil(BATCH) {
        let mut observers = JoinSet::new();
        for number in batch * BATCH..(batch + 1) * BATCH {
            let name = NodeName::new(format!("observer-{number:05}-{}", "x".repeat(45)))?;
            let (credentials, config) = (Credentials::ClusterKey(secret.clone()), config(seeds.clone()));
            observers.spawn(async move { anyhow::Ok(Client::join(name, credentials, config).await?) });
        }
        while let Some(joined) = observers.join_next().await {
            let observer = joined??;
            if stay { staying.push(observer) } else { observer.leave().await }
        }
        let status = a.client().status().await;
        if batch % 5 == 4 {
            let (identities, largest) = (status.gossip_identities, status.gossip_largest);
            println!(
                "{} observers: {identities} identities in gossip, largest message {largest} bytes; {} follow \
                 this member",
                (batch + 1) * BATCH,
                status.observers,
            );
        }
        ensure!(status.gossip_largest < 65_507, "a gossip message was too long");
    }
    let c = tokio::time::timeout(JOIN_TIMEOUT, start("c", &secret, seeds))
        .await
        .context("the third node did not join")??;
    tokio::time::timeout(JOIN_TIMEOUT, c.client().view_when(|view| view.ring().nodes().len() == 3)).await?;
    println!("a third node has joined and sees all members");
    Ok(())
}

fn config(seeds: Vec<String>) -> NodeConfig {
    let listen = std::net::SocketAddr::from(([127, 0, 0, 1], 0));
    NodeConfig { listen, seeds, profile: Profile::local(), ..NodeConfig::default() }
}

async fn start(name: &str, secret: &ClusterKey, seeds: Vec<String>) -> anyhow::Result<Node> {
    let memory = Memory::new(|key: Key| async move { Ok(format!("value of {key}").into()) });
    let builder = Node::builder(NodeName::new(name)?).credentials(Credentials::ClusterKey(secret.clone()));
    Ok(builder.config(config(seeds)).provider(Arc::new(memory)).start().await?)
}
