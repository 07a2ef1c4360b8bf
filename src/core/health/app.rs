//! Findings about an application's caches and actors. Each names the worst case of one type, so 100,000 actors give a few lines.

use std::{collections::BTreeMap, time::Duration};

use super::{
    finding::{Finding, Severity},
    stores,
};
use crate::{
    core::{
        app::{
            report::{ActorReport, AppReport, CacheReport, DurableReport, Incident, Queue, StuckMessage},
            statistics::BLOCKED_AFTER,
        },
        membership::View,
    },
    key::NodeName,
    syntax::printable::printable,
    util::plural::counted,
};

/// An actor is overloaded if its queue has this length,
const LONG_QUEUE: u64 = 100;
/// or if it has this one, and a call waits for [`LONG_WAIT`].
const SHORT_QUEUE: u64 = 5;
const LONG_WAIT: Duration = Duration::from_secs(1);
/// A due message is late after this time. A failover takes less.
const LATE_AFTER: Duration = Duration::from_secs(10);
/// A snapshot that keeps dead rows is a note until it has this age.
const SNAPSHOT_AGE_MAX: Duration = Duration::from_secs(60);
/// How long a failure is reported, and how long lost state is a warning.
const RECENT: Duration = Duration::from_secs(600);
/// How long lost state is a note.
const LOSS_TTL: Duration = Duration::from_secs(3_600);
const HIDDEN: &str = " (the admin token shows more)";

/// The reports of one cache or actor type, each with its node.
type Reports<'a, R> = [(&'a NodeName, &'a R)];

/// Returns the findings, causes before their effects.
pub(crate) fn diagnose_app(view: &View, reports: &BTreeMap<NodeName, AppReport>) -> Vec<Finding> {
    let mut caches = BTreeMap::<&str, Vec<_>>::new();
    let mut actors = BTreeMap::<&str, Vec<_>>::new();
    for (node, report) in reports {
        for cache in &report.caches {
            caches.entry(&cache.name).or_default().push((node, cache));
        }
        for actor in &report.actors {
            actors.entry(&actor.name).or_default().push((node, actor));
        }
    }
    let mut findings = stores::diagnose(view, |node, name| outage_text(reports.get(node)?, name));
    findings.extend(old_snapshot(reports));
    findings.extend(unhosted_types(reports));
    for (name, reports) in caches {
        findings.extend([failing_loader(name, &reports), blocked_loader(name, &reports)].into_iter().flatten());
    }
    for (name, reports) in actors {
        findings.extend(diagnose_type(name, &reports));
    }
    findings
}

fn diagnose_type(name: &str, reports: &Reports<'_, ActorReport>) -> Vec<Finding> {
    let durable = Vec::from_iter(reports.iter().filter_map(|(node, actor)| Some((*node, actor.durable.as_ref()?))));
    let mut findings = Vec::from_iter(failing_rows(name, &durable));
    findings.extend(failing_poll(name, &durable));
    findings.extend(failing_start(name, reports));
    findings.extend(crashing_message(name, &durable));
    findings.extend(blocked_handler(name, reports));
    findings.extend(stuck_message(name, &durable));
    findings.extend(overloaded_actor(name, reports));
    // Each of the others makes messages late.
    if findings.iter().all(|finding| finding.severity == Severity::Note) {
        findings.extend(late_message(name, &durable));
    }
    findings.extend(second_cluster(name, &durable));
    findings.extend(unavailable_summaries(name, &durable));
    findings.extend(missing_summaries(name, &durable));
    findings.extend(lost_state(name, reports));
    findings.extend(dead_host(name, reports));
    findings
}

fn outage_text(report: &AppReport, name: &str) -> Option<String> {
    let actor = report.actors.iter().find(|actor| actor.name == name)?;
    Some(cause(actor.durable.as_ref()?.outage.as_ref()?.error.as_deref()))
}

fn failing_loader(name: &str, reports: &Reports<'_, CacheReport>) -> Option<Finding> {
    let incidents = reports.iter().filter_map(|(node, cache)| Some((*node, cache.load_error.as_ref()?)));
    let (node, incident, others) = worst_incident(incidents)?;
    let key = incident.id.as_deref().map(|key| format!(", for the key {}", printable(key))).unwrap_or_default();
    let when = time(incident.ago);
    let cause = cause(incident.error.as_deref());
    let message = format!("the loader of the cache {name} has failed on {node}{others}, last {when} ago{key}{cause}");
    let advice =
        "check what the loader calls, from that node; reads get another node's value, a stale one, or this error";
    Some(Finding { severity: severity_of(incident), kind: "loader_failing", node: Some(node.clone()), message, advice })
}

fn blocked_loader(name: &str, reports: &Reports<'_, CacheReport>) -> Option<Finding> {
    let loads = reports.iter().filter_map(|(node, cache)| Some((*node, cache.oldest_load.as_ref()?)));
    let (node, load) = loads.filter(|(_, load)| load.age >= BLOCKED_AFTER).max_by_key(|(_, load)| load.age)?;
    let key = load.id.as_deref().map_or_else(|| HIDDEN.to_owned(), |key| format!(", for the key {}", printable(key)));
    let message = format!("the loader of the cache {name} has been running for {} on {node}{key}", time(load.age));
    Some(warning("loader_blocked", node, message, "check what the loader calls; it fails after its `load_timeout`"))
}

/// Reports failed loads and saves, unless the whole store fails.
fn failing_rows(name: &str, reports: &Reports<'_, DurableReport>) -> Option<Finding> {
    let working = reports.iter().filter(|(_, durable)| durable.outage.is_none());
    let incidents = working.filter_map(|(node, durable)| Some((*node, durable.store_error.as_ref()?)));
    let (node, incident, others) = worst_incident(incidents)?;
    let actor = subject(name, incident.id.as_deref());
    let when = time(incident.ago);
    let cause = cause(incident.error.as_deref());
    let message = format!("{node}{others} could not load or save {actor}, last {when} ago{cause}");
    let advice = "check the database's log; if the state cannot be decoded, deploy a version that can";
    Some(Finding { severity: severity_of(incident), kind: "store_errors", node: Some(node.clone()), message, advice })
}

/// Reports that messages and timers cannot be found, unless the whole store fails.
fn failing_poll(name: &str, reports: &Reports<'_, DurableReport>) -> Option<Finding> {
    let working = reports.iter().filter(|(_, durable)| durable.outage.is_none());
    let polls = working.filter_map(|(node, durable)| Some((*node, durable.failing_poll.as_ref()?)));
    let (node, poll) = polls.max_by_key(|(_, poll)| poll.ago)?;
    let duration = time(poll.ago);
    let cause = cause(poll.error.as_deref());
    let message = format!("{node} has been unable to read the messages and timers of {name} for {duration}{cause}");
    let advice = "they wait until it can; check the rights and locks on the table of messages";
    Some(Finding { severity: Severity::Error, kind: "message_poll_failing", node: Some(node.clone()), message, advice })
}

fn second_cluster(name: &str, reports: &Reports<'_, DurableReport>) -> Option<Finding> {
    let (node, second) = reports.iter().find_map(|(node, durable)| Some((*node, durable.second_cluster.as_ref()?)))?;
    let cluster = match &second.name {
        Some(cluster) => format!("another cluster, named {},", printable(cluster)),
        None => "another cluster, which has no name,".to_owned(),
    };
    if second.is_senior {
        let message = format!("{node} does not host {name}, because {cluster} has used this store for longer");
        let advice =
            "give this cluster a database of its own; if the other one has stopped for good, restart this node";
        return Some(Finding {
            severity: Severity::Error,
            kind: "second_cluster",
            node: Some(node.clone()),
            message,
            advice,
        });
    }
    let message = format!("{cluster} also hosts {name} on this store, such as on its node {}", printable(&second.node));
    let severity = if second.is_intended { Severity::Note } else { Severity::Warning };
    let advice = "it handles some of this cluster's messages and timers; give it a database of its own, \
        or set DATAD_SHARED_STORES=true if that is intended";
    Some(Finding { severity, kind: "second_cluster", node: Some(node.clone()), message, advice })
}

fn unavailable_summaries(name: &str, reports: &Reports<'_, DurableReport>) -> Option<Finding> {
    let mut summaries = reports.iter().filter_map(|(node, durable)| Some((*node, durable.summaries.as_ref()?)));
    let (node, report) = summaries.find(|(_, it)| it.is_unsupported || it.obstacle.is_some())?;
    let kind = "summaries_unavailable";
    let Some(obstacle) = &report.obstacle else {
        let message = format!("{node} saves {name} without summaries, because its store has none");
        let advice = "only SqliteStore and PostgresStore have them, without a wrapper";
        return Some(Finding { severity: Severity::Note, kind, node: Some(node.clone()), message, advice });
    };
    let message = format!("{node} cannot set up the summaries of {name}: {}", printable(obstacle));
    Some(warning(
        kind,
        node,
        message,
        "calls work; once that is fixed, call `refresh_summaries` for the actors that were saved before",
    ))
}

fn missing_summaries(name: &str, reports: &Reports<'_, DurableReport>) -> Option<Finding> {
    let summaries = reports.iter().filter_map(|(node, durable)| Some((*node, durable.summaries.as_ref()?)));
    let (node, counted_by) = summaries.clone().filter(|(_, it)| it.missing > 0).max_by_key(|(_, it)| it.missing)?;
    let mut message =
        format!("the summary of {name} is missing or outdated for {}", counted(counted_by.missing, "actor", "actors"));
    if let Some(refusal) = summaries.filter_map(|(_, it)| it.refusal.as_ref()).min_by_key(|refusal| refusal.ago) {
        let actor = subject(name, refusal.id.as_deref());
        message +=
            &format!("; that of {actor} was refused {} ago{}", time(refusal.ago), cause(refusal.error.as_deref()));
    }
    let advice =
        "queries of datad_summaries get NULL for those; fix the cause of any refusal, and call `refresh_summaries`";
    Some(warning("summaries_missing", node, message, advice))
}

/// Names only the oldest one, because the types usually share a database.
fn old_snapshot(reports: &BTreeMap<NodeName, AppReport>) -> Option<Finding> {
    let actors = reports.iter().flat_map(|(node, report)| report.actors.iter().map(move |actor| (node, actor)));
    let snapshots =
        actors.filter_map(|(node, actor)| Some((node, actor, actor.durable.as_ref()?.old_snapshot.as_ref()?)));
    let (node, actor, snapshot) = snapshots.max_by_key(|(_, _, snapshot)| snapshot.age)?;
    let holder = snapshot.holder.as_deref().map_or_else(|| "a transaction".to_owned(), printable);
    let message = format!(
        "{holder} has held a snapshot of the store of {} for at least {}, and its tables have {} dead rows{}",
        actor.name,
        time(snapshot.age),
        snapshot.dead_rows,
        hint(snapshot.holder.as_deref())
    );
    let severity = if snapshot.age < SNAPSHOT_AGE_MAX { Severity::Note } else { Severity::Warning };
    let advice = "saves and deliveries slow down until it ends; end it, or take backups from a standby without hot_standby_feedback";
    Some(Finding { severity, kind: "old_snapshot", node: Some(node.clone()), message, advice })
}

fn unhosted_types(reports: &BTreeMap<NodeName, AppReport>) -> Vec<Finding> {
    let durable = reports.values().flat_map(|report| &report.actors).filter_map(|actor| actor.durable.as_ref());
    let late = durable.flat_map(|durable| &durable.unhosted).filter(|(_, age)| *age >= LATE_AFTER);
    let mut findings = Vec::new();
    for (name, age) in BTreeMap::from_iter(late.cloned()) {
        let message =
            format!("no member hosts {}, whose messages or timers have been due for {}", printable(&name), time(age));
        let advice = "start a node with that type; to remove or rename a type, see docs/messages.md";
        findings.push(Finding { severity: Severity::Warning, kind: "type_unhosted", node: None, message, advice });
    }
    findings
}

fn crashing_message(name: &str, reports: &Reports<'_, DurableReport>) -> Option<Finding> {
    let suspects = reports.iter().filter_map(|(node, durable)| Some((*node, durable.suspect.as_ref()?)));
    let (node, suspect) = suspects.max_by_key(|(_, suspect)| (suspect.unended, suspect.age))?;
    let which = message_name(suspect);
    let actor = subject(name, suspect.id.as_deref());
    let times = counted(suspect.unended, "time", "times");
    let count = more(reports.iter().map(|(_, durable)| durable.suspects).sum(), "suspects");
    let hidden = hint(suspect.id.as_deref());
    let message = format!("a process has died {times} while it handled {which} to {actor}{count}{hidden}");
    let advice =
        "its handler may overflow the stack or use up the memory; fix that, or run `actors TYPE ID --discard MESSAGE`";
    Some(warning("message_crashing", node, message, advice))
}

fn message_name(stuck: &StuckMessage) -> String {
    stuck.message_id.as_deref().map_or_else(|| "a message".to_owned(), |id| format!("the message {id}"))
}

fn failing_start(name: &str, reports: &Reports<'_, ActorReport>) -> Option<Finding> {
    let incidents = reports.iter().filter_map(|(node, actor)| Some((*node, actor.start_error.as_ref()?)));
    let (node, incident, others) = worst_incident(incidents)?;
    let actor = subject(name, incident.id.as_deref());
    let when = time(incident.ago);
    let cause = cause(incident.error.as_deref());
    let message = format!("{node}{others} could not start {actor}, last {when} ago{cause}");
    let advice = "check what its `pre_start` calls, from that node; the next call tries again";
    let severity = severity_of(incident);
    Some(Finding { severity, kind: "actor_start_failing", node: Some(node.clone()), message, advice })
}

fn blocked_handler(name: &str, reports: &Reports<'_, ActorReport>) -> Option<Finding> {
    let handlers = reports.iter().filter_map(|(node, actor)| Some((*node, actor.oldest_handler.as_ref()?)));
    let (node, handler) = handlers.filter(|(_, it)| it.age >= BLOCKED_AFTER).max_by_key(|(_, it)| it.age)?;
    let actor = subject(name, handler.id.as_deref());
    let count = more(reports.iter().map(|(_, actor)| actor.blocked_handlers).sum(), "blocked");
    let hidden = hint(handler.id.as_deref());
    let message = format!("the handler of {actor} has been blocked for {} on {node}{count}{hidden}", time(handler.age));
    let advice =
        "check the service that the handler calls, and give that call a timeout; `actors TYPE ID` shows what waits";
    Some(warning("handler_blocked", node, message, advice))
}

fn stuck_message(name: &str, reports: &Reports<'_, DurableReport>) -> Option<Finding> {
    let messages = reports.iter().filter_map(|(node, durable)| Some((*node, durable.stuck.as_ref()?)));
    let (node, stuck) = messages.max_by_key(|(_, stuck)| stuck.age)?;
    let which = message_name(stuck);
    let actor = subject(name, stuck.id.as_deref());
    let times = counted(stuck.failures, "time", "times");
    let count = more(reports.iter().map(|(_, durable)| durable.stuck_messages).sum(), "stuck");
    let cause = cause(stuck.error.as_deref());
    let message = format!("{which} to {actor} has failed {times} in {} on {node}{count}{cause}", time(stuck.age));
    let advice = "it holds up its sender's later messages; fix the cause, or run `actors TYPE ID --discard MESSAGE`";
    Some(warning("message_stuck", node, message, advice))
}

fn overloaded_actor(name: &str, reports: &Reports<'_, ActorReport>) -> Option<Finding> {
    let queues = reports.iter().flat_map(|(node, actor)| actor.longest_queues.iter().map(|queue| (*node, queue)));
    let (node, queue) = queues.filter(|(_, queue)| is_overloaded(queue)).max_by_key(|(_, queue)| queue.length)?;
    let actor = subject(name, queue.id.as_deref());
    let hidden = hint(queue.id.as_deref());
    let message = format!("{actor} is overloaded on {node}: {} calls and messages wait for it{hidden}", queue.length);
    let advice = "an actor handles one request at a time; spread the work over more ids, or make its handler faster";
    Some(warning("actor_overloaded", node, message, advice))
}

fn is_overloaded(queue: &Queue) -> bool {
    !queue.is_blocked && (queue.length >= LONG_QUEUE || (queue.length >= SHORT_QUEUE && queue.wait >= LONG_WAIT))
}

fn late_message(name: &str, reports: &Reports<'_, DurableReport>) -> Option<Finding> {
    let due = reports.iter().filter_map(|(node, it)| Some((*node, it.oldest_due.as_ref()?, it.used_up_permits)));
    let (node, due, permits) = due.filter(|(_, due, _)| due.age >= LATE_AFTER).max_by_key(|(_, due, _)| due.age)?;
    let actor = subject(name, due.id.as_deref());
    let hidden = hint(due.id.as_deref());
    let mut message = format!("a message or a timer of {actor} has been due for {} on {node}{hidden}", time(due.age));
    let mut advice = "messages arrive faster than they are handled; `actors TYPE --pending` lists them";
    if let Some(limit) = permits {
        message += &format!("; the permits of CONCURRENT_HANDLERS_MAX = {limit} are used up");
        advice = "raise CONCURRENT_HANDLERS_MAX, add hosts, or make the handlers faster; `actors TYPE --pending` lists what waits";
    }
    Some(warning("message_late", node, message, advice))
}

fn lost_state(name: &str, reports: &Reports<'_, ActorReport>) -> Option<Finding> {
    let losses = reports.iter().filter_map(|(node, actor)| Some((*node, actor.loss.as_ref()?)));
    let (node, loss) = losses.filter(|(_, loss)| loss.ago < LOSS_TTL).min_by_key(|(_, loss)| loss.ago)?;
    let actor = subject(name, loss.id.as_deref());
    let count = more(reports.iter().map(|(_, actor)| actor.losses).sum(), "lost since the nodes started");
    let cause = cause(loss.error.as_deref());
    let message = format!("the state of {actor} was lost on {node} {} ago{count}{cause}", time(loss.ago));
    let severity = if loss.ago < RECENT { Severity::Warning } else { Severity::Note };
    let advice = "that node's log names each actor and the reason";
    Some(Finding { severity, kind: "state_lost", node: Some(node.clone()), message, advice })
}

/// It is only a note, because an actor in memory is expected to end with its node.
fn dead_host(name: &str, reports: &Reports<'_, ActorReport>) -> Option<Finding> {
    let deaths = reports.iter().filter_map(|(_, actor)| actor.dead_host.as_ref());
    let (node, ago) = deaths.filter(|(_, ago)| *ago < LOSS_TTL).min_by_key(|(_, ago)| *ago)?;
    let message = format!("the state of the {name} actors on {node} was lost when it died, {} ago", time(*ago));
    let advice = "they start empty; for state that must survive a crash, use a durable actor";
    Some(Finding { severity: Severity::Note, kind: "state_lost", node: Some(node.clone()), message, advice })
}

/// Returns the latest of the recent failures, preferring one that lasts, and a text for the other nodes with such a one.
fn worst_incident<'a>(
    incidents: impl Iterator<Item = (&'a NodeName, &'a Incident)> + Clone,
) -> Option<(&'a NodeName, &'a Incident, String)> {
    let recent = incidents.filter(|(_, incident)| incident.ago < RECENT);
    let (node, worst) = recent.clone().min_by_key(|(_, incident)| (!incident.is_current, incident.ago))?;
    let others = recent.filter(|(other, incident)| *other != node && incident.is_current == worst.is_current).count();
    let others =
        if others > 0 { format!(" and {}", counted(others, "other node", "other nodes")) } else { String::new() };
    Some((node, worst, others))
}

/// A recent failure is a warning, and becomes a note once the operation works again.
fn severity_of(incident: &Incident) -> Severity {
    if incident.is_current { Severity::Warning } else { Severity::Note }
}

fn warning(kind: &'static str, node: &NodeName, message: String, advice: &'static str) -> Finding {
    Finding { severity: Severity::Warning, kind, node: Some(node.clone()), message, advice }
}

fn subject(name: &str, id: Option<&str>) -> String {
    id.map_or_else(|| format!("an actor of the type {name}"), |id| format!("{name} {}", printable(id)))
}

fn cause(error: Option<&str>) -> String {
    error.map_or_else(|| HIDDEN.to_owned(), |error| format!(": {}", printable(error)))
}

fn hint(id: Option<&str>) -> &'static str {
    if id.is_some() { "" } else { HIDDEN }
}

fn more(count: u64, state: &str) -> String {
    if count > 1 { format!(" (one of {count} {state})") } else { String::new() }
}

fn time(duration: Duration) -> String {
    match duration.as_secs() {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7_200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3_600),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::app::report::Waiting;

    const SECOND: Duration = Duration::from_secs(1);

    fn kinds(report: &ActorReport) -> Vec<(&'static str, Severity)> {
        let findings = diagnose_type("card", &[(&NodeName::new("n1").unwrap(), report)]);
        findings.iter().map(|finding| (finding.kind, finding.severity)).collect()
    }

    #[test]
    fn a_queue_is_an_overload_if_it_is_long_or_slow() {
        let queue = |length, wait| is_overloaded(&Queue { length, wait, ..Queue::default() });
        assert!(queue(100, Duration::ZERO) && queue(5, SECOND));
        assert!(!queue(99, SECOND / 2) && !queue(4, 9 * SECOND));
    }

    #[test]
    fn a_blocked_handler_is_reported_instead_of_its_effects() {
        let waiting = Some(Waiting { age: 20 * SECOND, id: None });
        let durable = Some(DurableReport { oldest_due: waiting.clone(), ..DurableReport::default() });
        let mut report = ActorReport { durable, ..ActorReport::default() };
        assert_eq!(kinds(&report), [("message_late", Severity::Warning)]);
        report.durable.as_mut().unwrap().used_up_permits = Some(4);
        let findings = diagnose_type("card", &[(&NodeName::new("n1").unwrap(), &report)]);
        assert!(findings[0].message.ends_with("CONCURRENT_HANDLERS_MAX = 4 are used up"), "{findings:?}");
        report.oldest_handler = waiting;
        report.longest_queues = vec![Queue { length: 500, is_blocked: true, ..Queue::default() }];
        assert_eq!(kinds(&report), [("handler_blocked", Severity::Warning)]);
    }

    #[test]
    fn lost_state_becomes_a_note_and_then_ends() {
        let after =
            |ago| kinds(&ActorReport { loss: Some(Incident { ago, ..Incident::default() }), ..ActorReport::default() });
        assert_eq!(after(SECOND), [("state_lost", Severity::Warning)]);
        assert_eq!(after(RECENT), [("state_lost", Severity::Note)]);
        assert_eq!(after(LOSS_TTL), []);
    }
}
