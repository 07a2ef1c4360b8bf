//! Calls to a remote actor of `kameo`.

use std::{sync::Arc, time::Duration};

use anyhow::Context as _;
use futures::StreamExt;
use kameo::{
    Actor, RemoteActor,
    actor::{RemoteActorRef, Spawn},
    message::{Context, Message},
    remote::{Behaviour, messaging},
    remote_message,
};
use libp2p::{Multiaddr, Swarm, SwarmBuilder, noise, swarm::SwarmEvent, tcp, yamux};

use crate::{Load, Way, answer_at, found};

/// The name by which the other process finds the actor.
const NAME: &str = "echo";

/// Echoes each request.
#[derive(Actor, RemoteActor)]
struct Echo;

#[remote_message]
impl Message<Load> for Echo {
    type Reply = Load;

    async fn handle(&mut self, load: Load, _: &mut Context<Self, Load>) -> Load {
        load
    }
}

/// Builds the swarm of `kameo::remote::bootstrap`, without mDNS.
fn swarm() -> anyhow::Result<Swarm<Behaviour>> {
    let builder = SwarmBuilder::with_new_identity().with_tokio();
    let builder = builder.with_tcp(tcp::Config::default(), noise::Config::new, yamux::Config::default)?;
    let builder =
        builder.with_behaviour(|key| Behaviour::new(key.public().to_peer_id(), messaging::Config::default()))?;
    // The connection must stay open while the other systems run.
    let mut swarm =
        builder.with_swarm_config(|config| config.with_idle_connection_timeout(Duration::from_secs(3600))).build();
    swarm.behaviour().try_init_global()?;
    swarm.listen_on("/ip4/127.0.0.1/tcp/0".parse()?)?;
    Ok(swarm)
}

pub(crate) async fn answer() -> anyhow::Result<()> {
    let mut swarm = swarm()?;
    let address = loop {
        if let SwarmEvent::NewListenAddr { address, .. } = swarm.select_next_some().await {
            break address;
        }
    };
    let peer = *swarm.local_peer_id();
    tokio::spawn(swarm.for_each(|_| async {}));
    Echo::spawn(Echo).register(NAME).await?;
    answer_at(format!("{peer} {address}")).await
}

pub(crate) async fn connect(address: &str) -> anyhow::Result<Way> {
    let (peer, address) = address.split_once(' ').context("a name and an address")?;
    let mut swarm = swarm()?;
    let address: Multiaddr = address.parse()?;
    swarm.add_peer_address(peer.parse()?, address.clone());
    swarm.dial(address)?;
    tokio::spawn(swarm.for_each(|_| async {}));
    let actor = found(async || RemoteActorRef::<Echo>::lookup(NAME).await.ok().flatten()).await?;
    let call = move |load| {
        let actor = actor.clone();
        Box::pin(async move { Ok(actor.ask(&load).await?) }) as _
    };
    Ok(Way { name: "kameo", call: Arc::new(call) })
}
