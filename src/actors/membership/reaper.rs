//! Removes members from the list that have been dead for `dead_member_ttl` and have no key that the
//! others lack.
//!
//! Each node decides by its own knowledge; the removal then spreads (see
//! `core/membership/removals.rs`), so that one decision is enough and all agree. A dead member
//! stays on the list while only dead members have one of its keys: its ledger tells where that key
//! can be found again. [`crate::admin::MemberStatus`] shows this. Before this node removes a member, it
//! asks every live one what it knows of its ledger: one that has just started may not know all of
//! it. A node that is alone removes no member.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tokio_util::task::AbortOnDropHandle;
use tracing::info;

use super::{Parts, local_view::LocalView};
use crate::{
    key::NodeName,
    operations::{pull::pull_from_all, sole_copies::keys_only_with},
};

/// Maximum time between two checks. Each check walks over all known keys.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(600);
/// The least number of checks within `dead_member_ttl`, which may make the interval shorter.
const CHECKS: u32 = 16;

/// Schedules the checks for members to remove.
#[derive(Debug, Default)]
pub(super) struct Reaper {
    looked: Duration,
    under_way: Option<AbortOnDropHandle<()>>,
}

impl Reaper {
    /// Runs a check, if it is due and the node knows enough.
    pub(super) fn poll(&mut self, local_view: &LocalView) {
        let parts = &local_view.parts;
        let now = local_view.parts.context.uptime();
        let kept = parts.context.config.dead_member_ttl;
        let busy = self.under_way.as_ref().is_some_and(|task| !task.is_finished());
        if busy || now < self.looked + check_interval(kept) {
            return;
        }
        self.looked = now;
        let overdue = local_view.roster.dead_for(now, kept);
        if overdue.is_empty() {
            parts.gossip.irreplaceable.publish(Arc::default());
            return;
        }
        let task = reap(parts.clone(), overdue);
        self.under_way = Some(AbortOnDropHandle::new(parts.context.tasks.spawn(task)));
    }
}

fn check_interval(kept: Duration) -> Duration {
    (kept / CHECKS).min(CHECK_INTERVAL_MAX)
}

/// Removes the members of `overdue` that have no key that the others lack.
async fn reap(parts: Parts, overdue: BTreeSet<NodeName>) {
    if !knows_enough(&parts).await {
        return;
    }
    let only_with = || keys_only_with(&parts.registry, &parts.lookup, &overdue, parts.context.limits.page_keys);
    let Some(mut sole) = only_with().await else { return };
    let mut known = BTreeSet::new();
    for name in overdue.iter().filter(|name| !sole.contains_key(*name)) {
        if pull_from_all(&parts.peers, &parts.ledgers, &parts.lookup.view.snapshot(), name).await {
            known.insert(name);
        }
    }
    if !known.is_empty() {
        let Some(now) = only_with().await else { return };
        sole = now;
    }
    for name in known.into_iter().filter(|name| !sole.contains_key(*name)) {
        if let Ok(Ok(())) = parts.membership.remove(name.clone()).await {
            info!(member = %name, kept = ?parts.context.config.dead_member_ttl, "removed a long-dead member; other nodes hold all its keys");
        }
    }
    parts.gossip.irreplaceable.publish(Arc::new(sole));
}

/// Returns whether this node has joined, sees a settled cluster, and knows all that the live members claim.
async fn knows_enough(parts: &Parts) -> bool {
    let settled = *parts.lifecycle.joined().borrow()
        && parts.disk.scanned.load(Ordering::Acquire)
        && parts.context.uptime() >= parts.lookup.settled_at()
        && parts.lookup.view.load().brake().is_none();
    settled && parts.registry.summarize().await.is_ok_and(|summary| summary.caught_up)
}
