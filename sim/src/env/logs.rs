//! Puts an application's log lines, and the warnings of its nodes, into the trace.

use std::fmt;

use tracing::{
    Dispatch, Event, Level, Metadata, Subscriber,
    field::Field,
    subscriber::{NoSubscriber, set_default},
};
use tracing_subscriber::{
    Layer, Registry,
    filter::filter_fn,
    layer::{Context, SubscriberExt},
};

use super::handle::Env;

/// The libraries below a node.
const SILENT: [&str; 7] = ["chitchat", "datad_sim", "h2", "quinn", "quinn_proto", "ractor", "rustls"];

/// Collects the lines of this thread until the result is dropped.
pub(crate) fn collect() -> impl Sized {
    // With a single dispatcher, tracing lets any thread disable a log statement for all.
    let second = Dispatch::new(NoSubscriber::new());
    (second, set_default(Registry::default().with(filter_fn(is_shown)).with(Collector)))
}

fn is_shown(metadata: &Metadata<'_>) -> bool {
    let library = metadata.target().split("::").next().unwrap_or_default();
    let level = if library == "datad_gossip" { Level::WARN } else { Level::DEBUG };
    metadata.is_event() && !SILENT.contains(&library) && *metadata.level() <= level
}

struct Collector;

impl<S: Subscriber> Layer<S> for Collector {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let Some(env) = Env::try_current() else { return };
        let mut words = vec![event.metadata().level().to_string()];
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            words.push(if field.name() == "message" { format!("{value:?}") } else { format!("{field}={value:?}") });
        });
        env.note("log", words.join(" "));
    }
}
