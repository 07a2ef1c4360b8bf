//! The `drain` command: takes a node out of service.

use std::time::Duration;

use clap::Args;
use datad_gossip::{
    internal::{
        api::{Drained, Member, Status},
        counted,
        syntax::parse_duration,
    },
    key::{Key, NodeName},
};
use reqwest::Method;

use super::{
    ask::{Ask, print, typed},
    endpoint::Endpoint,
    failure::Failure,
    progress::with_progress,
    status::draining_text,
};

/// Keys that the summary names. `--json` lists more.
const KEYS_SHOWN: usize = 3;

#[derive(Args)]
#[command(after_help = "\
Examples:
  # The node at this URL:
  datad-gossip drain --at http://10.0.0.1:8400
  datad-gossip drain node-2 --timeout 10m

A drained node has left the cluster. Stop it, or restart it to rejoin.
In a full cache, the least valuable keys are evicted as far as --last-copies allows.
If the node is still the last live holder of other keys, the command exits with 1, and the node keeps draining.")]
pub(crate) struct Drain {
    /// The node to drain [default: the node at --at]
    #[arg(value_name = "NODE")]
    node: Option<NodeName>,
    /// Leave even if the node holds the last replica of some keys
    #[arg(long)]
    force: bool,
    /// Give up after this time [default: continue until there is no progress for the node's --drain-timeout]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    timeout: Option<Duration>,
    #[command(flatten)]
    ask: Ask,
}

/// Describes the progress of the handoff, if the node's gateway is reachable.
async fn progress(asked: &Endpoint, node: &NodeName) -> Option<String> {
    let mut status: Status = typed(asked.get("status", &[]).await.ok()?).ok()?;
    if status.node != *node {
        let members: Vec<Member> = typed(asked.get("members", &[]).await.ok()?).ok()?;
        let address = members.into_iter().find(|member| member.name == *node)?.http?;
        // Send no token: it is meant for the node that the user named.
        let other = asked.of_member_anonymously(&address)?;
        status = typed(other.get("status", &[]).await.ok()?).ok()?;
    }
    status.draining.as_ref().map(draining_text)
}

pub(super) async fn drain(drain: &Drain) -> Result<(), Failure> {
    let node = match &drain.node {
        Some(node) => node.clone(),
        None => typed::<Status>(drain.ask.endpoint.get("status", &[]).await?)?.node,
    };
    let timeout = drain.timeout.map(|timeout| humantime::format_duration(timeout).to_string());
    let mut query: Vec<(&str, &str)> = timeout.as_deref().map(|timeout| ("timeout", timeout)).into_iter().collect();
    if drain.force {
        query.push(("force", "true"));
    }
    let path = format!("members/{node}/drain");
    let change = drain.ask.endpoint.change(Method::POST, &path, &query);
    let document = with_progress(change, async || progress(&drain.ask.endpoint, &node).await).await?;
    print(document, drain.ask.json, summary)
}

fn summary(Drained { node, remaining, keys, unchecked, handed_off, evicted, .. }: &Drained) -> String {
    let mut parts = vec![format!("{node} drained")];
    if *remaining > 0 {
        let some = keys.iter().take(KEYS_SHOWN).map(Key::as_str).collect::<Vec<_>>().join(" ");
        let more = if *remaining > KEYS_SHOWN as u64 { " ..." } else { "" };
        parts.push(format!("{} no replica left: {some}{more}", counted(*remaining, "key has", "keys have")));
    } else if *unchecked > 0 {
        parts.push(counted(*unchecked, "key has", "keys have") + " a replica on another node that was not checked");
    } else if *evicted == 0 {
        parts.push("every key has a replica on another node".to_owned());
    }
    if handed_off + evicted > 0 {
        parts.push(format!("{} handed off, {evicted} evicted", counted(*handed_off, "key", "keys")));
    }
    parts.join("; ")
}
