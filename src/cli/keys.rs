//! The `keys` command.

use clap::Args;
use datad_gossip::{
    internal::api::{Listed, Shortage},
    key::Key,
};
use serde_json::Value;

use super::{
    ask::{Ask, print, typed},
    endpoint::Endpoint,
    failure::Failure,
    output,
    status::{age, why},
    table::{Table, bytes_text},
};

/// Page size for listing keys.
const PAGE: usize = 10_000;

#[derive(Args)]
#[command(after_help = "Examples:\n  datad-gossip keys github.com/my-org/\n  datad-gossip keys --under-replicated\n  \
    datad-gossip keys --failed")]
pub(crate) struct Keys {
    /// Only keys with this prefix
    #[arg(value_name = "PREFIX", default_value = "", hide_default_value = true)]
    prefix: String,
    /// Only under-replicated keys, with age and reason; at most 10,000
    #[arg(long)]
    under_replicated: bool,
    #[command(flatten)]
    state: State,
    /// Also show the size of each key, including its LFS objects; at most 10,000 keys, and the sizes found within 5 s
    #[arg(long, conflicts_with = "under_replicated")]
    sizes: bool,
    #[command(flatten)]
    ask: Ask,
}

/// Filters keys by state.
#[derive(Args)]
#[group(multiple = false, conflicts_with = "under_replicated")]
struct State {
    /// Only keys that a node failed to fetch or store, or whose origin rejects its credentials, with the reason
    #[arg(long)]
    failed: bool,
    /// Only keys that a node is fetching or copying
    #[arg(long)]
    fetching: bool,
    /// Only keys with an outdated replica
    #[arg(long)]
    stale: bool,
    /// Only hot keys, which have extra replicas because of their request rate
    #[arg(long)]
    hot: bool,
    /// Only held keys that their origin has deleted
    #[arg(long)]
    deleted: bool,
}

impl State {
    /// Returns the state's name in the API.
    fn name(&self) -> Option<&'static str> {
        let states = [
            ("failed", self.failed),
            ("fetching", self.fetching),
            ("stale", self.stale),
            ("hot", self.hot),
            ("deleted", self.deleted),
        ];
        states.into_iter().find(|(_, wanted)| *wanted).map(|(name, _)| name)
    }
}

pub(super) async fn keys(keys: &Keys) -> Result<(), Failure> {
    if keys.under_replicated {
        return shortages(keys).await;
    }
    if let Some(state) = keys.state.name().or(keys.sizes.then_some("any")) {
        return listed(keys, state).await;
    }
    let mut all: Vec<Value> = Vec::new();
    each_page(&keys.ask.endpoint, &keys.prefix, |page| {
        if keys.ask.json {
            all.extend(page.iter().map(|key| Value::String(key.to_string())));
        } else if !page.is_empty() {
            output::line(&page.iter().map(Key::as_str).collect::<Vec<_>>().join("\n"))?;
        }
        Ok(())
    })
    .await?;
    if keys.ask.json {
        output::line(&Value::Array(all).to_string())?;
    }
    Ok(())
}

async fn shortages(keys: &Keys) -> Result<(), Failure> {
    let limit = PAGE.to_string();
    let query = [("under_replicated", "true"), ("prefix", &keys.prefix), ("limit", &limit)];
    let document = keys.ask.endpoint.get("keys", &query).await?;
    print(document, keys.ask.json, |shortages: &Vec<Shortage>| {
        let mut table = Table::new(&["key", "replicas", "wanted", "age", "reason"]);
        for shortage in shortages {
            let ready = shortage.ready.to_string();
            let replicas = shortage.replicas.to_string();
            table.row([shortage.key.to_string(), ready, replicas, age(shortage), why(shortage)]);
        }
        table.text()
    })
}

async fn listed(keys: &Keys, state: &str) -> Result<(), Failure> {
    let limit = PAGE.to_string();
    let sizes = keys.sizes.to_string();
    let query = [("state", state), ("prefix", &keys.prefix), ("limit", &limit), ("sizes", &sizes)];
    let document = keys.ask.endpoint.get("keys", &query).await?;
    print(document, keys.ask.json, |listed: &Vec<Listed>| {
        let mut table = Table::new(&["key", "size", "nodes", "reason"]);
        for Listed { key, holders, reason, bytes, .. } in listed {
            let nodes: Vec<String> = holders.iter().map(|one| format!("{} {}", one.node, one.state)).collect();
            let size = bytes.map(bytes_text).unwrap_or_default();
            table.row([key.to_string(), size, nodes.join(", "), reason.clone().unwrap_or_default()]);
        }
        table.text()
    })
}

/// Calls back with all known keys that begin with `prefix`, page by page.
pub(super) async fn each_page(
    endpoint: &Endpoint,
    prefix: &str,
    mut take: impl FnMut(Vec<Key>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let limit = PAGE.to_string();
    let mut after: Option<Key> = None;
    loop {
        let mut query = vec![("prefix", prefix), ("limit", &limit)];
        query.extend(after.as_ref().map(|after| ("after", after.as_str())));
        let page: Vec<Key> = typed(endpoint.get("keys", &query).await?)?;
        after = page.last().cloned();
        let full = page.len() == PAGE;
        take(page)?;
        if !full {
            return Ok(());
        }
    }
}
