//! What the nodes of this thread decide. A node logs each decision that matters, so the statements of its log serve as
//! coverage, and production code needs no marks for the simulator.

use std::{cell::RefCell, fmt};

use tracing::{
    Event, Metadata, Subscriber,
    field::Field,
    subscriber::{DefaultGuard, set_default},
};
use tracing_subscriber::{Layer, Registry, filter::filter_fn, layer::Context, prelude::*};

use super::running;
use crate::model::Decision;

thread_local! {
    /// The decisions that were not taken yet; `None` on a thread that does not listen.
    static HEARD: RefCell<Option<Vec<Decision>>> = const { RefCell::new(None) };
}

/// Collects the decisions on this thread in place of logging them, until the guard is dropped.
#[must_use]
pub fn listen() -> DefaultGuard {
    HEARD.set(Some(Vec::new()));
    let is_of_node = |about: &Metadata<'_>| about.is_event() && about.target().starts_with("datad_gossip");
    set_default(Registry::default().with(filter_fn(is_of_node)).with(Listener))
}

/// The decisions since the last call.
#[must_use]
pub fn take() -> Vec<Decision> {
    HEARD.with_borrow_mut(|heard| heard.as_mut().map(std::mem::take).unwrap_or_default())
}

/// Counts a probe as a decision of the machine that runs, if one does.
pub fn note_probe(name: &'static str) {
    note(name, None, || name.to_owned());
}

fn note(site: &'static str, key: Option<String>, text: impl FnOnce() -> String) {
    HEARD.with_borrow_mut(|heard| {
        if let Some(heard) = heard
            && let Some((machine, at)) = running::now()
        {
            heard.push(Decision { at, machine, site, key, text: text() });
        }
    });
}

struct Listener;

impl<S: Subscriber> Layer<S> for Listener {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut key = None;
        let mut words = Vec::new();
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            let value = format!("{value:?}");
            if field.name() == "key" {
                key = Some(value.clone());
            }
            words.push(if field.name() == "message" { value } else { format!("{field}={value}") });
        });
        note(event.metadata().name(), key, || words.join(" "));
    }
}
