//! Measures the free space on this node's disk, and finds the members that have some.

use std::{collections::BTreeSet, panic::AssertUnwindSafe, time::Duration};

use futures::FutureExt;
use tracing::warn;

use crate::{
    core::membership::MemberState,
    key::NodeName,
    runtime::{
        Context, disk::DiskState, gossip::GossipState, lookup::Lookup, mailbox::Mailbox, ports::membership::Request,
    },
};

/// How long a provider may take to report the free space.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(10);

/// Measures the free space, and announces it if the node becomes or stops being crowded or full. `refused` means that an update
/// has just run out of space. Cancel safe.
pub(crate) async fn measure(context: &Context, disk: &DiskState, membership: &Mailbox<Request>, refused: bool) {
    let Some(provider) = &context.provider else { return };
    let asked = AssertUnwindSafe(provider.capacity()).catch_unwind();
    let seen = match tokio::time::timeout(MEASURE_TIMEOUT, asked).await {
        Ok(Ok(Ok(seen))) => seen,
        Ok(Ok(Err(error))) => return warn!(%error, "the provider cannot report the free space"),
        Ok(Err(_)) => return warn!("the provider panicked while reporting the free space"),
        Err(_) => return warn!("the provider timed out reporting the free space"),
    };
    if disk.observe(disk.space.limited(seen), refused) {
        membership.load_changed();
    }
}

/// Returns the other serving members that can take keys without evicting any.
pub(crate) fn members_with_space(context: &Context, lookup: &Lookup, gossip: &GossipState) -> BTreeSet<NodeName> {
    let (view, loads) = (lookup.view.load(), gossip.loads.load());
    let has_space = |name: &&NodeName| {
        view.member(name).is_some_and(|member| member.state == MemberState::Serving)
            && loads.get(*name).is_none_or(|load| load.has_space(context.config.disk_low))
    };
    view.accepting().filter(|name| **name != context.name).filter(has_space).cloned().collect()
}
