//! A cluster-wide quota. Each client gets ten uses, counted by one actor no matter which node receives the request.
//! When that actor's node stops, the count moves to another node.
//!
//! ```sh
//! cargo run --no-default-features --example allowance
//! ```

use datad_gossip::{
    Activation, ClusterKey, Credentials, KeyActor, MessageError, Node,
    config::{NodeConfig, Profile},
    key::{Key, NodeName},
    ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort},
};

const ALLOWED: u32 = 10;

/// Tracks one client's remaining quota.
struct Allowance {
    node: NodeName,
}

enum Order {
    Spend(RpcReplyPort<(NodeName, Option<u32>)>),
    HandOver(RpcReplyPort<u32>),
}

impl datad_gossip::ractor::Message for Order {}

impl Actor for Allowance {
    type Msg = Order;
    type State = u32;
    type Arguments = Activation<u32>;

    async fn pre_start(&self, _: ActorRef<Order>, activation: Activation<u32>) -> Result<u32, ActorProcessingErr> {
        Ok(activation.memory.unwrap_or(ALLOWED))
    }

    async fn handle(&self, _: ActorRef<Order>, order: Order, left: &mut u32) -> Result<(), ActorProcessingErr> {
        match order {
            Order::Spend(reply) => {
                let spent = left.checked_sub(1);
                *left = spent.unwrap_or(0);
                let _ = reply.send((self.node.clone(), spent));
            }
            Order::HandOver(reply) => {
                let _ = reply.send(*left);
            }
        }
        Ok(())
    }
}

impl KeyActor for Allowance {
    type Request = ();
    /// The actor's node and the remaining quota, or `None` if it is exhausted.
    type Reply = (NodeName, Option<u32>);
    type Memory = u32;
    const NAME: &'static str = "allowance";

    fn message((): (), reply: RpcReplyPort<Self::Reply>) -> Order {
        Order::Spend(reply)
    }

    fn hand_over(reply: RpcReplyPort<u32>) -> Option<Order> {
        Some(Order::HandOver(reply))
    }
}

/// Spends once through each node, stops the actor's node, then spends the rest through the others.
pub(crate) async fn spend_all(client: &str) -> anyhow::Result<Vec<(NodeName, Option<u32>)>> {
    let secret = ClusterKey::generate();
    let mut nodes: Vec<Node> = Vec::new();
    for number in 1..=3 {
        let name = NodeName::new(format!("node-{number}"))?;
        let seeds = nodes.iter().map(|node| node.address().to_string()).collect();
        let listen = "127.0.0.1:0".parse()?;
        let config = NodeConfig { listen, seeds, profile: Profile::local(), ..NodeConfig::default() };
        let builder = Node::builder(name.clone()).config(config);
        let builder = builder.actor(move || Allowance { node: name.clone() });
        nodes.push(builder.credentials(Credentials::ClusterKey(secret.clone())).start().await?);
    }
    for node in &nodes {
        node.client().view_when(|view| view.ring().nodes().len() == 3).await;
    }
    let (key, mut counted) = (Key::new(client)?, Vec::new());
    for node in &nodes {
        counted.push(node.client().actor::<Allowance>(&key).ask(()).await?);
    }
    let place = nodes.iter().position(|node| *node.name() == counted[0].0).expect("one of them has counted");
    nodes.remove(place).shutdown().await;
    for node in nodes.iter().cycle() {
        let reply: Result<_, MessageError> = node.client().actor::<Allowance>(&key).ask(()).await;
        counted.push(reply?);
        if counted.last().is_some_and(|(_, left)| left.is_none()) {
            break;
        }
    }
    for node in nodes {
        node.shutdown().await;
    }
    Ok(counted)
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    for (node, left) in spend_all("client/anna").await? {
        match left {
            Some(left) => println!("{node}: allowed, {left} left"),
            None => println!("{node}: no"),
        }
    }
    Ok(())
}
