//! The membership of a node that only consumes: it follows the view of a few members instead of
//! gossiping.
//!
//! ```text
//!   seeds, later any live member --StreamHeader::Watch--> all that it sees, then the changes
//!        two of them at a time                                |
//!                        followed.rs: as one --> roster (pure) --View--> all actors, lock-free
//! ```
//!
//! So thousands of observers cost the members a stream each, and gossip nothing. This actor
//! replaces [`super::actor::Membership`], with the same messages, the same supervisor and the same
//! outputs. Invariants: the members do not list an observer; a node that one of the followed
//! members sees alive is alive; while none can be followed for [`LOST_ROUNDS`], no member counts as
//! alive, and the seeds are tried again.

use std::{collections::BTreeMap, net::SocketAddr, pin::pin, sync::Arc, time::Duration};

use futures::StreamExt;
use ractor::{Actor, ActorProcessingErr, ActorRef};
use rand::{rngs::StdRng, seq::IndexedRandom};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, info};

use super::{
    Parts,
    departed::{self, DepartedSync},
    local_view::LocalView,
    message::Message,
    seed_discovery::SeedDiscovery,
};
use crate::{
    core::membership::{ANNOUNCE_INTERVAL, NodeInfo, RemoveError},
    key::NodeName,
    net::{CallError, Net},
    operations::observer_feed::{FeedState, merge},
    runtime::{gossip::SharedMark, ports::membership::Request},
    util::ticks,
};

/// Members that an observer follows at once: one may be cut off from the others, or die.
const FOLLOWED: usize = 2;
/// Rounds of gossip without a member to follow after which no member counts as alive.
const LOST_ROUNDS: u32 = 15;
/// Gossip rounds between comparisons of the lists of departed members. It is long because there may be thousands of
/// observers.
const GONE_TICKS: u32 = 100;
/// The idle timeout of a feed. A member sends its clock every [`ANNOUNCE_INTERVAL`].
const FEED_IDLE_TIMEOUT: Duration = ANNOUNCE_INTERVAL.saturating_mul(4);

pub(crate) struct Arguments {
    pub(crate) parts: Parts,
    pub(crate) incarnation: u64,
    pub(crate) facts: NodeInfo,
    pub(crate) mark: Arc<SharedMark>,
}

pub(crate) struct Observer;

pub(crate) struct State {
    local_view: LocalView,
    rng: StdRng,
    ticks: u32,
    seed_discovery: SeedDiscovery,
    departed: DepartedSync,
    /// Addresses of the seeds, as last resolved.
    seeds: Vec<SocketAddr>,
    followed: BTreeMap<SocketAddr, Followed>,
    /// The merged view of the followed members.
    seen: FeedState,
    /// Rounds since a followed member last sent anything.
    lost: u32,
}

/// A member that this observer follows, or is about to.
struct Followed {
    told: watch::Receiver<Option<FeedState>>,
    task: AbortOnDropHandle<()>,
}

impl Actor for Observer {
    type Msg = Message;
    type State = State;
    type Arguments = Arguments;

    async fn pre_start(&self, myself: ActorRef<Message>, args: Arguments) -> Result<State, ActorProcessingErr> {
        let Arguments { parts, incarnation, facts, mark } = args;
        ticks::send_every(&myself, parts.context.config.profile.gossip_interval, || Message::Tick);
        let rng = parts.context.rng();
        let mut state = State {
            local_view: LocalView::new(parts, incarnation, facts, mark),
            rng,
            ticks: 0,
            seed_discovery: SeedDiscovery::default(),
            departed: DepartedSync::default(),
            seeds: Vec::new(),
            followed: BTreeMap::new(),
            seen: FeedState::default(),
            lost: 0,
        };
        state.poll();
        Ok(state)
    }

    async fn handle(
        &self,
        myself: ActorRef<Message>,
        message: Message,
        state: &mut State,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            Message::Tick => {
                state.local_view.parts.lifecycle.check_incarnation(state.local_view.incarnation)?;
                state.tick(&myself);
            }
            Message::Asked(asked) => state.asked(asked.open()),
            Message::SeedsResolved(resolved) => {
                state.seeds = state.seed_discovery.resolved(&state.local_view.parts, &myself, resolved);
                state.follow_more();
            }
            Message::SeedsTried(seeds) => state.seed_discovery.tried(&state.local_view.parts, seeds),
            Message::GoneHeard(heard) => state.departed.heard(&mut state.local_view, heard),
        }
        Ok(())
    }
}

impl State {
    fn asked(&mut self, request: Request) {
        match request {
            Request::Announce(announced) => {
                if self.local_view.announce(announced) {
                    self.poll();
                }
            }
            // No member keeps state of an observer.
            Request::Leave { reply, .. } => drop(reply.send(())),
            Request::TellGone(reply) => drop(reply.send(departed::told(&self.local_view))),
            Request::Remove { name, reply } => drop(reply.send(Err(RemoveError::Observer(name)))),
            Request::LoadChanged => {}
        }
    }

    fn tick(&mut self, myself: &ActorRef<Message>) {
        self.ticks = self.ticks.wrapping_add(1);
        self.followed.retain(|_, followed| !followed.task.is_finished());
        self.seed_discovery.seek(&self.local_view.parts, self.ticks, myself);
        self.follow_more();
        self.departed.ask(&self.local_view, self.ticks, GONE_TICKS, &mut self.rng, myself);
        self.local_view.refresh_facts();
        self.poll();
    }

    /// Applies the current view of the followed members.
    fn poll(&mut self) {
        let told: Vec<_> = self.followed.values().map(|followed| followed.told.borrow()).collect();
        if told.iter().any(|told| told.is_some()) {
            self.seen = merge(told.iter().filter_map(|told| told.as_ref()));
            self.lost = 0;
        } else if self.lost < LOST_ROUNDS {
            self.lost += 1;
        } else {
            self.seen = std::mem::take(&mut self.seen).lost();
        }
        self.local_view.take_in(self.seen.clone().into());
    }

    /// Follows further members until there are [`FOLLOWED`] of them: live members, or seeds while
    /// no member is known.
    fn follow_more(&mut self) {
        let view = self.local_view.parts.lookup.view.snapshot();
        let me = &self.local_view.parts.context.name;
        let members = view.alive().filter(|member| member.name != *me && !member.observer);
        let mut candidates: Vec<SocketAddr> = members.map(|member| member.address).collect();
        if candidates.is_empty() {
            candidates.clone_from(&self.seeds);
        }
        candidates.retain(|address| !self.followed.contains_key(address));
        let wanted = FOLLOWED.saturating_sub(self.followed.len());
        for address in candidates.sample(&mut self.rng, wanted).copied() {
            let (send, told) = watch::channel(None);
            let net = self.local_view.parts.peers.net.clone();
            let expected = view.alive().find(|member| member.address == address).map(|member| member.name.clone());
            let task = self.local_view.parts.context.tasks.spawn(follow(net, address, expected, send));
            self.followed.insert(address, Followed { told, task: AbortOnDropHandle::new(task) });
        }
    }
}

/// Follows the member at `address` until it cannot be followed any more.
async fn follow(
    net: Arc<Net>,
    address: SocketAddr,
    expected: Option<NodeName>,
    told: watch::Sender<Option<FeedState>>,
) {
    match follow_once(&net, address, expected.as_ref(), &told).await {
        Ok(()) => info!(%address, "the member closed the stream"),
        Err(error) if told.borrow().is_some() => info!(%address, %error, "stopped following a member"),
        Err(error) => debug!(%address, %error, "cannot follow the member at this address"),
    }
}

async fn follow_once(
    net: &Arc<Net>,
    address: SocketAddr,
    expected: Option<&NodeName>,
    told: &watch::Sender<Option<FeedState>>,
) -> Result<(), CallError> {
    let peer = net.peer(address, expected).await?;
    let mut news = pin!(peer.watch().await?);
    let mut seen = FeedState::default();
    loop {
        let part = tokio::time::timeout(FEED_IDLE_TIMEOUT, news.next()).await;
        let Some(part) = part.map_err(|_| CallError::Timeout(FEED_IDLE_TIMEOUT))? else { return Ok(()) };
        let part = part?;
        let more = part.more;
        seen.apply(part);
        if !more {
            told.send_replace(Some(seen.clone()));
        }
    }
}
