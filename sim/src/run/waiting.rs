//! Checks how long clients wait: for an answer, for its next piece, or as a node tells them to.

use std::{sync::atomic::Ordering, time::Duration};

use super::{
    asked::Asked,
    way::{Pace, RECONNECT, way},
};
use crate::{
    cluster::Cluster,
    invariants::{s06_waits, s09_answers, s21_answered_soon, s21_answered_soon::Way},
    model::Violation,
    oracle::Truth,
};

/// How long a node takes to notice that a download stalls.
const STALL: Duration = Duration::from_secs(3);
/// A check notices within this time that a holder has become ready to answer.
const NOTICED: Duration = Duration::from_millis(100);
/// How long a node may wait for each holder that hangs.
const HEDGE: Duration = Duration::from_secs(1);

/// How long one link takes for the answers to this number of requests.
pub(super) fn transfer(cluster: &Cluster, requests: usize, Pace { bytes_per_second, .. }: Pace) -> Duration {
    // A node that knows of a newer version compares the answers of all holders.
    let copies =
        if bytes_per_second < s21_answered_soon::BYTES_PER_SECOND { cluster.config.replicas as u64 } else { 1 };
    Duration::from_millis(requests as u64 * cluster.value_bytes_max * copies * 1_000 / bytes_per_second)
}

/// Whether a request that `began` then may have waited for space: each node that runs has been full meanwhile.
pub(super) fn lacked_room(cluster: &Cluster, truth: &Truth, began: Duration) -> bool {
    let mut live = cluster.machines.iter().enumerate().filter(|(_, machine)| machine.is_node && machine.is_well());
    live.all(|(number, _)| truth.was_full(number, began))
}

/// Checks a read in progress: it does not wait long while a holder could answer. `served` is the version in its node's last
/// response for the key.
pub(super) fn judge(
    cluster: &Cluster,
    asked: &mut Asked,
    served: Option<usize>,
    pace: Pace,
    transfer: Duration,
) -> Result<(), Violation> {
    let now = cluster.clock.now();
    let has_begun = asked.received.version.get().is_some();
    let has_moved = asked.received.has_moved.swap(false, Ordering::Relaxed);
    let machine = &cluster.machines[asked.machine];
    // Only a mirror that makes progress lets a request wait longer.
    if pace.resumes && !has_begun && !asked.kind.is_over_http() && machine.is_well() && machine.unwell < asked.began {
        let patience = cluster.config.request_timeout;
        s09_answers::check_deadline(machine.name.as_str(), &asked.key, asked.began, now - asked.began, patience)?;
    }
    // A download continues only from another holder, and not from one that does not know of its copy.
    let can_serve = |number: &usize| cluster.oracle.truth().can_serve(*number, &asked.key);
    let holders = || (0..cluster.machines.len()).filter(can_serve);
    let resumes = || pace.resumes && !asked.kind.is_over_http() && holders().count() > 1;
    if !pace.smooth || has_moved || has_begun && !resumes() {
        asked.answerable = None;
        return Ok(());
    }
    // Before a node goes back to an older version (23), it tries the other holders, even one behind a cut link.
    let is_cut = |number: usize| !cluster.fabric.is_linked(machine.address.ip(), cluster.machines[number].address.ip());
    let seeks_newer = |number| cluster.data.version_at(number, &asked.key) < served && holders().any(is_cut);
    let way = |number| {
        let way = way(cluster, asked.machine, number, &asked.key)?;
        Some(if way == Way::Direct && seeks_newer(number) { Way::Stale } else { way })
    };
    let still = asked.answerable.filter(|(number, over, _)| way(*number) == Some(*over));
    let ways = || (0..cluster.machines.len()).filter_map(|number| Some((number, way(number)?, now)));
    // A direct way is better than one through another member.
    asked.answerable = still.or_else(|| ways().min_by_key(|(_, way, _)| *way));
    let Some((number, way, since)) = asked.answerable else { return Ok(()) };
    let hanging = cluster.machines.iter().filter(|machine| machine.disk.hangs()).count() as u32;
    asked.hanging = asked.hanging.max(hanging);
    // It may first have waited for an answer that another client gets.
    let excused = 3 * pace.pause + HEDGE * asked.hanging + STALL * u32::from(has_begun);
    let asker = &cluster.machines[asked.machine].name;
    let holder = &cluster.machines[number].name;
    let judged = s21_answered_soon::check(now, asker, &asked.key, holder, way, since + excused, transfer);
    // The check gives a holder that has just started more time than nodes usually need.
    let begun = cluster.machines[number].begun;
    judged.map_err(|late| if since <= begun + RECONNECT + NOTICED { late.since(begun.max(asked.began)) } else { late })
}

/// Checks the `Retry-After` of a read that has ended.
pub(super) fn judge_retry(cluster: &Cluster, asked: &Asked) -> Result<(), Violation> {
    let (Some(told), Some(until)) = (asked.received.retry_after.get(), asked.upstream_waits) else { return Ok(()) };
    if cluster.oracle.truth().together_since.is_none_or(|since| since > asked.began) {
        return Ok(());
    }
    let name = cluster.machines[asked.machine].name.as_str();
    s06_waits::check_told(name, &asked.key, *told, until.saturating_sub(cluster.clock.now()))
}
