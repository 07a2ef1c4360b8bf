//! Resolves and dials the seeds periodically.
//!
//! A member does this to heal partitions, and an observer to find members to follow. Lookups and dials run in their own
//! tasks, so an unresponsive DNS server or seed blocks nothing.

use std::{
    net::SocketAddr,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::{TryFutureExt, future::join_all};
use ractor::ActorRef;
use tracing::{info, warn};

use super::{Parts, message::Message};
use crate::{
    core::membership::{Explained, Member, MemberState, Obstacle, SeedStatus, Solitude},
    key::NodeName,
    net::{DialError, wire::HelloRefusal},
};

/// How often a node contacts seeds although it knows other members: this joins separate clusters.
const SEED_INTERVAL: Duration = Duration::from_secs(5);
/// How often an isolated node contacts its seeds, in gossip rounds.
const ISOLATED_SEED_TICKS: u32 = 2;

/// The tasks that are running.
#[derive(Debug, Default)]
pub(super) struct SeedDiscovery {
    /// Whether a task is resolving the seeds.
    resolving: bool,
    /// Whether a task is trying the seeds, which takes longer if they do not respond.
    trying: bool,
    solitude: Solitude,
}

impl SeedDiscovery {
    /// Looks up the seeds if it is due at the tick of this number.
    pub(super) fn seek(&mut self, parts: &Parts, ticks: u32, myself: &ActorRef<Message>) {
        let profile = &parts.context.config.profile;
        let every = if is_isolated(parts) {
            ISOLATED_SEED_TICKS
        } else {
            u32::try_from(SEED_INTERVAL.as_millis() / profile.gossip_interval.as_millis().max(1)).unwrap_or(1).max(1)
        };
        let seeds = parts.context.config.seeds.clone();
        if seeds.is_empty() || self.resolving || !(ticks == 1 || ticks.is_multiple_of(every)) {
            return;
        }
        self.resolving = true;
        let myself = myself.clone();
        let world = parts.context.world.clone();
        parts.context.spawn(async move {
            // Resolve concurrently, so that one slow lookup does not delay the others.
            let resolved = join_all(seeds.iter().map(|seed| world.resolve(seed).map_err(|error| error.to_string())));
            let _ = myself.send_message(Message::SeedsResolved(resolved.await));
        });
    }

    /// Stores the addresses of the seeds, and tries them unless a task already does. Returns the
    /// addresses of other nodes.
    pub(super) fn resolved(
        &mut self,
        parts: &Parts,
        myself: &ActorRef<Message>,
        mut resolved: Vec<Result<Vec<SocketAddr>, String>>,
    ) -> Vec<SocketAddr> {
        self.resolving = false;
        let own = parts.peers.net.advertise();
        for addresses in resolved.iter_mut().flatten() {
            // A name with both families would get two connections.
            let is_own_family = |address: &SocketAddr| address.is_ipv4() == own.is_ipv4();
            if addresses.iter().any(is_own_family) {
                addresses.retain(is_own_family);
            }
        }
        let others: Vec<SocketAddr> =
            resolved.iter().flatten().flatten().copied().filter(|address| *address != own).collect();
        if let Some(mut newcomer) = parts.lifecycle.newcomer() {
            newcomer.resolved(&parts.context.config.seeds, &resolved);
        }
        if parts.lifecycle.is_among_newcomers(&parts.lookup.view.load()) {
            for address in &others {
                parts.peers.net.dial_patiently(*address);
            }
        }
        if self.trying {
            return others;
        }
        self.trying = true;
        let node = parts.clone();
        let myself = myself.clone();
        parts.context.spawn(async move {
            let seeds = node.context.config.seeds.iter().zip(resolved);
            let seeds = join_all(seeds.map(|(seed, resolved)| try_seed(&node, seed, resolved))).await;
            let _ = myself.send_message(Message::SeedsTried(seeds));
        });
        others
    }

    /// Stores which seeds answered, and publishes it.
    pub(super) fn tried(&mut self, parts: &Parts, seeds: Vec<SeedStatus>) {
        self.trying = false;
        let is_alone = self.solitude.observe(parts.context.uptime(), &seeds);
        parts
            .lifecycle
            .is_sole_replica
            .store(is_alone && parts.context.services.announced.is_disposable, Ordering::Release);
        let before = parts.lifecycle.seeds.snapshot();
        let is_stopping = |member: &Member| {
            matches!(member.state, MemberState::Leaving | MemberState::Away)
                || (member.state == MemberState::Left && member.is_disposable())
        };
        let expected = parts.lookup.view.load().members().any(is_stopping);
        for (seed, before) in seeds.iter().zip(before.iter()).filter(|(seed, before)| seed != before && !seed.is_self())
        {
            match &seed.reason {
                // A member has announced that it will be back. It may refuse connections before it stops answering.
                Some(reason) if expected && *before != SeedStatus::untried(&seed.address) => {
                    info!(seed = %seed.address, %reason, "seed is unreachable")
                }
                Some(reason) => warn!(seed = %seed.address, %reason, "seed is unreachable"),
                None => info!(seed = %seed.address, was = before.reason, "seed is reachable"),
            }
        }
        if *before != seeds {
            parts.lifecycle.seeds.publish(Arc::new(seeds));
        }
    }
}

/// Returns whether no other member is known to be alive, or only newcomers that may not be the cluster.
pub(super) fn is_isolated(parts: &Parts) -> bool {
    let view = parts.lookup.view.load();
    view.alive().count() <= 1 || parts.lifecycle.is_among_newcomers(&view)
}

/// Connects to every address of a seed, or finds that it is connected.
async fn try_seed(parts: &Parts, seed: &str, resolved: Result<Vec<SocketAddr>, String>) -> SeedStatus {
    match resolved {
        Ok(addresses) => {
            let tried = addresses.into_iter().map(|address| try_address(parts, address));
            SeedStatus::tried(seed, &join_all(tried).await)
        }
        Err(error) => SeedStatus::unresolved(seed, &error),
    }
}

async fn try_address(parts: &Parts, address: SocketAddr) -> Result<(), Explained> {
    let net = &parts.peers.net;
    let own = net.advertise();
    let itself = (Obstacle::OwnAddress, SeedStatus::SELF_REASON.to_owned());
    if address == own {
        return Err(itself);
    }
    match net.peer(address, None).await {
        Ok(peer) => {
            note_answer(parts, address, &peer.name);
            Ok(())
        }
        // Its own name at its own address: the node has reached itself by another address.
        Err(DialError::Refused { refusal: HelloRefusal::NameInUse { at, .. }, .. }) if at == own => {
            note_answer(parts, address, &parts.context.name);
            Err(itself)
        }
        Err(DialError::Refused { refusal, .. }) => {
            let is_taken = matches!(refusal, HelloRefusal::NameInUse { .. });
            Err((if is_taken { Obstacle::NameInUse } else { Obstacle::Other }, format!("refused: {refusal}")))
        }
        Err(DialError::Unreachable { cause, reason, .. }) => Err((cause, reason)),
        Err(error) => Err((Obstacle::Other, error.to_string())),
    }
}

fn note_answer(parts: &Parts, address: SocketAddr, name: &NodeName) {
    if let Some(mut newcomer) = parts.lifecycle.newcomer() {
        newcomer.answered(address, name.clone());
    }
}
