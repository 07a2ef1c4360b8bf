//! The `plan` command: estimates the data movement of a membership change.

use clap::Args;
use datad_gossip::{
    internal::{api, counted},
    key::{NodeName, Zone},
};

use super::{
    ask::{Ask, print},
    failure::Failure,
    locate::with_zone,
    table::{Table, bytes_text},
};

#[derive(Args)]
#[command(after_help = "\
Examples:
  # If node-2 is removed
  datad-gossip plan --without node-2
  # If a node with twice the default weight joins
  datad-gossip plan --with node-4=200
  # If a node joins a zone
  datad-gossip plan --with node-4=100@eu-west-1c
  # If all nodes of a zone are removed
  datad-gossip plan --without-zone eu-west-1c")]
pub(crate) struct Plan {
    /// A member to remove; repeatable or comma-separated
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    without: Vec<NodeName>,
    /// A zone whose members to remove; repeatable or comma-separated
    #[arg(long, value_name = "ZONE", value_delimiter = ',')]
    without_zone: Vec<Zone>,
    /// A member to add, reweight or move to a zone; the default weight of a node is 100
    #[arg(long, value_name = "NODE=WEIGHT[@ZONE]", value_delimiter = ',', value_parser = parse_member)]
    with: Vec<String>,
    #[command(flatten)]
    ask: Ask,
}

/// Validates a value of `--with`, which the node parses again.
fn parse_member(text: &str) -> Result<String, String> {
    let (member, zone) = text.split_once('@').map_or((text, None), |(member, zone)| (member, Some(zone)));
    zone.map(Zone::new).transpose().map_err(|error| error.to_string())?;
    let pair = member.split_once('=').ok_or("expected something like node-4=100")?;
    NodeName::new(pair.0).map_err(|error| error.to_string())?;
    pair.1.parse::<u32>().ok().filter(|weight| *weight <= 1_000).ok_or("the weight must be 0 to 1000")?;
    Ok(text.to_owned())
}

pub(super) async fn plan(plan: &Plan) -> Result<(), Failure> {
    if plan.without.is_empty() && plan.with.is_empty() && plan.without_zone.is_empty() {
        return Err(Failure::Usage("specify a membership change with --with, --without or --without-zone".into()));
    }
    let without = plan.without.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let with = plan.with.join(",");
    let without_zone = plan.without_zone.join(",");
    let query = [("without", without.as_str()), ("with", &with), ("without_zone", &without_zone)];
    let document = plan.ask.endpoint.get("plan", &query).await?;
    print(document, plan.ask.json, |forecast: &api::Plan| {
        let about = |bytes: Option<u64>| bytes.map_or_else(|| "?".into(), bytes_text);
        let mut table = Table::new(&["node", "keys now", "keys after", "copied to it", "est. size", "removed"]);
        for node in &forecast.nodes {
            let numbers = [node.owned_now, node.owned_then, node.gained, node.lost].map(|number| number.to_string());
            let [now, then, gained, lost] = numbers;
            table.row([with_zone(&node.node, node.zone.as_ref()), now, then, gained, about(node.bytes_gained), lost]);
        }
        let api::Plan { keys, keys_moved, copies, sampled, bytes, .. } = forecast;
        let keys = counted(*keys, "key", "keys");
        let sampled = counted(*sampled, "key", "keys");
        let copies = counted(*copies, "copy", "copies");
        let bytes = about(*bytes);
        let warnings: String = forecast.warnings.iter().flat_map(|warning| ["\n\nwarning: ", warning]).collect();
        format!(
            "{keys_moved} of {keys} would move: {copies}, about {bytes} (estimated from {sampled})\n\n{}{warnings}",
            table.text()
        )
    })
}
