//! The `members` command.

use clap::Args;
use datad_gossip::{
    internal::{
        api::{Finding, Member, RemovedMember, Status},
        counted,
    },
    key::NodeName,
};
use reqwest::Method;

use super::{
    ask::{Ask, print, typed},
    failure::Failure,
    status::CHECK,
    table::{Table, yes_no},
};

#[derive(Args)]
#[command(after_help = "\
Examples:
  datad-gossip members --at http://10.0.0.1:8400
  # A machine that will not come back; for a live one, see drain
  datad-gossip members --remove node-3

A dead member is removed automatically after --dead-member-ttl, unless it holds the last replica of a key.")]
pub(crate) struct Members {
    /// Remove this dead member. Keys that only it held must be fetched from their origins again. If it restarts, it
    /// joins as a new node
    #[arg(long, value_name = "NODE")]
    remove: Option<NodeName>,
    #[command(flatten)]
    ask: Ask,
}

/// Explains why an expired member is still listed.
fn kept(member: &Member) -> Option<String> {
    let Member { name, only_there, .. } = member;
    let keys = counted((*only_there)?, "key", "keys");
    Some(format!("{name} is still listed as the last holder of {keys}; remove it with `members --remove {name}`"))
}

/// Describes the problems of members and their zones, as far as the table does not.
async fn problems(ask: &Ask) -> anyhow::Result<Vec<String>> {
    let status: Status = typed(ask.endpoint.get("status", CHECK).await?)?;
    let is_about_members = |one: &Finding| (one.node.is_some() && one.kind != "dead") || one.kind.starts_with("zone");
    let findings = status.findings.into_iter().flatten();
    let findings = findings.filter(|one| one.is_problem() && is_about_members(one));
    let origins = status.origin_problems.iter().filter(|problem| problem.kind == "unreachable");
    Ok(findings.map(|one| one.message).chain(origins.map(ToString::to_string)).collect())
}

pub(super) async fn members(members: &Members) -> Result<(), Failure> {
    if let Some(name) = &members.remove {
        return remove(members, name).await;
    }
    let document = members.ask.endpoint.get("members", &[]).await?;
    let problems = if members.ask.json { Vec::new() } else { problems(&members.ask).await? };
    print(document, members.ask.json, |listed: &Vec<Member>| {
        let mut table = Table::new(&["name", "state", "accepting", "keys", "version", "address", "http", "zone"]);
        for member in listed {
            table.row([
                member.name.to_string(),
                if member.degraded.is_some() {
                    format!("{}, degraded", member.state)
                } else if member.disposable {
                    format!("{}, disposable", member.state)
                } else {
                    member.state.to_string()
                },
                yes_no(member.accepting),
                member.keys.to_string(),
                member.version.clone().unwrap_or_default(),
                member.address.to_string(),
                member.http.clone().unwrap_or_default(),
                member.zone.as_ref().map(ToString::to_string).unwrap_or_default(),
            ]);
        }
        table.trim();
        let lines = std::iter::once(table.text()).chain(listed.iter().filter_map(kept)).chain(problems.iter().cloned());
        lines.collect::<Vec<_>>().join("\n")
    })
}

async fn remove(members: &Members, name: &NodeName) -> Result<(), Failure> {
    let path = format!("members/{name}");
    let document = members.ask.endpoint.change(Method::DELETE, &path, &[]).await?;
    print(document, members.ask.json, |removed: &RemovedMember| match removed.only_there {
        0 => format!("removed {}; every key has a replica on another node", removed.node),
        keys => format!(
            "removed {}; it was the last holder of {}, which will be fetched again on request",
            removed.node,
            counted(keys, "key", "keys")
        ),
    })
}
