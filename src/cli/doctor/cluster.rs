//! Diagnoses a cluster from the status of one node.

use std::collections::BTreeSet;

use datad_gossip::{
    admin::Obstacle,
    internal::api::{Clock, Member, Status},
};

use super::finding::Finding;

pub(super) fn advice(cause: Obstacle) -> &'static str {
    match cause {
        Obstacle::ClusterKey => "give both nodes the same key (--cluster-key-file), or certificates from the same CA",
        Obstacle::ClusterName => {
            "use the same --cluster on all nodes, and remove any --seed that belongs to another cluster"
        }
        Obstacle::Certificate => "renew the certificate (--tls-cert), or fix the system clock",
        Obstacle::Dns => "check the name server; fix the host name in --seed, or its DNS record",
        Obstacle::NameInUse => "choose another name with --name",
        Obstacle::Protocol => "upgrade all nodes, one release at a time",
        Obstacle::Mtu => "raise the MTU of the interfaces and tunnels between the two nodes to at least 1,280 bytes",
        Obstacle::Timeout => "start that node, or allow UDP packets of at least 1,200 bytes to and from its port",
        Obstacle::OwnAddress => "add another node's address with --seed",
        Obstacle::ExpectedMembers => "start the others, or lower --expect-members",
        Obstacle::NoStorage => "start a node with a --weight above 0",
        Obstacle::DiskSpace => "add disk space or a node, or unpin some keys",
        Obstacle::Replicas => "add a node, or lower --replicas",
        _ => "correct what this message names; the node's log has the details",
    }
}

/// Returns the findings of the node's own check, except those that [`diagnose`] derives from any release's status.
fn reported(status: &Status) -> impl Iterator<Item = Finding> {
    let findings = status.findings.iter().flatten();
    findings
        .filter(|one| {
            let is_own = one.node.as_ref() == Some(&status.node);
            match &*one.kind {
                "dead" => false,
                "trouble" => !is_own,
                "dns" => !is_own || status.members > 1,
                "unready" | "silent_seed" => !is_own || status.waiting_for.is_empty(),
                _ => true,
            }
        })
        .map(|one| Finding { is_note: !one.is_problem(), ..Finding::new(&one.message, &*one.advice) })
}

/// Returns the skewed clocks. If the node disagrees with all of several others, its own clock is to blame.
fn clocks(status: &Status, members: &[Member]) -> Vec<Clock> {
    let others = names(members, |member| member.name != status.node && member.state == "serving").len();
    let mut wrong = status.clocks_apart.clone();
    if wrong.len() == others && others > 1 {
        wrong.truncate(1);
        wrong[0].node = status.node.clone();
        wrong[0].ahead_seconds = -wrong[0].ahead_seconds;
    }
    wrong
}

/// Returns the findings, causes before effects.
pub(super) fn diagnose(status: &Status, members: &[Member]) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut note = |wrong: String, advice: &str| found.push(Finding::new(wrong, advice));
    if let Some(trouble) = &status.trouble {
        note(format!("{}: {trouble}", status.node), advice(status.cause_of(trouble)));
    }
    let is_cut_off = !status.seeds.is_empty() && status.members <= 1;
    let lacks_members = is_cut_off || members.iter().any(Member::is_missing);
    for missing in &status.waiting_for {
        if lacks_members && status.cause_of(missing) == Obstacle::Replicas {
            // This is only the effect, and fewer replicas would be the wrong remedy.
            continue;
        }
        note(format!("{} is waiting for {missing}", status.node), advice(status.cause_of(missing)));
    }
    for clock in clocks(status, members) {
        let seconds = clock.ahead_seconds.unsigned_abs();
        let way = if clock.ahead_seconds > 0 { "ahead" } else { "behind" };
        note(format!("the clock of {} is {seconds} s {way}", clock.node), "synchronize both clocks with NTP");
    }
    for one in &status.settings_differ {
        let wrong = format!("`{}` is {} on {} and {} on {}", one.setting, one.here, status.node, one.there, one.node);
        let advice = match one.is_origin() {
            true => "correct the URL, unless both origins serve the same data; each node fetches its keys from its own",
            false => "use the same value on all nodes; until then, surplus copies are kept",
        };
        note(wrong, advice);
    }
    let gone: Vec<&str> = names(members, Member::is_missing);
    if !gone.is_empty() {
        let (verb, advice) = match gone.len() {
            1 => (
                "is",
                "restart it, or remove it if it will not return (members --remove NAME); if it runs, allow UDP to and from it",
            ),
            _ => (
                "are",
                "restart them, or remove those that will not return (members --remove NAME); if they run, allow UDP to and from them",
            ),
        };
        note(format!("{} of {} members {verb} dead: {}", gone.len(), members.len(), gone.join(", ")), advice);
    }
    for peer in &status.avoided {
        let wrong = format!("{} does not respond to {}, although it is alive", peer.node, status.node);
        note(
            wrong,
            "allow UDP between the two nodes in both directions, and check --advertise on the one that does not respond",
        );
    }
    let current = members.iter().filter(|member| !has_departed(member));
    let versions: BTreeSet<&str> = current.filter_map(|member| member.version.as_deref()).collect();
    if versions.len() > 1 {
        let versions: Vec<&str> = versions.into_iter().collect();
        note(format!("members run different versions: {}", versions.join(", ")), "finish the upgrade");
    }
    let other = names(members, |member| member.serves_other);
    if !other.is_empty() {
        note(
            format!("a different kind of data is served by {}", other.join(", ")),
            "give all nodes the same --git or --files",
        );
    }
    if status.ledger_mismatches > 0 {
        note(
            format!("{} found ledger replicas that do not match their digest", status.node),
            "this is a bug in datad-gossip; please report it",
        );
    }
    found.extend(reported(status));
    found
}

fn has_departed(member: &Member) -> bool {
    member.disposable && matches!(&*member.state, "left" | "dead")
}

fn names(members: &[Member], are: impl Fn(&Member) -> bool) -> Vec<&str> {
    members.iter().filter(|member| are(member)).map(|member| member.name.as_str()).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn found(status: Value, member: Value) -> Vec<String> {
        let mut healthy = json!({
            "node": "n1", "members": 2, "keys": 9, "under_replicated": 0, "fetching": 0, "converged": true,
        });
        healthy.as_object_mut().unwrap().extend(status.as_object().unwrap().clone());
        let members = ["n1", "n2"].map(|name| {
            let mut it = json!({
                "name": name, "incarnation": 1, "address": "127.0.0.1:1", "http": null, "state": "serving",
                "accepting": true, "keys": 1, "version": "0.1.0",
            });
            if name == "n2" {
                it.as_object_mut().unwrap().extend(member.as_object().unwrap().clone());
            }
            serde_json::from_value(it).unwrap()
        });
        diagnose(&serde_json::from_value(healthy).unwrap(), &members)
            .into_iter()
            .map(|one| one.wrong + " " + &one.advice)
            .collect()
    }

    #[test]
    fn a_healthy_cluster_has_nothing_and_each_fault_is_named_with_what_to_do() {
        assert_eq!(found(json!({}), json!({})), Vec::<String>::new());
        assert_eq!(found(json!({ "full": true }), json!({ "accepting": false })), Vec::<String>::new());
        let setting = json!([{ "node": "n2", "setting": "replicas", "here": "2", "there": "3" }]);
        for (status, member, words) in [
            (json!({ "trouble": "the catalog cannot be written to disk" }), json!({}), ["catalog", "log"]),
            (json!({ "waiting_for": ["reworded"], "causes": { "reworded": "dns" } }), json!({}), ["reworded", "DNS"]),
            (json!({ "clocks_apart": [{ "node": "n2", "ahead_seconds": -600 }] }), json!({}), ["600 s behind", "NTP"]),
            (json!({ "settings_differ": setting }), json!({}), ["`replicas` is 2 on n1 and 3 on n2", "same value"]),
            (
                json!({ "avoided": [{ "node": "n2", "failures": 3 }] }),
                json!({}),
                ["n2 does not respond", "both directions"],
            ),
            (json!({}), json!({ "state": "dead" }), ["1 of 2 members is dead: n2", "--remove"]),
            (json!({}), json!({ "version": "0.2.0" }), ["0.1.0, 0.2.0", "upgrade"]),
        ] {
            let found = found(status, member);
            assert_eq!(found.len(), 1, "{found:?}");
            assert!(words.iter().all(|word| found[0].contains(word)), "{found:?} lacks one of {words:?}");
        }
    }

    #[test]
    fn a_departed_disposable_member_is_no_problem() {
        for state in ["left", "dead"] {
            let member = json!({ "state": state, "disposable": true, "version": "0.0.9" });
            assert_eq!(found(json!({}), member), Vec::<String>::new());
        }
    }
}
