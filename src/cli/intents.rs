//! The `pin`, `unpin`, `forget`, `pins`, `export` and `import` commands.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Context;
use clap::Args;
use datad_gossip::{
    config::REPLICAS_MAX,
    internal::{
        api::{DenyRule, IntentAck, Pin, REDACTED},
        counted,
    },
    key::{Key, NodeName},
};
use reqwest::{Method, Response, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::Instant;

use super::{
    ask::{Ask, parse_key, print, typed},
    endpoint::{Connection, Endpoint, RESPONSE_TIMEOUT, in_path},
    failure::Failure,
    input, output,
    table::Table,
    target::Target,
};

/// How often a long import reports progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Args)]
#[command(after_help = "\
Examples:
  datad-gossip pin github.com/octocat/Hello-World --replicas 3
  # Every matching repository, once it has been requested
  datad-gossip pin 'github.com/my-org/*'")]
pub(crate) struct PinKey {
    /// A key or pattern: `*` matches any characters, including slashes, and `?` matches one character
    #[arg(value_name = "KEY", value_parser = parse_key)]
    key: Key,
    /// Number of replicas, 1 to 8 [default: the cluster's setting]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=8))]
    replicas: Option<u8>,
    #[command(flatten)]
    ask: Ask,
}

#[derive(Args)]
#[command(after_help = "Example:\n  datad-gossip unpin 'github.com/my-org/*'")]
pub(crate) struct UnpinKey {
    /// The key or pattern, as it was pinned
    #[arg(value_name = "KEY", value_parser = parse_key)]
    key: Key,
    #[command(flatten)]
    ask: Ask,
}

#[derive(Args)]
#[command(after_help = "\
Examples:
  # The repository and its LFS objects
  datad-gossip forget github.com/octocat/Hello-World
  datad-gossip forget 'github.com/my-org/*'")]
pub(crate) struct ForgetKey {
    /// A key, a client's URL, or a pattern: `*` matches any characters, including slashes; `?` matches one
    #[arg(value_name = "KEY")]
    key: Target,
    #[command(flatten)]
    ask: Ask,
}

#[derive(Args)]
#[command(after_help = "Example:\n  datad-gossip export --at http://10.0.0.1:8400 > pins.json")]
pub(crate) struct Export {
    #[command(flatten)]
    endpoint: Endpoint,
}

#[derive(Args)]
#[command(after_help = "Example:\n  datad-gossip import pins.json --at http://10.0.0.9:8400")]
pub(crate) struct Import {
    /// The file, or `-` for standard input. Importing it again is safe
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    endpoint: Endpoint,
}

/// The file format of `export` and `import`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Intents {
    pins: Vec<Pin>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    denied: Vec<DenyRule>,
}

pub(super) async fn export(export: &Export) -> Result<(), Failure> {
    let node = export.endpoint.connect().await?;
    let pins = node.send(node.request(Method::GET, "-/pins", &[]).timeout(RESPONSE_TIMEOUT)).await?;
    let denied = request_deny_rules(&node).await?;
    // A redacted key is a pattern, so an import would pin or deny other keys too.
    if pins.headers().contains_key(REDACTED) || denied.headers().contains_key(REDACTED) {
        return Err(anyhow::anyhow!(
            "a pin or deny rule has a query or a header, which only the admin may see: pass --admin-token-file FILE, \
             or use --at unix:DATA/admin.sock"
        )
        .into());
    }
    let pins = typed(node.json(pins).await?)?;
    let denied = deny_rules(&node, denied).await?;
    Ok(output::line(&serde_json::to_string_pretty(&Intents { pins, denied }).map_err(anyhow::Error::from)?)?)
}

pub(super) async fn import(import: &Import) -> Result<(), Failure> {
    // Validate the whole file before changing anything.
    let Intents { pins, denied } = read(&import.file).map_err(|error| Failure::Usage(format!("{error:#}")))?;
    // First, so that no pin fetches what is denied.
    if !denied.is_empty() {
        import_rules(&import.endpoint.connect().await?, &denied).await?;
    }
    let present: Vec<Pin> = typed(import.endpoint.get("pins", &[]).await?)?;
    let missing: Vec<&Pin> = pins.iter().filter(|pin| !present.contains(pin)).collect();
    let mut last_report = Instant::now();
    for (done, pin) in missing.iter().enumerate() {
        if last_report.elapsed() >= PROGRESS_INTERVAL {
            output::stderr_line(&format!("{done} of {} pins set", missing.len()));
            last_report = Instant::now();
        }
        put(&import.endpoint, &pin.key, Some(pin.replicas)).await?;
    }
    let set = missing.len();
    let unchanged = pins.len() - missing.len();
    Ok(output::line(&format!("{} set, {unchanged} unchanged", counted(set, "pin", "pins")))?)
}

async fn request_deny_rules(node: &Connection) -> anyhow::Result<Response> {
    node.send(node.request(Method::GET, "-/deny", &[])).await
}

/// Returns whether a rule is the cluster's own, as opposed to inherited from an upstream tier. An imported copy of an inherited rule
/// would outlast the original. Release 0.7.0 lists and exports inherited rules under their record keys, `%upstream/...`.
fn is_own(rule: &DenyRule) -> bool {
    !rule.inherited && !rule.pattern.as_str().starts_with("%upstream/")
}

async fn deny_rules(node: &Connection, response: Response) -> anyhow::Result<Vec<DenyRule>> {
    let rules: Vec<DenyRule> = typed(node.json(response).await?)?;
    Ok(rules.into_iter().filter(is_own).collect())
}

async fn import_rules(node: &Connection, rules: &[DenyRule]) -> anyhow::Result<()> {
    let present = deny_rules(node, request_deny_rules(node).await?).await?;
    let present = BTreeMap::from_iter(present.into_iter().map(|rule| (rule.pattern, rule.reason)));
    let missing = Vec::from_iter(rules.iter().filter(|rule| present.get(&rule.pattern) != Some(&rule.reason)));
    let mut set = 0;
    for rule in &missing {
        let request =
            node.request(Method::PUT, &format!("-/deny/{}", in_path(&rule.pattern)), &[("reason", &rule.reason)]);
        let response = node.send(request).await?;
        let is_invalid = response.status() == StatusCode::BAD_REQUEST;
        match node.json(response).await {
            Ok(_) => set += 1,
            // Earlier releases have stored rules that can never match.
            Err(error) if is_invalid && format!("{error:#}").contains("can never match") => {
                output::line(&super::table::visible(&format!("skipped: {error:#}")))?
            }
            Err(error) => return Err(error.context(format!("cannot deny {}", rule.pattern))),
        }
    }
    output::line(&format!("{} set, {} unchanged", counted(set, "deny rule", "deny rules"), rules.len() - missing.len()))
}

fn read(file: &Path) -> anyhow::Result<Intents> {
    let text = input::read(file)?;
    let mut intents: Intents =
        serde_json::from_str(&text).with_context(|| format!("{} is not a valid `export` file", file.display()))?;
    intents.denied.retain(is_own);
    match intents.pins.iter().find(|pin| !(1..=REPLICAS_MAX).contains(&pin.replicas)) {
        Some(pin) => anyhow::bail!("{} has {} replicas; expected 1 to {REPLICAS_MAX}", pin.key, pin.replicas),
        None => Ok(intents),
    }
}

async fn put(endpoint: &Endpoint, key: &Key, replicas: Option<usize>) -> anyhow::Result<Value> {
    let replicas = replicas.map(|replicas| replicas.to_string());
    let query: Vec<(&str, &str)> = replicas.as_deref().map(|replicas| ("replicas", replicas)).into_iter().collect();
    endpoint.change(Method::PUT, &format!("pins/{}", in_path(key)), &query).await
}

pub(super) async fn pin(pin: &PinKey) -> Result<(), Failure> {
    let replicas = pin.replicas.map(usize::from);
    recorded(&pin.ask, put(&pin.ask.endpoint, &pin.key, replicas).await?)
}

pub(super) async fn unpin(unpin: &UnpinKey) -> Result<(), Failure> {
    let path = format!("pins/{}", in_path(&unpin.key));
    recorded(&unpin.ask, unpin.ask.endpoint.change(Method::DELETE, &path, &[]).await?)
}

pub(super) async fn forget(forget: &ForgetKey) -> Result<(), Failure> {
    let path = format!("keys/{}", forget.key.path);
    let document = forget.ask.endpoint.change(Method::DELETE, &path, &[]).await?;
    let ack: IntentAck = typed(document.clone())?;
    recorded(&forget.ask, document)?;
    match ack.skipped {
        None => Ok(()),
        Some(keys) => {
            let keys = counted(keys, "key was", "keys were");
            Err(anyhow::anyhow!("{keys} not forgotten: the catalog is full; its forgets expire after a week").into())
        }
    }
}

/// Prints which members have recorded the intent. Pending members are not an error: it is durable and reaches them
/// later.
pub(super) fn recorded(ask: &Ask, document: Value) -> Result<(), Failure> {
    print(document, ask.json, |recorded: &IntentAck| {
        if recorded.keys == Some(0) {
            let reason = if recorded.skipped.is_some() { "" } else { ": no known key matches" };
            return format!("nothing forgotten{reason}");
        }
        let mut lines = vec![format!(
            "recorded by {}",
            recorded.confirmed.iter().map(NodeName::as_str).collect::<Vec<_>>().join(" ")
        )];
        lines.extend(recorded.keys.map(|keys| format!("{keys} keys forgotten")));
        lines.extend(recorded.lacking.iter().map(|lacking| format!("pending on {}: {}", lacking.node, lacking.reason)));
        if let Some(covered) = &recorded.covered {
            let patterns = Vec::from_iter(covered.patterns.iter().map(|pattern| pattern.as_str())).join(" or ");
            lines.push(format!("{patterns} covers {}", counted(covered.total, "held file", "held files")));
            lines.extend(covered.files.iter().map(|file| format!("  {file}")));
            if covered.total > covered.files.len() {
                lines.push(format!("  and {} more", covered.total - covered.files.len()));
            }
        }
        let label = if recorded.covered.is_some() { "warning" } else { "note" };
        lines.extend(recorded.note.iter().map(|note| format!("{label}: {note}")));
        lines.join("\n")
    })
}

pub(super) async fn pins(ask: &Ask) -> Result<(), Failure> {
    let document = ask.endpoint.get("pins", &[]).await?;
    print(document, ask.json, |pins: &Vec<Pin>| {
        let mut table = Table::new(&["key", "replicas"]);
        for pin in pins {
            table.row([pin.key.to_string(), pin.replicas.to_string()]);
        }
        table.text()
    })
}
