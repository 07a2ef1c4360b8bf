//! Calls to the actors of `ractor`, from another node of `ractor_cluster` or from their own process.

use std::net::{Ipv4Addr, TcpListener};

use anyhow::bail;
use ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort, pg, rpc::CallResult};
use ractor_cluster::{NodeServer, NodeServerMessage, RactorClusterMessage, client_connect, node::NodeConnectionMode};

use crate::{ACTORS, Load, Way, answer_at, found};

/// The group by which the other node finds the actors.
const GROUP: &str = "echo";

/// Echoes each request.
struct Echo;

#[derive(RactorClusterMessage)]
enum Order {
    #[rpc]
    Number(u64, RpcReplyPort<u64>),
    #[rpc]
    Text(String, RpcReplyPort<String>),
}

impl Actor for Echo {
    type Msg = Order;
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<Order>, (): ()) -> Result<(), ActorProcessingErr> {
        Ok(())
    }

    async fn handle(&self, _: ActorRef<Order>, order: Order, (): &mut ()) -> Result<(), ActorProcessingErr> {
        match order {
            Order::Number(number, reply) => reply.send(number)?,
            Order::Text(text, reply) => reply.send(text)?,
        }
        Ok(())
    }
}

/// Starts a node, and returns its port too.
async fn node(name: &str) -> anyhow::Result<(ActorRef<NodeServerMessage>, u16)> {
    // The node does not report its port, so choose a free one for it.
    let port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port();
    let (name, host) = (name.to_owned(), "localhost".to_owned());
    let server = NodeServer::new(port, "cookie".to_owned(), name, host, None, Some(NodeConnectionMode::Isolated));
    let (node, _) = Actor::spawn(None, server.with_listen_addr(Ipv4Addr::LOCALHOST.into()), ()).await?;
    Ok((node, port))
}

async fn spawn_all() -> anyhow::Result<Vec<ActorRef<Order>>> {
    let mut actors = Vec::new();
    for _ in 0..ACTORS {
        actors.push(Actor::spawn(None, Echo, ()).await?.0);
    }
    Ok(actors)
}

pub(crate) async fn answer() -> anyhow::Result<()> {
    pg::join(GROUP.to_owned(), spawn_all().await?.iter().map(|actor| actor.get_cell()).collect());
    let (_node, port) = node("holder").await?;
    answer_at(format!("127.0.0.1:{port}")).await
}

fn replied<R>(result: CallResult<R>) -> anyhow::Result<R> {
    match result {
        CallResult::Success(reply) => Ok(reply),
        CallResult::Timeout | CallResult::SenderError => bail!("no reply"),
    }
}

pub(crate) async fn connect(address: &str) -> anyhow::Result<Way> {
    let (node, _) = node("caller").await?;
    client_connect(&node, address).await?;
    let members = found(async || Some(pg::get_members(&GROUP.to_owned())).filter(|all| all.len() == ACTORS)).await?;
    Ok(way("ractor_cluster", members.into_iter().map(ActorRef::from).collect()))
}

pub(crate) async fn local() -> anyhow::Result<Way> {
    Ok(way("ractor", spawn_all().await?))
}

fn way(name: &'static str, actors: Vec<ActorRef<Order>>) -> Way {
    Way::new(name, move |actor, load| {
        let actor = actors[actor].clone();
        async move {
            Ok(match load {
                Load::Number(number) => {
                    Load::Number(replied(actor.call(|reply| Order::Number(number, reply), None).await?)?)
                }
                Load::Text(text) => Load::Text(replied(actor.call(|reply| Order::Text(text, reply), None).await?)?),
                Load::Bytes(_) | Load::Items(_) | Load::Large(_) => bail!("ractor gets only numbers and texts"),
            })
        }
    })
}
