//! Records in the catalog which held keys their origins have removed or denied.
//!
//! ```text
//!   a check or an update --> report --> missing? a survey of the origin --> the catalog of every member
//! ```
//!
//! The catalog is durable on all members and repairs itself, so a removal survives restarts and outages, and reaches the nodes that
//! hold only the LFS objects of a repository. An answer that changes no record writes nothing.
//!
//! A [survey](super::survey) probes a sample of the origin's other keys, to tell a deletion from an outage.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::sleep;
use tracing::{info, warn};

use super::{broadcast_intent, key_sets, survey::has_vanished};
use crate::{
    core::{
        catalog::{Intent, OriginAnswer, Removal},
        membership::{Capability, MemberState},
    },
    key::Key,
    runtime::{Shared, removals::Report},
};

/// The most reports that are processed concurrently. Most of them wait for one [survey](super::survey), or for the disks.
const REPORTS_MAX: usize = 256;
/// How often the removals of keys that no node holds any more are dropped.
const SWEEP_INTERVAL: Duration = Duration::from_hours(1);

/// Records the reports for as long as the node runs.
pub(crate) async fn run(shared: Arc<Shared>) {
    if shared.context.provider.is_some() {
        tokio::join!(biased; record_all(&shared), sweep(&shared));
    }
}

async fn record_all(shared: &Shared) {
    let reports = &shared.routing.origins.removals;
    let mut running = FuturesUnordered::new();
    loop {
        while running.len() < REPORTS_MAX
            && let Some((key, report)) = reports.start()
        {
            running.push(Box::pin(record(shared, key, report)));
        }
        tokio::select! {
            biased;
            Some(key) = running.next() => reports.finish(&key),
            () = reports.added.notified() => {}
        }
    }
}

/// Brings the catalog in line with `report`, and returns `key`.
async fn record(shared: &Shared, key: Key, report: Report) -> Key {
    let Shared { context, lookup, .. } = shared;
    let is_supported = lookup.view.load().all_support(Capability::REMOVALS);
    let known = lookup.policy.removal(&key);
    if known.is_none() && !is_supported {
        return key;
    }
    let answer = match report.answer {
        OriginAnswer::Missing if known.is_some_and(Removal::is_absence) => return key,
        OriginAnswer::Missing if has_vanished(shared, &key).await => OriginAnswer::Vanished,
        OriginAnswer::Missing => OriginAnswer::Deleted,
        answer => answer,
    };
    let removal = Removal::after(known, answer, context.world.unix_ms());
    if removal != known {
        info!(%key, ?removal, "the origin's answer has changed");
        let intent = removal.map_or(Intent::Restore, Intent::Remove);
        if let Err(error) = broadcast_intent::write(&shared.into(), key.clone(), intent).await {
            warn!(%key, %error, "cannot record the origin's answer");
        }
    }
    key
}

/// Ends the removals of the keys that this node leads, once they and their children are evicted or forgotten.
async fn sweep(shared: &Shared) {
    let Shared { context, lookup, routing, .. } = shared;
    loop {
        sleep(SWEEP_INTERVAL).await;
        for key in lookup.policy.removals().into_keys() {
            // This node may not know the claims of a member that is down.
            let is_anyone_down = lookup
                .view
                .load()
                .members()
                .any(|member| !member.state.is_alive() && member.state != MemberState::Left);
            if is_anyone_down {
                break;
            }
            if lookup.holders(&key).is_empty()
                && lookup.leader(&key).is_some_and(|leader| leader == context.name)
                && key_sets::children(&shared.into(), &key).await.is_ok_and(|children| children.is_empty())
            {
                let _ = routing.origins.removals.add(&key, OriginAnswer::Present).await;
            }
        }
    }
}
