//! The `locate` command.

use std::{
    collections::BTreeSet,
    time::{Duration, SystemTime},
};

use clap::Args;
use datad_gossip::{
    internal::api::{Data, Explanation, Holding, Location, NodeReport},
    key::{Key, NodeName, Zone},
};

use super::{
    ask::{Ask, print},
    failure::Failure,
    table::{Table, bytes_text, yes_no},
    target::Target,
};

#[derive(Args)]
#[command(after_help = "\
Examples:
  datad-gossip locate github.com/octocat/Hello-World
  datad-gossip locate github.com/octocat/Hello-World --explain")]
pub(crate) struct Locate {
    /// A key (a repository's path without .git, a file's path, a package), a pattern, or a client's URL
    #[arg(value_name = "KEY")]
    key: Target,
    /// Query the nodes involved, and show why they own the key, which version they hold, and their next action
    #[arg(long)]
    explain: bool,
    #[command(flatten)]
    ask: Ask,
}

/// Formats a node's name with its zone, if it has one.
pub(super) fn with_zone(node: &str, zone: Option<&Zone>) -> String {
    zone.map_or_else(|| node.to_owned(), |zone| format!("{node} ({zone})"))
}

/// Formats a node's report as a table row.
fn row(report: &NodeReport) -> [String; 7] {
    let none = Data::default();
    let data = report.data.as_ref().unwrap_or(&none);
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".into());
    let seconds = |ms: u64| humantime::format_duration(Duration::from_secs(ms / 1000)).to_string();
    let updated = data.updated_ms.map(|ms| {
        let at = SystemTime::UNIX_EPOCH + Duration::from_millis(ms);
        humantime::format_rfc3339_seconds(at).to_string()
    });
    let intends = match (&report.intention.waits_for, &*report.intention.action) {
        (Some(why), "nothing") => format!("nothing ({why})"),
        (None, action) => action.to_owned(),
        (Some(why), action) => format!("{action} (waiting: {why})"),
    };
    [
        report.node.to_string(),
        or_dash(report.state.as_ref().map(ToString::to_string)),
        or_dash(data.version.clone()),
        or_dash(data.bytes.map(bytes_text)),
        or_dash(updated),
        or_dash(report.refresh_in_ms.map(|ms| format!("in {}", seconds(ms)))),
        intends,
    ]
}

/// Formats a table with a row for each holder of each key.
fn holdings<'a>(keys: impl Iterator<Item = (&'a Key, &'a Vec<Holding>)>) -> String {
    let mut table = Table::new(&["key", "node", "state"]);
    for (key, holders) in keys {
        for holding in holders {
            table.row([key.to_string(), holding.node.to_string(), holding.state.to_string()]);
        }
    }
    table.text()
}

async fn explain(locate: &Locate) -> Result<(), Failure> {
    let path = format!("locate/{}", locate.key.path);
    let document = locate.ask.endpoint.get(&path, &[("explain", "true")]).await?;
    print(document, locate.ask.json, |found: &Explanation| {
        let hot = if found.extra > 0 { format!(", {} of them because it is hot", found.extra) } else { String::new() };
        let wanted = format!("{} ({}{hot})", found.replicas, found.replicas_from);
        let mut parts = vec![Table::of_pairs([("key", found.key.to_string()), ("replicas", wanted)]).text()];
        parts.extend_from_slice(&found.notes);
        let mut ring = Table::new(&["ring", "owner", "reason"]);
        for place in &found.places {
            ring.row([with_zone(place.node.as_str(), place.zone.as_ref()), yes_no(place.owner), place.why.clone()]);
        }
        parts.push(ring.text());
        let mut nodes = Table::new(&["node", "state", "version", "size", "updated", "refresh", "next action"]);
        for node in &found.nodes {
            nodes.row(row(node));
        }
        parts.push(nodes.text());
        if !found.keys.is_empty() {
            parts.push(holdings(found.keys.iter().map(|listed| (&listed.key, &listed.holders))));
        }
        parts.extend(found.silent.iter().map(|silent| format!("{} did not respond: {}", silent.node, silent.reason)));
        let rings: BTreeSet<u64> = found.nodes.iter().map(|node| node.ring).collect();
        if rings.len() > 1 {
            parts.push("These nodes currently disagree about the membership; try again shortly.".into());
        }
        parts.join("\n\n")
    })
}

pub(super) async fn locate(locate: &Locate) -> Result<(), Failure> {
    if locate.explain {
        return explain(locate).await;
    }
    let document = locate.ask.endpoint.get(&format!("locate/{}", locate.key.path), &[]).await?;
    print(document, locate.ask.json, |location: &Location| {
        let pairs = [
            ("key", location.key.to_string()),
            ("owners", location.owners.iter().map(NodeName::as_str).collect::<Vec<_>>().join(" ")),
            ("pinned", yes_no(location.pinned)),
        ];
        let children = location.children.as_ref().map(|children| {
            let holders = children.holders.iter().map(|(node, keys)| format!("{keys} on {node}"));
            (
                "child keys",
                [format!("{} in total", children.keys)].into_iter().chain(holders).collect::<Vec<_>>().join(", "),
            )
        });
        let notes = location.notes.iter().map(|note| ("note", note.clone()));
        let head = Table::of_pairs(pairs.into_iter().chain(children).chain(notes)).text();
        if !location.keys.is_empty() {
            let others = location.keys.iter().map(|listed| (&listed.key, &listed.holders));
            return format!("{head}\n\n{}", holdings([(&location.key, &location.holders)].into_iter().chain(others)));
        }
        if location.holders.is_empty() && !location.notes.is_empty() {
            return format!("{head}\n\nNo live node holds this key.");
        }
        if location.holders.is_empty() {
            return format!(
                "{head}\n\nNo node holds this key; the first request will fetch it. To search by a prefix, append a *."
            );
        }
        let mut table = Table::new(&["node", "state"]);
        for holding in &location.holders {
            table.row([holding.node.to_string(), holding.state.to_string()]);
        }
        format!("{head}\n\n{}", table.text())
    })
}
