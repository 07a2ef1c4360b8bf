//! Asks an actor's host for its state once. A poll is parked only on a direct connection, because a relay has few streams.

use std::time::Duration;

use super::messages::{PollReply, PollState};
use crate::{
    app::{
        common::calls::{self, Address, WhenFull},
        durable_actors::record::OldState,
        key_actors::{Protocol, group},
    },
    client::Client,
    core::app::watches::{ACTORS_MAX, Answer, POLLS_MAX, Question},
    key::{Key, NodeName},
};

/// One watched actor, as its node asks for it.
pub(super) struct Target {
    pub(super) client: Client,
    pub(super) protocol: &'static Protocol,
    pub(super) key: Key,
}

/// A host's confirmation of a version.
pub(super) struct Confirmation {
    pub(super) version: u64,
    /// `None` if the node has that state.
    pub(super) state: Option<Saved>,
    pub(super) route: Route,
    /// How many actors are watched at the host.
    pub(super) watched: usize,
}

/// The record of a state, if one is stored.
#[derive(PartialEq, Eq)]
pub(super) struct Saved(Option<bytes::Bytes>);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    /// The next poll can follow at once.
    Parking,
    Repeated,
}

pub(super) enum Unconfirmed {
    /// Another host, or this one after a pause, may answer.
    Retry(String),
    Full(String),
}

impl Target {
    pub(super) fn host(&self) -> Option<NodeName> {
        group(self.protocol, &self.client).hosts(&self.key).next().cloned()
    }

    pub(super) async fn ask(
        &self,
        node: &NodeName,
        question: Question,
        limit: Duration,
    ) -> Result<Confirmation, Unconfirmed> {
        let shared = self.client.shared();
        let service = self.protocol.service_id();
        let to = Address { node, service: &service.name, version: service.version };
        let failed = |reason: &dyn std::fmt::Display| Unconfirmed::Retry(format!("{node}: {reason}"));
        if let Some(reply) = calls::send_directly(shared, to, &self.key, &PollState(question), limit).await {
            return confirmation(node, reply.map_err(|error| failed(&error))?, Route::Parking);
        }
        let _permit = shared.context.services.watch_requests.acquire().await;
        let poll = PollState(Question { is_fresh: true, ..question });
        let reply = calls::send(shared, to, &self.key, &poll, limit, WhenFull::Wait).await;
        confirmation(node, reply.map_err(|error| failed(&error))?, Route::Repeated)
    }
}

impl Saved {
    /// Returns the state without the list of its fields, so that a type may drop those that it lacks.
    pub(super) fn parse(&self) -> anyhow::Result<Option<OldState>> {
        Ok(self.0.as_deref().map(OldState::parse).transpose()?.map(OldState::without_fields))
    }
}

fn confirmation(node: &NodeName, reply: PollReply, route: Route) -> Result<Confirmation, Unconfirmed> {
    let PollReply { answer, watched } = reply;
    match answer {
        Answer::State { version, record } => Ok(Confirmation { version, state: Some(Saved(record)), route, watched }),
        Answer::Unchanged { version } => Ok(Confirmation { version, state: None, route, watched }),
        Answer::Failed(reason) => Err(Unconfirmed::Retry(format!("{node} cannot read the store: {reason}"))),
        Answer::Departing => Err(Unconfirmed::Retry(format!("{node} is stopping"))),
        Answer::Full => Err(Unconfirmed::Full(format!(
            "{node} has reached its limit of {ACTORS_MAX} watched actors or {POLLS_MAX} polls for this type; add hosts"
        ))),
    }
}
