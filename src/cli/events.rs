//! The `watch` and `history` commands.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use clap::Args;
use datad_gossip::{
    Event,
    internal::{api::History, syntax::parse_duration},
    key::NodeName,
};

use super::{
    ask::{Ask, print},
    endpoint::Endpoint,
    failure::Failure,
    output,
    stream::{self, Message},
    target::Target,
};
use futures::StreamExt;

/// Delay before reconnecting a broken stream.
pub(super) const RECONNECT_DELAY: Duration = Duration::from_secs(2);

#[derive(Args)]
#[command(after_help = "\
Examples:
  # Events of the last hour, then live events
  datad-gossip watch --since 1h
  # Events for these keys, as JSON lines
  datad-gossip watch github.com/octocat/ --json")]
pub(crate) struct Watch {
    /// Show only events for keys with this prefix
    #[arg(value_name = "PREFIX", default_value = "")]
    prefix: String,
    /// Start this far in the past. Events from other nodes go back one hour at most
    #[arg(long, value_name = "TIME", default_value = "0s", value_parser = parse_duration)]
    since: Duration,
    #[command(flatten)]
    ask: Ask,
}

#[derive(Args)]
#[command(after_help = "Example:\n  datad-gossip history github.com/octocat/Hello-World")]
pub(crate) struct OfKey {
    /// A key (a repository's path without .git, a file's path, a package), a pattern, or a client's URL
    #[arg(value_name = "KEY")]
    key: Target,
    #[command(flatten)]
    ask: Ask,
}

/// Formats an event as one line.
pub(super) fn line(event: &Event) -> String {
    let at = humantime::format_rfc3339_seconds(SystemTime::UNIX_EPOCH + Duration::from_millis(event.at_ms));
    let because = event.because.as_ref().map(|cause| {
        let before = Duration::from_secs(event.at_ms.saturating_sub(cause.at_ms) / 1_000);
        format!("  <- {}, {} before", cause.text, humantime::format_duration(before))
    });
    format!("{at}  {}  {}{}", event.node, event.sentence(), because.unwrap_or_default())
}

pub(super) async fn watch(watch: &Watch) -> Result<(), Failure> {
    let json = watch.ask.json;
    follow(&watch.ask.endpoint, &watch.prefix, watch.since, |item| match item {
        Ok((data, event)) => Ok(output::line(if json { data.to_owned() } else { line(&event) }.as_str())?),
        Err(warning) => {
            output::stderr_line(warning);
            Ok(())
        }
    })
    .await
}

/// Calls `each` with every event for keys with this prefix (raw and parsed), and with warnings. Reconnects if the
/// stream breaks. Fails if the first connection fails or `each` does.
pub(super) async fn follow(
    endpoint: &Endpoint,
    prefix: &str,
    since: Duration,
    mut each: impl FnMut(Result<(&str, Event), &str>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let since = humantime::format_duration(since).to_string();
    let mut last = None::<String>;
    let mut has_connected = false;
    let mut last_ids = BTreeMap::new();
    loop {
        let begin = last.as_ref().map_or(("since", since.as_str()), |last| ("after", last.as_str()));
        let mut messages = match endpoint.stream("events", &[("prefix", prefix), begin]).await {
            Ok(response) => stream::messages(response),
            // Retry only after a successful connection.
            Err(error) if !has_connected => return Err(error.into()),
            Err(error) => {
                each(Err(&format!("{error:#}")))?;
                tokio::time::sleep(RECONNECT_DELAY).await;
                continue;
            }
        };
        has_connected = true;
        while let Some(Message { id, data }) = messages.next().await {
            last = id.or(last);
            match serde_json::from_str::<Event>(&data) {
                Ok(event) if is_new(&event, &mut last_ids) => each(Ok((&data, event)))?,
                Ok(_) => {}
                Err(_) => each(Err(&data))?,
            }
        }
        tokio::time::sleep(RECONNECT_DELAY).await;
    }
}

/// Filters out events that are replayed after a reconnect, using the last id seen from each node.
fn is_new(event: &Event, last_ids: &mut BTreeMap<NodeName, u64>) -> bool {
    let last = last_ids.entry(event.node.clone()).or_default();
    let is_new = event.id > *last;
    *last = event.id.max(*last);
    is_new
}

pub(super) async fn history(of: &OfKey) -> Result<(), Failure> {
    let document = of.ask.endpoint.get(&format!("history/{}", of.key.path), &[]).await?;
    print(document, of.ask.json, |history: &History| {
        let mut lines: Vec<String> = history.events.iter().map(line).collect();
        if lines.is_empty() {
            lines.push("no events recorded for this key".into());
        }
        lines.extend(history.unanswered.iter().map(|node| format!("{node} did not respond")));
        lines.join("\n")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_a_line_with_its_cause() {
        let event = serde_json::from_str(
            r#"{"id":1,"node":"n3","at_ms":61000,"event":"copied","key":"a/b","text":"was copied","because":{"id":0,"at_ms":0,"text":"n1 is dead"}}"#,
        );
        assert_eq!(line(&event.unwrap()), "1970-01-01T00:01:01Z  n3  a/b was copied  <- n1 is dead, 1m 1s before");
    }
}
