//! The `update` command.

use anyhow::anyhow;
use clap::Args;
use datad_gossip::{
    internal::{
        api::{Explanation, Started, UpdateResult, UpdatedKey, UpdatedKeys},
        counted,
    },
    provider::AtLeast,
};
use reqwest::Method;
use serde_json::Value;

use super::{
    ask::{Ask, print, typed},
    failure::Failure,
    progress::with_progress,
    table::Table,
    target::Target,
};

#[derive(Args)]
#[command(after_help = "\
Examples:
  datad-gossip update github.com/octocat/Hello-World --wait
  datad-gossip update 'github.com/my-org/*'")]
pub(crate) struct Update {
    /// A key, a client's URL, or a pattern for up to 10,000 known keys: `*` matches any characters, including slashes; `?` matches one
    #[arg(value_name = "KEY")]
    key: Target,
    /// Wait for completion, and show each node's result
    #[arg(long)]
    wait: bool,
    /// Contact the origin only if the replicas lack this commit or version. Implies --wait
    #[arg(long, value_name = "COMMIT", value_parser = str::parse::<AtLeast>)]
    at_least: Option<AtLeast>,
    #[command(flatten)]
    ask: Ask,
}

pub(super) async fn update(update: &Update) -> Result<(), Failure> {
    let path = format!("update/{}", update.key.path);
    let waits = update.wait || update.at_least.is_some();
    let at_least = update.at_least.as_ref().map(ToString::to_string);
    let mut query: Vec<(&str, &str)> = waits.then_some(("wait", "true")).into_iter().collect();
    query.extend(at_least.as_deref().map(|wanted| ("at-least", wanted)));
    let change = update.ask.endpoint.change(Method::POST, &path, &query);
    let document = if waits { with_progress(change, async || progress(update).await).await? } else { change.await? };
    if !waits {
        return print(document, update.ask.json, |started: &Started| match started.keys {
            Some(keys) => format!("started for {}", counted(keys, "key", "keys")),
            None => format!("started; see `datad-gossip locate {}`", update.key),
        });
    }
    if document.get("pattern").is_some() {
        return print_keys(document, &update.ask);
    }
    let result: UpdatedKey = typed(document.clone())?;
    print(document, update.ask.json, |updated: &UpdatedKey| {
        let mut table = Table::new(&["node", "result"]);
        for replica in &updated.replicas {
            table.row([replica.node.to_string(), replica.error.clone().unwrap_or_else(|| "up to date".to_owned())]);
        }
        for holder in &updated.skipped {
            table.row([holder.node.to_string(), format!("skipped: {}, and catches up when it returns", holder.reason)]);
        }
        table.text()
    })?;
    match result.replicas.iter().filter(|replica| replica.error.is_some()).count() {
        0 => Ok(()),
        failed => {
            Err(anyhow!("{failed} of {} could not be updated", counted(result.replicas.len(), "replica", "replicas"))
                .into())
        }
    }
}

/// Prints the results for a pattern, and fails if any key has failed.
fn print_keys(document: Value, ask: &Ask) -> Result<(), Failure> {
    let result: UpdatedKeys = typed(document.clone())?;
    print(document, ask.json, |updated: &UpdatedKeys| {
        let mut table = Table::new(&["key", "result"]);
        for one in &updated.keys {
            let result = first_error(one).unwrap_or_else(|| "up to date".to_owned());
            let skipped = one.skipped.iter().map(|holder| format!("; {} skipped: {}", holder.node, holder.reason));
            table.row([one.key.to_string(), std::iter::once(result).chain(skipped).collect()]);
        }
        table.text()
    })?;
    match result.keys.iter().filter_map(first_error).count() {
        0 => Ok(()),
        failed => Err(anyhow!("{failed} of {} could not be updated", counted(result.keys.len(), "key", "keys")).into()),
    }
}

fn first_error(result: &UpdateResult) -> Option<String> {
    let of_replica = || result.replicas.iter().find_map(|one| Some(format!("{}: {}", one.node, one.error.as_ref()?)));
    result.error.clone().or_else(of_replica)
}

/// Describes what each node is waiting for.
async fn progress(update: &Update) -> Option<String> {
    let path = format!("locate/{}", update.key.path);
    let explained = update.ask.endpoint.get(&path, &[("explain", "true")]).await.ok()?;
    let nodes = typed::<Explanation>(explained).ok()?.nodes.into_iter();
    let lines = nodes.filter_map(|report| Some(format!("{}: {}", report.node, report.intention.waits_for?)));
    Some(lines.collect::<Vec<_>>().join("; "))
}
