//! The `du` command.

use clap::Args;
use datad_gossip::internal::api::{Space, SpaceUsed};
use reqwest::Method;

use super::{
    ask::{Ask, print},
    failure::Failure,
    table::{Table, bytes_text, visible},
};

#[derive(Args)]
#[command(after_help = "\
Examples:
  datad-gossip du
  datad-gossip du npm/@team/ --limit 100

Sizes include all replicas. Content that images or models share counts once.")]
pub(crate) struct Du {
    /// Count only keys that begin with this text
    #[arg(value_name = "PREFIX")]
    prefix: Option<String>,
    /// Number of packages or repositories to list for each source
    #[arg(long, value_name = "N", default_value_t = 20)]
    limit: usize,
    #[command(flatten)]
    ask: Ask,
}

pub(super) async fn du(Du { prefix, limit, ask }: &Du) -> Result<(), Failure> {
    let prefix = prefix.as_deref().unwrap_or_default().trim_start_matches('/').trim_end_matches('*');
    // Without a timeout, because members read the size of every key.
    let node = ask.endpoint.connect().await?;
    let response =
        node.send(node.request(Method::GET, "-/space", &[("prefix", prefix), ("limit", &limit.to_string())])).await?;
    print(node.json(response).await?, ask.json, |space: &Space| {
        let mut table = Table::new(&["size", "pinned", "name"]);
        for source in &space.sources {
            table.row(row(&source.total, ""));
            for package in source.largest.iter() {
                table.row(row(package, "  "));
            }
            if source.omitted > 0 {
                table.row([String::new(), String::new(), format!("  and {} more; see --limit", source.omitted)]);
            }
        }
        let missing = space.missing.iter().map(|it| format!("\nnot included: {}: {}", it.node, visible(&it.reason)));
        table.text() + &String::from_iter(missing)
    })
}

fn row(used: &SpaceUsed, indent: &str) -> [String; 3] {
    let share = 100.0 * used.pinned_bytes as f64 / used.bytes.max(1) as f64;
    [bytes_text(used.bytes), format!("{share:.0} %"), format!("{indent}{}", used.name)]
}
