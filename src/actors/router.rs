//! The router actor: keeps the peer table in sync with membership, and aggregates latency statistics.
//!
//! Supervised by the node and restarted alone; requests continue meanwhile with the table they have.
//! *In*: new views; what requests have written into the table. *Out*: the published [`PeerStats`]
//! with the time after which a request asks a second holder. Everything that a request needs is in
//! that snapshot, so no request ever waits here.

use std::{sync::Arc, time::Duration};

use ractor::{Actor, ActorProcessingErr, ActorRef};

use crate::{
    core::router::PeerStats,
    runtime::{
        mailbox::{Envelope, receives},
        ports::router::Request,
        shared::parts,
    },
    util::ticks,
};

/// The aggregation interval. Each run takes a few microseconds per peer.
const TICK: Duration = Duration::from_secs(1);

pub(crate) enum Message {
    /// A request from another actor.
    Asked(Envelope<Request>),
    /// A new view was published.
    MembersChanged,
    /// Aggregate the statistics.
    Tick,
}

receives!(Message: Asked(Request));

parts! {
    /// The parts of the node used by the router.
    pub(crate) struct Parts {
        takes: context, lookup, routing;
    }
}

pub(crate) struct Router;

pub(crate) struct State {
    parts: Parts,
}

impl Actor for Router {
    type Msg = Message;
    type State = State;
    type Arguments = Parts;

    async fn pre_start(&self, myself: ActorRef<Message>, parts: Parts) -> Result<State, ActorProcessingErr> {
        ticks::send_every(&myself, TICK, || Message::Tick);
        let mut views = parts.lookup.view.subscribe();
        let seeded = PeerStats::default()
            .renewed(parts.lookup.view.load().alive().map(|member| &member.name), Some(parts.context.world.seed()));
        parts.routing.peer_stats.publish(Arc::new(seeded));
        parts.context.spawn(async move {
            while views.changed().await.is_ok() && myself.send_message(Message::MembersChanged).is_ok() {}
        });
        Ok(State { parts })
    }

    async fn handle(
        &self,
        _myself: ActorRef<Message>,
        message: Message,
        state: &mut State,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            Message::MembersChanged => state.renew(),
            Message::Tick => state.sum_up(),
            Message::Asked(asked) => match asked.open() {},
        }
        Ok(())
    }
}

impl State {
    fn renew(&self) {
        let view = self.parts.lookup.view.load();
        let alive = view.alive().map(|member| &member.name).filter(|name| **name != self.parts.context.name);
        let renewed: PeerStats = self.parts.routing.peer_stats.load().renewed(alive, None);
        self.parts.routing.peer_stats.publish(Arc::new(renewed));
    }

    fn sum_up(&self) {
        let summed_up = self.parts.routing.peer_stats.load().summed_up();
        if let Some(summed_up) = summed_up {
            self.parts.routing.peer_stats.publish(Arc::new(summed_up));
        }
    }
}
