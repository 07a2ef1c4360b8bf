//! The `actors` command: lists and inspects an embedding application's actors.

use std::time::{Duration, SystemTime};

use clap::Args;
use datad_gossip::{
    durable_actors::MessageId,
    internal::{
        api::{Actor, ActorIds, ActorMessage, ActorMessages, App, Discarded, DiscardedAll},
        printable, shortened,
    },
};
use reqwest::Method;
use serde_json::Value;

use super::{
    app_tables::{self, Rows},
    ask::{Ask, print, typed},
    failure::Failure,
    output,
    table::{Table, yes_no},
};

#[derive(Args)]
#[command(after_help = "\
Examples:
  # The figures of all caches and actor types, by node
  datad-gossip actors --at http://10.0.0.1:9090
  # The ids of a type; one actor; the messages and timers of a type
  datad-gossip actors account --admin-token-file admin.token
  datad-gossip actors account 7
  datad-gossip actors account --pending
  # Give up a message that keeps failing
  datad-gossip actors account 7 --discard 6f1c0e5a9b7d4c3e8a2f1b0d9c8e7a65

All but the first need the admin token. None of them starts an actor.")]
pub(crate) struct Actors {
    /// The name of an actor type
    #[arg(value_name = "TYPE", value_parser = parse_type)]
    actor: Option<String>,
    /// The JSON of a durable actor's id, where a string needs no quotes, or the key of a key actor
    #[arg(value_name = "ID", allow_negative_numbers = true)]
    id: Option<String>,
    /// List all messages and timers that wait for the type, or for the actor
    #[arg(long, requires = "actor")]
    pending: bool,
    /// Delete this message or timer of the actor, so that it never takes effect
    #[arg(long, value_name = "MESSAGE", requires = "id", conflicts_with = "pending")]
    discard: Option<MessageId>,
    /// Delete all messages and timers that wait for the actor
    #[arg(long, requires = "id", conflicts_with_all = ["pending", "discard"])]
    discard_all: bool,
    #[command(flatten)]
    ask: Ask,
}

fn parse_type(text: &str) -> Result<String, String> {
    let is_name = text.chars().all(|letter| letter.is_ascii_alphanumeric() || ".-_".contains(letter));
    if !is_name || matches!(text, "" | "." | "..") {
        return Err("a type's name has letters, digits, `.`, `-` and `_`; `actors` lists the types".to_owned());
    }
    Ok(text.to_owned())
}

pub(super) async fn actors(options: &Actors) -> Result<(), Failure> {
    let ask = &options.ask;
    let Some(actor) = &options.actor else {
        let document = ask.endpoint.get("app", &[]).await?;
        ask.endpoint.check_token();
        return print(document, ask.json, overview);
    };
    let route = format!("actors/{actor}");
    let query = Vec::from_iter(options.id.as_deref().map(|id| ("id", id)));
    if let Some(message) = options.discard {
        let document = ask.endpoint.change(Method::DELETE, &format!("{route}/messages/{message}"), &query).await?;
        return print(document, ask.json, |done: &Discarded| format!("discarded the message {}", done.message));
    }
    if options.discard_all {
        let document = ask.endpoint.change(Method::DELETE, &format!("{route}/messages"), &query).await?;
        return print(document, ask.json, |done: &DiscardedAll| {
            format!("messages and timers discarded: {}", done.count)
        });
    }
    if options.pending {
        return list_messages(ask, &format!("{route}/messages"), &query).await;
    }
    if options.id.is_none() {
        return list_ids(ask, &route).await;
    }
    print(ask.endpoint.get(&format!("{route}/state"), &query).await?, ask.json, |found| actor_text(actor, found))
}

fn overview(app: &App) -> String {
    let text = app_tables::text(app, Rows::ByNode);
    if text.is_empty() { "no member has caches or actors".to_owned() } else { text }
}

/// Prints one id on each line, a page at a time.
async fn list_ids(ask: &Ask, route: &str) -> Result<(), Failure> {
    let mut after = None;
    loop {
        let page: ActorIds = typed(fetch_page(ask, route, &[], after.as_deref()).await?)?;
        for id in page.ids {
            let line = if ask.json { Value::from(id).to_string() } else { id };
            output::line(&printable(&line))?;
        }
        let Some(next) = page.next else { return Ok(()) };
        after = Some(next);
    }
}

/// Prints a table for each page, or one line of JSON for each message.
async fn list_messages(ask: &Ask, route: &str, query: &[(&str, &str)]) -> Result<(), Failure> {
    let mut after = None;
    loop {
        let document = fetch_page(ask, route, query, after.as_deref()).await?;
        let page: ActorMessages = typed(document.clone())?;
        if ask.json {
            for message in document["messages"].as_array().into_iter().flatten() {
                output::line(&printable(&message.to_string()))?;
            }
        } else if after.is_none() || !page.messages.is_empty() {
            output::line(&messages_text(&page.messages))?;
        }
        let Some(next) = page.next else { return Ok(()) };
        after = Some(next);
    }
}

async fn fetch_page(ask: &Ask, route: &str, query: &[(&str, &str)], after: Option<&str>) -> anyhow::Result<Value> {
    let query = Vec::from_iter(query.iter().copied().chain(after.map(|after| ("after", after))));
    ask.endpoint.get(route, &query).await
}

fn actor_text(name: &str, actor: &Actor) -> String {
    let mut pairs = vec![
        ("actor", format!("{name} {}", printable(&actor.id))),
        ("node", actor.node.as_ref().map_or_else(|| "none hosts the type".to_owned(), ToString::to_string)),
        ("in memory", actor.in_memory.map_or_else(|| "unknown".to_owned(), yes_no)),
        ("queue", actor.queued.to_string()),
    ];
    pairs.extend(actor.busy_ms.map(|ms| ("handler", format!("running for {:.0?}", Duration::from_millis(ms)))));
    let stored = match &actor.stored {
        Some(stored) => format!("version {}, saved by version {} of the type", stored.version, stored.type_version),
        None if actor.durable => "none: it was never saved, or has been deleted".to_owned(),
        None => "none: the type is not durable".to_owned(),
    };
    pairs.push(("stored state", stored));
    let mut parts = vec![Table::of_pairs(pairs).text()];
    if let Some(stored) = &actor.stored {
        parts.push(Vec::from_iter(format!("{:#}", stored.state).lines().map(printable)).join("\n"));
    }
    if actor.durable {
        parts.push(messages_text(&actor.pending.messages));
    }
    parts.extend(actor.pending.next.as_ref().map(|_| "more may be pending; --pending lists all".to_owned()));
    parts.join("\n\n")
}

fn messages_text(messages: &[ActorMessage]) -> String {
    if messages.is_empty() {
        return "no pending messages or timers".to_owned();
    }
    let mut table = Table::new(&["message", "to", "from", "due", "failures", "request", "error"]);
    for message in messages {
        let from = match (&message.timer, &message.from_type, &message.from_id) {
            (Some(name), ..) => format!("timer {name}"),
            (None, Some(actor), Some(id)) => format!("{actor} {id}"),
            _ => "a transaction".to_owned(),
        };
        let due = humantime::format_rfc3339_seconds(SystemTime::UNIX_EPOCH + Duration::from_millis(message.due_ms));
        let cells = [
            message.message.clone(),
            message.to.clone(),
            from,
            due.to_string(),
            message.failures.to_string(),
            request_text(&message.request),
            message.error.clone().unwrap_or_default(),
        ];
        table.row(cells.map(|cell| printable(&cell)));
    }
    table.trim();
    table.text()
}

/// Returns the start of a request, which may have 256 KiB. `--json` prints all of it.
fn request_text(request: &Value) -> String {
    const CHARACTERS_SHOWN: usize = 60;
    shortened(&request.to_string(), CHARACTERS_SHOWN)
}
