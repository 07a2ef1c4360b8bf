//! The tables of an application's caches and actor types, for `status`, `top` and `actors`.

use std::{collections::BTreeMap, time::Duration};

use datad_gossip::{
    internal::{
        api::{ActorFigures, ActorQueue, App, CacheFigures},
        printable,
    },
    key::NodeName,
};

use super::table::{Table, bytes_text, hit_ratio};

/// The rows of each cache and actor type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rows {
    Totals,
    /// The total, and below it each node.
    ByNode,
}

/// Returns the tables that apply, or nothing if the cluster has no caches or actors.
pub(super) fn text(app: &App, rows: Rows) -> String {
    let mut parts = Vec::new();
    if !app.caches.is_empty() {
        parts.push(caches(app, rows).text());
    }
    if !app.actors.is_empty() {
        parts.push(actors(app, rows).text());
    }
    if app.actors.iter().any(|actor| actor.total.durable.is_some()) {
        parts.push(durable_types(app, rows).text());
    }
    let missing = Vec::from_iter(app.missing.iter().map(|one| format!("{} ({})", one.node, one.reason)));
    if !missing.is_empty() {
        parts.push(printable(&format!("caches and actors not included: {}", missing.join(", "))));
    }
    parts.join("\n\n")
}

fn caches(app: &App, rows: Rows) -> Table {
    let mut table = Table::new(&["cache", "entries", "memory", "hit ratio", "loads", "errors", "invalidations"]);
    for cache in &app.caches {
        for (label, figures) in labeled(&cache.name, cache.version, &cache.total, &cache.nodes, rows) {
            let CacheFigures { entries, bytes, hits, misses, loads, load_errors, invalidations, .. } = figures;
            table.row([
                label,
                entries.to_string(),
                bytes_text(*bytes),
                hit_ratio(*hits, *misses),
                loads.to_string(),
                load_errors.to_string(),
                invalidations.to_string(),
            ]);
        }
    }
    table
}

fn actors(app: &App, rows: Rows) -> Table {
    let mut table =
        Table::new(&["actor type", "instances", "calls", "errors", "p50", "p99", "losses", "longest queues"]);
    for actor in &app.actors {
        for (label, figures) in labeled(&actor.name, actor.version, &actor.total, &actor.nodes, rows) {
            let ActorFigures { instances, calls, errors, latency, losses, longest_queues, .. } = figures;
            table.row([
                label,
                instances.to_string(),
                calls.to_string(),
                errors.to_string(),
                time(latency.map(|latency| Duration::from_micros(latency.p50_us))),
                time(latency.map(|latency| Duration::from_micros(latency.p99_us))),
                losses.to_string(),
                queues(longest_queues),
            ]);
        }
    }
    table
}

fn durable_types(app: &App, rows: Rows) -> Table {
    let mut table =
        Table::new(&["durable type", "saves", "conflicts", "store errors", "oldest due", "stuck", "store", "watchers"]);
    for actor in &app.actors {
        for (label, figures) in labeled(&actor.name, actor.version, &actor.total, &actor.nodes, rows) {
            let Some(durable) = &figures.durable else { continue };
            table.row([
                label,
                durable.saves.to_string(),
                durable.conflicts.to_string(),
                durable.store_errors.to_string(),
                time(durable.oldest_due_ms.map(Duration::from_millis)),
                durable.stuck_messages.to_string(),
                if durable.failing_stores > 0 { "failing" } else { "ok" }.to_owned(),
                durable.watchers.to_string(),
            ]);
        }
    }
    table
}

/// Returns the rows of one type, each with its first cell.
fn labeled<'a, F>(
    name: &str,
    version: u16,
    total: &'a F,
    nodes: &'a BTreeMap<NodeName, F>,
    rows: Rows,
) -> Vec<(String, &'a F)> {
    let name = if version == 1 { name.to_owned() } else { format!("{name} v{version}") };
    let mut labeled = vec![(name, total)];
    if rows == Rows::ByNode {
        labeled.extend(nodes.iter().map(|(node, figures)| (format!("  {node}"), figures)));
    }
    labeled
}

fn queues(queues: &[ActorQueue]) -> String {
    let text = |queue: &ActorQueue| match &queue.id {
        Some(id) => format!("{} (id {})", queue.length, printable(id)),
        None => queue.length.to_string(),
    };
    if queues.is_empty() { "-".to_owned() } else { Vec::from_iter(queues.iter().map(text)).join(", ") }
}

fn time(time: Option<Duration>) -> String {
    time.map_or_else(|| "-".to_owned(), |time| format!("{time:.0?}"))
}
