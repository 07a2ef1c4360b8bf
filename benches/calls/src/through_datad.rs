//! Calls to actors in memory and to durable ones, from another process or from their own node.

use std::{net::SocketAddr, sync::LazyLock};

use anyhow::{Context, ensure};
use bytes::Bytes;
use datad_gossip::{
    Client, ClusterKey, Credentials, Node, actor, config::NodeConfig, durable, durable_actors::MemoryStore,
};
use serde::{Deserialize, Serialize};

use crate::{Form, Item, LARGE_BYTES, Load, Way, answer_at, items};

static LARGE_ITEMS: LazyLock<Vec<Item>> = LazyLock::new(|| items(LARGE_BYTES));

/// Defines an actor type that counts its calls and echoes their payloads, and a function that returns the `Way` to call it.
macro_rules! echo {
    ($kind:ident, $type:ident, $name:literal, $way:ident) => {
        #[derive(Default, Serialize, Deserialize)]
        struct $type {
            calls: u64,
        }

        #[$kind(name = $name, id = usize)]
        impl $type {
            async fn number(&mut self, number: u64) -> u64 {
                self.calls += 1;
                number
            }

            async fn text(&mut self, text: String) -> String {
                self.calls += 1;
                text
            }

            async fn bytes(&mut self, bytes: Bytes) -> Bytes {
                self.calls += 1;
                bytes
            }

            async fn items(&mut self, items: Vec<Item>) -> Vec<Item> {
                self.calls += 1;
                items
            }

            async fn large_text(&mut self) -> String {
                self.calls += 1;
                "x".repeat(LARGE_BYTES)
            }

            async fn large_bytes(&mut self) -> Bytes {
                self.calls += 1;
                vec![1; LARGE_BYTES].into()
            }

            async fn large_items(&mut self) -> Vec<Item> {
                self.calls += 1;
                LARGE_ITEMS.clone()
            }
        }

        fn $way(client: Client) -> Way {
            Way::new(concat!("`#[", stringify!($kind), "]`"), move |actor, load| {
                let echo = $type::at(&client, &actor);
                async move {
                    Ok(match load {
                        Load::Number(number) => Load::Number(echo.number(number).await?),
                        Load::Text(text) => Load::Text(echo.text(text).await?),
                        Load::Bytes(bytes) => Load::Bytes(echo.bytes(bytes).await?),
                        Load::Items(items) => Load::Items(echo.items(items).await?),
                        Load::Large(form) => {
                            let is_whole = match form {
                                Form::Text => echo.large_text().await?.len() == LARGE_BYTES,
                                Form::Bytes => echo.large_bytes().await?.len() == LARGE_BYTES,
                                Form::Structs => echo.large_items().await? == *LARGE_ITEMS,
                            };
                            ensure!(is_whole, "it got back something else");
                            load
                        }
                    })
                }
            })
        }
    };
}

echo!(actor, Echo, "echo", in_memory);
echo!(durable, DurableEcho, "durable-echo", durable);

fn config(seeds: Vec<String>) -> NodeConfig {
    NodeConfig { listen: SocketAddr::from(([127, 0, 0, 1], 0)), seeds, ..NodeConfig::default() }
}

fn ways(client: Client) -> Vec<Way> {
    vec![in_memory(client.clone()), durable(client)]
}

async fn host(secret: ClusterKey) -> anyhow::Result<Node> {
    let builder = Node::builder("host".parse()?).config(config(Vec::new()));
    let builder = builder.in_memory::<Echo>().durable::<DurableEcho>(MemoryStore::default());
    Ok(builder.credentials(Credentials::ClusterKey(secret)).start().await?)
}

pub(crate) async fn answer() -> anyhow::Result<()> {
    let secret = ClusterKey::generate();
    let node = host(secret.clone()).await?;
    answer_at(format!("{} {}", node.address(), secret.to_text())).await
}

/// Joins as an observer: it calls as a node does, and no actor moves to it.
pub(crate) async fn connect(address: &str) -> anyhow::Result<Vec<Way>> {
    let (address, secret) = address.split_once(' ').context("an address and a key")?;
    let credentials = Credentials::ClusterKey(ClusterKey::parse(secret)?);
    Ok(ways(Client::join("caller".parse()?, credentials, config(vec![address.to_owned()])).await?))
}

/// Starts a node in this process.
pub(crate) async fn local() -> anyhow::Result<(Node, Vec<Way>)> {
    let node = host(ClusterKey::generate()).await?;
    let ways = ways(node.client());
    Ok((node, ways))
}
