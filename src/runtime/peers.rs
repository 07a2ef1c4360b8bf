//! The other nodes, by name.

use std::{
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt, stream::FuturesUnordered};
use http::{Request, Response};
use http_body::Frame;
use http_body_util::BodyExt;

use super::{context::Context, lookup::Lookup, zone_bytes::ZoneBytes};
use crate::{
    core::membership::Obstacle,
    key::{Key, NodeName},
    net::{
        DialError, ExchangeError, Net, Peer,
        wire::{Purpose, calls::Reaches},
    },
    provider::{self, Body},
    util::{single_flight::SingleFlight, ttl_map::TtlMap},
};

/// How long the result of a search for a relay is reused. A search costs one call to each member.
const RELAY_TTL: Duration = Duration::from_secs(1);
const RELAYS_MAX: usize = 1_024;

/// Connections to live members.
pub(crate) struct Peers {
    pub(crate) net: Arc<Net>,
    pub(crate) zone_bytes: ZoneBytes,
    context: Arc<Context>,
    lookup: Arc<Lookup>,
    /// The relay for each unreachable member.
    relays: Mutex<TtlMap<NodeName, Option<NodeName>>>,
    searches: SingleFlight<NodeName, Option<NodeName>>,
}

impl Peers {
    pub(crate) fn new(context: Arc<Context>, net: Arc<Net>, lookup: Arc<Lookup>) -> Self {
        Self {
            net,
            zone_bytes: ZoneBytes::default(),
            context,
            lookup,
            relays: Mutex::new(TtlMap::new(RELAYS_MAX)),
            searches: SingleFlight::default(),
        }
    }

    /// A connection to the live member of that name.
    ///
    /// # Errors
    /// No live member has the name, or it cannot be reached.
    pub(crate) async fn peer(&self, name: &NodeName) -> Result<Arc<Peer>, DialError> {
        let view = self.lookup.view.snapshot();
        let address = view.member(name).filter(|member| member.state.is_alive()).map(|member| member.address);
        let unknown = || DialError::Unreachable {
            cause: Obstacle::Other,
            address: SocketAddr::from(([0, 0, 0, 0], 0)),
            reason: format!("{name} is not a live member"),
        };
        self.net.peer(address.ok_or_else(unknown)?, Some(name)).await
    }

    /// Returns the connection to a live member, if calls to actors and caches need not wait for a dial.
    pub(crate) fn for_calls(&self, name: &NodeName) -> Option<Arc<Peer>> {
        let address = self.lookup.view.load().member(name).filter(|member| member.state.is_alive())?.address;
        self.net.last_connection(address).filter(|peer| peer.name == *name && peer.takes_calls())
    }

    /// Like [`Peers::peer`], but fails at once if the last dial has failed and a relay reaches the member. The next dial goes on.
    pub(crate) async fn peer_unless_cut(&self, name: &NodeName) -> Result<Arc<Peer>, DialError> {
        let cut = async {
            let address = self.lookup.view.load().member(name)?.address;
            let (cause, reason) = self.net.failures.last(address)?;
            Box::pin(self.find_relay(name)).await?;
            Some(DialError::Unreachable { address, cause, reason })
        };
        tokio::select! {
            biased;
            peer = self.peer(name) => peer,
            Some(error) = cut => Err(error),
        }
    }

    /// Sends a data request to `peer`. If this node has a zone, the response's bytes are counted by the peer's zone.
    pub(crate) async fn exchange(
        &self,
        peer: &Peer,
        key: &Key,
        purpose: Purpose,
        request: Request<Body>,
    ) -> Result<Response<Body>, ExchangeError> {
        let counter = self.zone_counter(&peer.name, &purpose);
        let response = peer.exchange(key, purpose, request).await?;
        let Some(counter) = counter else { return Ok(response) };
        let count = move |frame: &Frame<Bytes>| {
            counter.fetch_add(frame.data_ref().map_or(0, Bytes::len) as u64, Ordering::Relaxed);
        };
        Ok(response.map(|body| provider::body(body.inspect_frame(count))))
    }

    /// Returns the counter for the bytes from `peer`, if this node has a zone.
    pub(crate) fn zone_counter(&self, peer: &NodeName, purpose: &Purpose) -> Option<Arc<AtomicU64>> {
        let own = self.context.config.zone.as_ref()?;
        Some(self.zone_bytes.counter(self.lookup.view.load().zone_of(peer), own, purpose))
    }

    /// Returns whether this node has an open connection to that live member.
    pub(crate) fn is_connected(&self, name: &NodeName) -> bool {
        let view = self.lookup.view.load();
        view.member(name).is_some_and(|member| member.state.is_alive() && self.net.is_connected(member.address))
    }

    /// Returns the connected members that might relay to `target`.
    pub(crate) fn possible_relays(&self, target: &NodeName) -> Vec<NodeName> {
        let view = self.lookup.view.load();
        let others = view
            .alive()
            .filter(|member| member.name != self.context.name && member.name != *target && !member.observer);
        others.filter(|member| self.net.is_connected(member.address)).map(|member| member.name.clone()).collect()
    }

    /// Returns a connected member that reports a connection to `target`.
    pub(crate) async fn find_relay(&self, target: &NodeName) -> Option<NodeName> {
        let relays = || self.relays.lock().expect("no panic under this lock");
        if let Some(cached) = relays().get(target, self.context.uptime()) {
            return cached.clone();
        }
        let search = Box::pin(async {
            let replies: FuturesUnordered<_> =
                self.possible_relays(target).into_iter().map(|relay| self.confirm_relay(relay, target)).collect();
            let found = replies.filter_map(std::future::ready).next().await;
            relays().insert(target.clone(), found.clone(), self.context.uptime(), RELAY_TTL);
            found
        });
        self.searches.join_running(target, search).await
    }

    async fn confirm_relay(&self, relay: NodeName, target: &NodeName) -> Option<NodeName> {
        let peer = self.peer(&relay).await.ok()?;
        let timeout = self.context.config.profile.hedge_after;
        peer.call(Reaches { node: target.clone() }, timeout).await.ok()?.then_some(relay)
    }
}
