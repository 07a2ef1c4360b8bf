//! Calls to a key that only the other node has, and to its actor.

use std::{net::SocketAddr, sync::Arc};

use anyhow::Context;
use datad_gossip::{
    Activation, Client, ClusterKey, Credentials, KeyActor, Node,
    config::{NodeConfig, Profile},
    key::Key,
    provider::{Handlers, Message},
    providers::Memory,
    ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort},
};

use crate::{Load, Way, answer_at};

const KEY: &str = "echo";

impl Message for Load {
    type Reply = Self;
    const NAME: &'static str = "echo";
}

/// Echoes each request.
struct Echo;

struct Order(Load, RpcReplyPort<Load>);

impl datad_gossip::ractor::Message for Order {}

impl Actor for Echo {
    type Msg = Order;
    type State = ();
    type Arguments = Activation<()>;

    async fn pre_start(&self, _: ActorRef<Order>, _: Activation<()>) -> Result<(), ActorProcessingErr> {
        Ok(())
    }

    async fn handle(
        &self,
        _: ActorRef<Order>,
        Order(load, reply): Order,
        (): &mut (),
    ) -> Result<(), ActorProcessingErr> {
        Ok(reply.send(load)?)
    }
}

impl KeyActor for Echo {
    type Request = Load;
    type Reply = Load;
    type Memory = ();
    const NAME: &'static str = "echo-actor";

    fn message(load: Load, reply: RpcReplyPort<Load>) -> Order {
        Order(load, reply)
    }
}

fn config(seeds: Vec<String>) -> NodeConfig {
    let listen = SocketAddr::from(([127, 0, 0, 1], 0));
    NodeConfig { listen, seeds, profile: Profile::local(), ..NodeConfig::default() }
}

pub(crate) async fn answer() -> anyhow::Result<()> {
    let (secret, memory) = (ClusterKey::generate(), Memory::default());
    memory.insert(Key::new(KEY)?, "data");
    let builder = Node::builder("holder".parse()?).config(config(Vec::new())).provider(Arc::new(memory));
    let builder = builder.handlers(Handlers::new().on(|_key, load: Load| async { Ok(load) })).actor(|| Echo);
    let node = builder.credentials(Credentials::ClusterKey(secret.clone())).start().await?;
    answer_at(format!("{} {}", node.address(), secret.to_text())).await
}

/// Joins as an observer: it calls as a node does, and no key or actor moves to it.
pub(crate) async fn connect(address: &str) -> anyhow::Result<Vec<Way>> {
    let (address, secret) = address.split_once(' ').context("an address and a key")?;
    let credentials = Credentials::ClusterKey(ClusterKey::parse(secret)?);
    let client = Client::join("caller".parse()?, credentials, config(vec![address.to_owned()])).await?;
    let key = Key::new(KEY)?;
    let actor = client.actor::<Echo>(&key);
    let call = move |load| {
        let (client, key) = (client.clone(), key.clone());
        Box::pin(async move { Ok(client.call(&key, load).await?) }) as _
    };
    let ask = move |load| {
        let actor = actor.clone();
        Box::pin(async move { Ok(actor.ask(load).await?) }) as _
    };
    Ok(vec![
        Way { name: "datad-gossip, `call`", call: Arc::new(call) },
        Way { name: "datad-gossip, `actor`", call: Arc::new(ask) },
    ])
}
