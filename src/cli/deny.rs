//! The `deny` command.

use clap::Args;
use datad_gossip::api::DenyRule;
use reqwest::Method;

use super::{
    ask::{Ask, print},
    failure::Failure,
    intents::recorded,
    table::Table,
    target::Target,
};

#[derive(Args)]
#[command(after_help = "\
Examples:
  datad-gossip deny npm/demo@1.0.1 --reason 'steals tokens; use 1.0.2'
  datad-gossip deny oci/team/app:1.2
  datad-gossip deny 'github.com/bad-org/*'
  datad-gossip deny --remove npm/demo@1.0.1

Lower tiers and the caches of clients keep what they have; see docs/control.md.")]
pub(crate) struct Deny {
    /// A key, a client's URL, MIRROR/PACKAGE@VERSION, MIRROR/IMAGE:TAG or MIRROR/IMAGE@DIGEST. `*` matches any characters, and `?` one
    #[arg(value_name = "PATTERN", required_unless_present = "list")]
    pattern: Option<Target>,
    /// What clients are told, in at most 1000 bytes
    #[arg(long, value_name = "TEXT", conflicts_with = "remove")]
    reason: Option<String>,
    /// Remove the rule
    #[arg(long)]
    remove: bool,
    /// List all rules
    #[arg(long, conflicts_with_all = ["pattern", "reason", "remove"])]
    list: bool,
    #[command(flatten)]
    ask: Ask,
}

pub(super) async fn deny(Deny { pattern, reason, remove, ask, .. }: &Deny) -> Result<(), Failure> {
    let Some(pattern) = pattern else {
        return print(ask.endpoint.get("deny", &[]).await?, ask.json, |rules: &Vec<DenyRule>| {
            let mut table = Table::new(&["pattern", "reason"]);
            for rule in rules.iter() {
                table.row([rule.pattern.to_string(), rule.reason.clone()]);
            }
            table.text()
        });
    };
    let method = if *remove { Method::DELETE } else { Method::PUT };
    let query = reason.as_deref().map(|text| ("reason", text));
    recorded(ask, ask.endpoint.change(method, &format!("deny/{}", pattern.path), query.as_slice()).await?)
}
