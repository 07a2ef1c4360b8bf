//! Anti-entropy for departed and removed members.
//!
//! Gossip carries live members, and a dead member for half a minute. The longer memory is each
//! node's roster, whose digest is gossiped; a node whose digest differs from another's asks that
//! node:
//!
//! ```text
//!   digest of A != own --PullGone--> A              (one at a time, every few rounds)
//!   roster (pure)      <--GoneMembers---- the dead with the age of their death, the removals with theirs
//! ```
//!
//! No member asks an observer. So an observer forgets what all members have forgotten: no node would repair those keys.

use std::{collections::BTreeMap, time::Duration};

use ractor::ActorRef;
use rand::{rngs::StdRng, seq::IndexedRandom};
use tracing::info;

use super::{local_view::LocalView, message::Message};
use crate::{
    core::membership::{
        AdvertisedState, Departed, GONE_MAX, GoneMember, GoneMembers, LedgerDigest, NodeInfo, Observation,
        REMOVALS_MAX, RemoveError, RemovedMember, Role, SharedSettings,
    },
    key::NodeName,
    net::wire::calls::PullGone,
};

const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Pulls the lists of departed members from peers.
#[derive(Debug, Default)]
pub(super) struct DepartedSync {
    under_way: bool,
    /// Whether the member that was asked knows who has been removed while this node was down.
    asks_witness: bool,
}

impl DepartedSync {
    /// Every `every` rounds, pulls from one member whose list differs.
    pub(super) fn ask(
        &mut self,
        local_view: &LocalView,
        ticks: u32,
        every: u32,
        rng: &mut StdRng,
        myself: &ActorRef<Message>,
    ) {
        if self.under_way || !ticks.is_multiple_of(every) {
            return;
        }
        let differing = local_view.roster.remembering_others(local_view.parts.context.uptime());
        let Some(name) = differing.choose(rng).cloned() else { return };
        self.under_way = true;
        self.asks_witness = local_view.roster.is_witness(&name);
        let myself = myself.clone();
        let peers = local_view.parts.peers.clone();
        local_view.parts.context.spawn(async move {
            let asked = async {
                let peer = peers.peer(&name).await.ok()?;
                peer.call(PullGone, REPLY_TIMEOUT).await.ok()
            };
            let _ = myself.send_message(Message::GoneHeard(asked.await));
        });
    }

    /// Applies the reply, if there was one.
    pub(super) fn heard(&mut self, local_view: &mut LocalView, heard: Option<GoneMembers>) {
        self.under_way = false;
        let Some(GoneMembers { gone, removed }) = heard else { return };
        let now = local_view.parts.context.uptime();
        let removed = removed.into_iter().take(REMOVALS_MAX);
        let removed = removed.map(|RemovedMember { name, incarnation, age_s }| (name, incarnation, seconds(age_s)));
        local_view.roster.learn_removals(now, removed.collect());
        if local_view.parts.context.provider.is_none() {
            // A later death may have come after the reply.
            local_view.roster.forget_unremembered(now, REPLY_TIMEOUT, &gone);
        }
        if self.asks_witness {
            local_view.roster.forget_removed_meanwhile(&gone);
        }
        local_view.roster.learn_gone(now, gone.into_iter().take(GONE_MAX).map(GoneMember::into_departed).collect());
    }
}

/// Returns the departed members that this node remembers.
pub(super) fn told(local_view: &LocalView) -> GoneMembers {
    local_view.roster.departed(local_view.parts.context.uptime())
}

/// Removes `name` from the list.
pub(super) fn remove(local_view: &mut LocalView, name: &NodeName) -> Result<(), RemoveError> {
    local_view.roster.remove(local_view.parts.context.uptime(), name)?;
    info!(member = %name, "member removed");
    Ok(())
}

fn seconds(age_s: u64) -> Duration {
    Duration::from_secs(age_s)
}

impl GoneMember {
    fn into_departed(self) -> Departed {
        let facts = NodeInfo {
            state: if self.left { AdvertisedState::Left } else { AdvertisedState::Serving },
            role: Role::Holder,
            weight: self.weight,
            zone: None,
            accepting: false,
            http: None,
            ledger: LedgerDigest::default(),
            catalog: None,
            hot: BTreeMap::new(),
            origin_problems: Vec::new(),
            degraded: None,
            gone: None,
            remembers_since: None,
            clock: None,
            load: None,
            serves: None,
            settings: SharedSettings::default(),
            version: None,
        };
        let Self { name, incarnation, address, .. } = self;
        let seen = Observation { name, incarnation, address, alive: false, facts };
        Departed { seen, age: seconds(self.age_s) }
    }
}
