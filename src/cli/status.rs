//! The `status` command.

mod usage;

use std::time::Duration;

use datad_gossip::internal::{
    api::{App, Avoided, Clock, Disk, Draining, Lane, RunningUpdate, Seed, Setting, Shortage, Status},
    counted,
};

use super::{
    app_tables::{self, Rows},
    ask::{Ask, print, typed},
    failure::Failure,
    table::{Table, bytes_text, yes_no},
};

/// The query that adds the findings of all members to a status.
pub(super) const CHECK: &[(&str, &str)] = &[("check", "true")];
/// Maximum number of running updates to show.
const UPDATES_SHOWN: usize = 5;
/// With more members, caches and actors have no row for each.
const NODES_SHOWN: usize = 10;
/// The rows that do not apply to a cluster with only caches and actors.
const ABOUT_KEYS: [&str; 5] = ["keys", "under replicated", "hot", "fetching", "repairs"];

/// Formats how long a key has been under-replicated.
pub(super) fn age(shortage: &Shortage) -> String {
    humantime::format_duration(Duration::from_secs(shortage.seconds)).to_string()
}

/// Returns the reason why a key is under-replicated.
pub(super) fn why(shortage: &Shortage) -> String {
    shortage.reason.clone().unwrap_or_else(|| format!("reason unknown; run locate {} --explain", shortage.key))
}

fn shortage_text(shortage: &Shortage) -> String {
    let Shortage { key, ready, replicas, .. } = shortage;
    format!("{key}: {ready} of {replicas} for {}: {}", age(shortage), why(shortage))
}

fn clock_text(clock: &Clock) -> String {
    let far = humantime::format_duration(Duration::from_secs(clock.ahead_seconds.unsigned_abs()));
    let way = if clock.ahead_seconds < 0 { "behind" } else { "ahead of" };
    format!("{} is {far} {way} this node", clock.node)
}

fn setting_text(setting: &Setting) -> String {
    let Setting { node, setting, here, there, .. } = setting;
    format!("{setting} is {here} here and {there} at {node}; it must match on all nodes")
}

fn avoided_text(peer: &Avoided) -> String {
    let Avoided { node, failures, .. } = peer;
    let requests = counted(*failures, "request", "requests in a row");
    format!("{node}: {requests} failed; other holders are tried first")
}

fn disk_text(disk: &Disk) -> String {
    let percent = 100.0 * disk.used as f64 / disk.total.max(1) as f64;
    format!("{} of {} used ({percent:.0} %)", bytes_text(disk.used), bytes_text(disk.total))
}

/// Formats a transfer: bytes so far, the total if known, and the rate.
fn amount(bytes: u64, expected: Option<u64>, seconds: u64) -> String {
    let of = match expected.filter(|expected| *expected >= bytes && *expected > 0) {
        Some(all) => format!(" of {} ({} %)", bytes_text(all), 100 * bytes / all),
        None => String::new(),
    };
    let took = humantime::format_duration(Duration::from_secs(seconds));
    format!("{}{of} in {took}, {}/s", bytes_text(bytes), bytes_text(bytes / seconds.max(1)))
}

fn update_text(update: &RunningUpdate) -> String {
    format!("{}: {}", update.key, amount(update.bytes, update.expected, update.seconds))
}

fn lane_text(Lane { lane, slots, running, queued, started, queued_ms, .. }: &Lane) -> String {
    let mean = queued_ms / started.max(&1);
    let updates = counted(*started, "update", "updates");
    format!("{lane}: {running} of {slots} slots in use, {queued} queued; {updates} waited {mean} ms on average")
}

/// Formats the progress of a drain.
pub(super) fn draining_text(draining: &Draining) -> String {
    let Draining { seconds, keys, remaining, unchecked, bytes, .. } = draining;
    let done = 100 * (keys - remaining.min(keys)) / (*keys).max(1);
    let copied = amount(*bytes, None, *seconds);
    let unchecked = if *unchecked > 0 { format!(", {unchecked} not checked yet") } else { String::new() };
    let keys = counted(*keys, "key", "keys");
    let verb = if *remaining == 1 { "is" } else { "are" };
    format!("{remaining} of {keys} {verb} only here ({done} % done){unchecked}; other nodes copied {copied}")
}

/// Returns a summary row for the seeds, and a row for each unreachable one.
fn seed_lines(seeds: &[Seed]) -> Vec<(&'static str, String)> {
    let (own, others): (Vec<&Seed>, Vec<&Seed>) = seeds.iter().partition(|seed| seed.is_self());
    let reachable = others.iter().filter(|seed| seed.answers).count();
    let summary = match (own.len(), others.len()) {
        (0, 0) => return Vec::new(),
        (_, 0) => "only this node".to_owned(),
        (0, total) => format!("{reachable} of {total} reachable"),
        (_, total) => format!("{reachable} of {total} reachable, besides this node"),
    };
    let silent = others.iter().filter(|seed| !seed.answers);
    let silent = silent.map(|seed| ("seed", format!("{}: {}", seed.address, seed.reason.as_deref().unwrap_or("?"))));
    std::iter::once(("seeds", summary)).chain(silent).collect()
}

pub(super) async fn status(ask: &Ask) -> Result<(), Failure> {
    let endpoint = &ask.endpoint;
    let (document, usage, app) =
        tokio::join!(endpoint.get("status", CHECK), endpoint.get("usage", &[]), endpoint.get("app", &[]));
    let mut document = document?;
    endpoint.check_token();
    // Ignore errors of these two requests: the status is useful without them.
    for (name, part) in [("usage", &usage), ("app", &app)] {
        if let (Some(fields), Ok(part)) = (document.as_object_mut(), part) {
            fields.insert(name.to_owned(), part.clone());
        }
    }
    let app: Option<App> = app.and_then(typed).ok();
    let has_keys = app.as_ref().is_none_or(|app| app.has_keys);
    let last_hour = match usage.and_then(typed) {
        Ok(usage) => usage::text(&usage),
        Err(error) => format!("no figures for the last hour: {error:#}"),
    };
    print(document, ask.json, |status: &Status| {
        let mut pairs = vec![
            ("node", status.node.to_string()),
            ("members", status.members.to_string()),
            ("keys", status.keys.to_string()),
            ("under replicated", status.under_replicated.to_string()),
            ("hot", status.hot.to_string()),
            ("fetching", status.fetching.to_string()),
            ("repairs", format!("{} running, {} waiting", status.repairs_running, status.repairs_waiting)),
            ("converged", yes_no(status.converged)),
        ];
        pairs.retain(|(name, _)| has_keys || !ABOUT_KEYS.contains(name));
        pairs.extend(status.lanes.iter().filter(|lane| lane.started > 0).map(|lane| ("lane", lane_text(lane))));
        pairs.extend(status.updates.iter().take(UPDATES_SHOWN).map(|update| ("fetches", update_text(update))));
        pairs.extend(status.draining.as_ref().map(|draining| ("draining", draining_text(draining))));
        // Without a finding, they lack replicas only because the cache is full.
        let are_normal = status.findings.as_ref().is_some_and(Vec::is_empty);
        pairs.extend(
            status.lacking.iter().filter(|_| !are_normal).map(|shortage| ("lacks replicas", shortage_text(shortage))),
        );
        pairs.extend((status.stale > 0).then(|| ("stale", counted(status.stale, "key", "keys"))));
        pairs.extend(
            (status.damaged > 0)
                .then(|| ("damaged", counted(status.damaged, "local replica", "local replicas") + ", being restored")),
        );
        pairs.extend(
            (status.damage_found > 0)
                .then(|| ("damage found", counted(status.damage_found, "time", "times") + " since startup")),
        );
        pairs.extend(
            (status.checked_keys > 0)
                .then(|| ("checked", counted(status.checked_keys, "key", "keys") + " in this pass")),
        );
        pairs.extend(status.scanning.map(|found| ("scanning disk", counted(found, "key", "keys") + " so far")));
        pairs.extend((status.observers > 0).then(|| ("observers", status.observers.to_string())));
        pairs.extend(status.repairs_paused.clone().map(|why| ("repairs paused", why)));
        pairs.extend(status.disk.as_ref().map(|disk| ("disk", disk_text(disk))));
        pairs.extend(status.full.then(|| ("full", "yes: not accepting new keys".into())));
        pairs.extend(seed_lines(&status.seeds));
        pairs.extend(status.clocks_apart.iter().map(|clock| ("clock", clock_text(clock))));
        pairs.extend(status.settings_differ.iter().map(|setting| ("setting", setting_text(setting))));
        pairs.extend(status.avoided.iter().map(|peer| ("avoided", avoided_text(peer))));
        pairs.extend(status.waiting_for.iter().map(|what| ("waiting for", what.clone())));
        pairs.extend(status.trouble.clone().map(|trouble| ("trouble", trouble)));
        let findings = status.findings.iter().flatten();
        pairs.extend(findings.map(|one| (if one.is_problem() { "problem" } else { "note" }, one.message.clone())));
        let mut parts = vec![Table::of_pairs(pairs).text()];
        parts.extend(has_keys.then(|| last_hour.clone()));
        parts.extend(app.as_ref().and_then(|app| app_text(app, status.members)));
        parts.join("\n\n")
    })
}

fn app_text(app: &App, members: usize) -> Option<String> {
    let rows = if members > NODES_SHOWN { Rows::Totals } else { Rows::ByNode };
    let text = Some(app_tables::text(app, rows)).filter(|text| !text.is_empty())?;
    Some(if rows == Rows::Totals { text + "\n\n`datad-gossip actors` shows each node" } else { text })
}
