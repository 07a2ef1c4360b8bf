//! Actors that are written as methods. `sim/tests/app/methods.rs` checks them under faults.

mod compiler;
mod durable;
mod exact_values;
mod in_memory;
mod instances;
mod passed_refusals;
mod signatures;
mod stored;
mod versions;

use datad_gossip::{Client, NodeBuilder, durable_actors::PendingMessage, testing::Cluster};

use crate::{common::eventually, counter::patient};

async fn start(nodes: usize, setup: impl Fn(NodeBuilder) -> NodeBuilder + Send + Sync + 'static) -> Cluster {
    Cluster::with_config(nodes, patient(), move |_, node| setup(node)).await.unwrap()
}

/// Waits until the first message to a `D` has been retried, and returns it.
async fn retried<D: datad_gossip::Durable>(client: &Client) -> PendingMessage {
    let first = async || client.durable_actors::<D>().pending(None).await.unwrap().items.remove(0);
    eventually("the message is retried", || async { first().await.failures >= 2 }).await;
    first().await
}
