//! The `wait` command: blocks until the cluster has converged, so that scripts can change it step by step.

use std::time::Duration;

use anyhow::anyhow;
use clap::Args;
use datad_gossip::internal::{api::Status, counted, syntax::parse_duration};

use super::{
    ask::{Ask, print, typed},
    failure::Failure,
    output,
    status::CHECK,
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The kinds of findings that block nothing, but may explain why a member is missing.
const CAUSES: [&str; 5] = ["cluster_key", "dns", "duplicate_name", "link", "silent_seed"];

#[derive(Args)]
#[command(after_help = "\
Example, on one machine at a time:
  systemctl restart datad-gossip && datad-gossip wait --members 5

It waits for dead, stopped and degraded members, for pinned keys, and for the repairs that the cluster can make.
It only reports pins that the origin lacks, and unpinned replicas that a full cache has no space for.
Exits with 1 and the reason after the timeout.")]
pub(crate) struct Wait {
    /// How long to wait
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = parse_duration)]
    timeout: Duration,
    /// Also wait until there are this many live members
    #[arg(long, value_name = "N")]
    members: Option<usize>,
    #[command(flatten)]
    ask: Ask,
}

/// Returns the reason to keep waiting, if any.
fn unfinished(status: &Status, members: Option<usize>) -> Option<String> {
    if let Some(trouble) = &status.trouble {
        return Some(trouble.clone());
    }
    let mut reasons = Vec::new();
    if let Some(members) = members.filter(|members| status.members < *members) {
        let verb = if status.members == 1 { "is" } else { "are" };
        reasons.push(format!("{} of {members} members {verb} up", status.members));
    } else if let Some(found) = status.scanning {
        return Some(format!("the node is scanning its disk: {} so far", counted(found, "key", "keys")));
    }
    let findings = status.findings.iter().flatten();
    reasons.extend(findings.clone().filter(|finding| finding.is_blocking()).map(|finding| finding.message.clone()));
    for what in &status.waiting_for {
        if !reasons.iter().any(|reason| reason.contains(what)) {
            reasons.push(format!("the node is waiting for {what}"));
        }
    }
    if !reasons.is_empty() {
        // A node that is alone has named the failures of its seeds already.
        let causes = findings.filter(|finding| status.members > 1 && CAUSES.contains(&&*finding.kind));
        reasons.extend(causes.map(|finding| finding.message.clone()));
        reasons.extend(status.repairs_paused.clone());
        return Some(reasons.join("; "));
    }
    if let Some(problem) = status.origin_problems.iter().find(|one| one.kind == "denied" && one.held > 0) {
        return Some(problem.to_string());
    }
    (!status.converged).then(|| format!("the cluster is still converging: {}", remaining_work(status)))
}

fn remaining_work(status: &Status) -> String {
    let repairs = status.repairs_running + status.repairs_waiting;
    let link = status.findings.iter().flatten().find(|finding| finding.kind == "link");
    if repairs > 0 {
        counted(repairs, "replica is", "replicas are") + " being copied to this node"
    } else if status.fetching > 0 {
        counted(status.fetching, "key is", "keys are") + " being fetched"
    } else if status.pending_fetches > 0 {
        counted(status.pending_fetches, "mirror is", "mirrors are") + " catching up with what clients were served"
    } else if status.stale > 0 {
        counted(status.stale, "key has", "keys have") + " an outdated replica"
    } else if let Some(link) = link {
        link.message.clone()
    } else {
        "the node is catching up with changes, or waits to drop surplus copies (--trim-delay)".to_owned()
    }
}

/// Describes the converged cluster, with the problems that waiting does not solve.
fn summary(status: &Status) -> String {
    let findings = status.findings.iter().flatten();
    let keys = counted(status.keys, "key", "keys");
    let first = if findings.clone().any(|one| one.kind == "pin_not_found") {
        format!("{keys}; {} under-replicated that the cluster cannot repair", status.under_replicated)
    } else if status.under_replicated > 0 {
        format!("{keys}; the cache has no space for all replicas of {} of them", status.under_replicated)
    } else {
        format!("{keys} fully replicated")
    };
    let rest = findings.map(|one| one.message.clone());
    rest.fold(first, |text, line| format!("{text}\n- {line}"))
}

pub(super) async fn wait(wait: &Wait) -> Result<(), Failure> {
    let mut last_reason = "not all members have responded".to_owned();
    let done = async {
        loop {
            let why = match wait.ask.endpoint.get("status", CHECK).await {
                Ok(document) => match unfinished(&typed::<Status>(document.clone())?, wait.members) {
                    None => return Ok::<_, anyhow::Error>(document),
                    Some(why) => why,
                },
                // The node may be about to start.
                Err(error) => format!("{error:#}"),
            };
            if why != last_reason {
                output::stderr_line(&why);
                last_reason = why;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    match tokio::time::timeout(wait.timeout, done).await {
        Ok(document) => print(document?, wait.ask.json, summary),
        Err(_) => Err(anyhow!("timed out after {}: {last_reason}", humantime::format_duration(wait.timeout)).into()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_is_unfinished_is_named_the_cause_before_its_effects() {
        let why = |changes: serde_json::Value| {
            let mut document = json!({
                "node": "n1", "members": 3, "keys": 9, "under_replicated": 0, "fetching": 0, "converged": true,
            });
            document.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
            unfinished(&serde_json::from_value(document).unwrap(), Some(3))
        };
        assert_eq!(why(json!({})), None);
        for (changes, expected) in [
            (json!({ "members": 2, "under_replicated": 4 }), "2 of 3 members"),
            (json!({ "converged": false }), "converging"),
            (json!({ "waiting_for": ["a seed"], "converged": false }), "waiting for a seed"),
            (json!({ "scanning": 5, "converged": false }), "5 keys so far"),
            (json!({ "trouble": "no etcd" }), "no etcd"),
        ] {
            let last_reason = why(changes).unwrap();
            assert!(last_reason.contains(expected), "{last_reason}");
        }
    }
}
