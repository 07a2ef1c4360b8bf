//! Which members have free space, according to gossip.

use std::collections::BTreeSet;

use super::{context::Context, gossip::GossipState, lookup::Lookup};
use crate::{core::membership::MemberState, key::NodeName};

/// Returns the other serving members that can take keys without evicting any.
pub(crate) fn members_with_space(context: &Context, lookup: &Lookup, gossip: &GossipState) -> BTreeSet<NodeName> {
    let view = lookup.view.load();
    let loads = gossip.loads.load();
    let has_space = |name: &&NodeName| {
        view.member(name).is_some_and(|member| member.state == MemberState::Serving)
            && loads.get(*name).is_none_or(|load| load.has_space(context.config.disk_low))
    };
    view.accepting().filter(|name| **name != context.name).filter(has_space).cloned().collect()
}
