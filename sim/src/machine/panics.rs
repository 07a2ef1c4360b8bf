//! Panics inside simulated nodes. Tokio catches them in the task in which they happen; a run still
//! has to know them, because a node that panics by itself is broken even if its supervisor restarts
//! it.

use std::{cell::RefCell, panic, sync::Once};

thread_local! {
    static SEEN: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

/// The message of actors that were made to panic.
const TOLD: &str = "was told to fail";

/// From now on, panics of nodes on this thread are collected instead of printed. One of the simulator itself
/// ends the run.
pub fn collect() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let usual = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            let text = info.to_string();
            let is_of_node = tokio::task::try_id().is_some();
            let taken = SEEN.try_with(|seen| match seen.try_borrow_mut().as_deref_mut() {
                Ok(Some(seen)) if is_of_node => {
                    seen.push(text);
                    true
                }
                _ => false,
            });
            if !taken.unwrap_or(false) {
                usual(info);
            }
        }));
    });
    SEEN.set(Some(Vec::new()));
}

/// The first panic since the last call that the run did not cause.
#[must_use]
pub fn unasked() -> Option<String> {
    let seen = SEEN.with_borrow_mut(|seen| seen.as_mut().map(std::mem::take).unwrap_or_default());
    seen.into_iter().find(|text| !text.contains(TOLD))
}
