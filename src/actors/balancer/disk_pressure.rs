//! Measures the free space: periodically, and soon after each new key.

use std::{collections::BTreeSet, time::Duration};

use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

use super::Parts;
use crate::{
    core::membership::MemberState, key::NodeName, operations::disk_watch::measure,
    runtime::free_space::members_with_space,
};

const INTERVAL: Duration = Duration::from_secs(2);
const CROWDED_INTERVAL: Duration = Duration::from_millis(250);
/// The pause that lets a burst of new keys share one measurement.
const INTERVAL_MIN: Duration = Duration::from_millis(10);
const AMPLE_INTERVAL_MIN: Duration = Duration::from_millis(250);

/// Measures forever, and signals each result to `measured`.
pub(super) async fn monitor(parts: &Parts, measured: &Notify) {
    let Parts { context, lookup, gossip, disk, membership, .. } = parts;
    let mut spacious = BTreeSet::new();
    loop {
        // The space of a member that is down counts while it is expected back, so that its restart evicts no last copies.
        let view = lookup.view.snapshot();
        let is_absent = |name: &NodeName| view.member(name).is_some_and(|member| member.state != MemberState::Serving);
        spacious.retain(|name| is_absent(name) && view.ring().nodes().contains(name));
        spacious.extend(members_with_space(context, lookup, gossip));
        disk.set_space_elsewhere(!spacious.is_empty());
        measure(context, disk, membership, false).await;
        measured.notify_one();
        let pause = if disk.watermarks().is_ample() { AMPLE_INTERVAL_MIN } else { INTERVAL_MIN };
        sleep(pause).await;
        let interval = if disk.watermarks().is_crowded() { CROWDED_INTERVAL } else { INTERVAL };
        let _ = timeout(interval, disk.space.grown.notified()).await;
    }
}
