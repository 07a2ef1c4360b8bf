//! The last events of one node, and which earlier one caused a new one.
//!
//! Losing a member causes thousands of events about copies. The few events that cause them are stored separately, so
//! that they are not pushed out by their own effects.

use std::collections::VecDeque;

use super::{
    event::{Cause, Event},
    what::{What, Why},
};
use crate::{
    key::{Key, NodeName},
    provider::UpdateReason,
};

/// The most events about copies that a node remembers: some megabytes, and hours or days of a usual cluster.
const COPIES_MAX: usize = 8_192;
/// The most other events.
const OTHERS_MAX: usize = 2_048;
/// Characters of a text: errors of programs and requests of clients can be long.
const TEXT_CHARS_MAX: usize = 500;
/// How long after an event others may follow from it.
const CAUSES_FOR_MS: u64 = 6 * 3_600_000;

/// The last events of one node.
#[derive(Debug, Default)]
pub(crate) struct EventLog {
    copies: VecDeque<Event>,
    others: VecDeque<Event>,
    last: u64,
}

impl EventLog {
    /// Creates a log that continues after these events.
    pub(crate) fn of(events: Vec<Event>) -> Self {
        let mut log = Self::default();
        for event in events {
            log.push(event);
        }
        log
    }

    /// Returns the number of the last event.
    pub(crate) fn last(&self) -> u64 {
        self.last
    }

    /// Adds what happened to node `me` at `now_ms`. `gone` are nodes that have the key, if it is about one, but are not
    /// there. `None` if it is the same failure of the same key once more.
    pub(crate) fn add(&mut self, me: &NodeName, now_ms: u64, what: &What, gone: &[NodeName]) -> Option<Event> {
        if matches!(what, What::Failed(..) | What::NotRefreshed(..)) {
            let last = self.copies.iter().rev().find(|event| event.key.as_ref() == what.key());
            if last.is_some_and(|last| last.event == what.kind()) {
                return None;
            }
        }
        let event = Event {
            // By time, so that events of several nodes can be put into one order; and never the same twice, whatever
            // the clock does.
            id: now_ms.saturating_mul(1_000).max(self.last.saturating_add(1)),
            node: me.clone(),
            at_ms: now_ms,
            event: what.kind().into(),
            key: what.key().cloned(),
            member: what.member().cloned(),
            text: shortened(what.text()),
            because: self.cause(now_ms, what, gone),
        };
        self.push(event.clone());
        Some(event)
    }

    fn push(&mut self, event: Event) {
        self.last = self.last.max(event.id);
        let is_about_copy = event.holds().is_some() || event.event == "refresh_failed";
        let (events, most) =
            if is_about_copy { (&mut self.copies, COPIES_MAX) } else { (&mut self.others, OTHERS_MAX) };
        if events.len() >= most {
            events.pop_front();
        }
        events.push_back(event);
    }

    /// Returns the events after number `id`, oldest first.
    pub(crate) fn after(&self, id: u64) -> Vec<&Event> {
        let later = |events: &VecDeque<Event>| events.partition_point(|event| event.id <= id);
        let copies = self.copies.range(later(&self.copies)..);
        let others = self.others.range(later(&self.others)..);
        let mut events: Vec<&Event> = copies.chain(others).collect();
        events.sort_unstable_by_key(|event| event.id);
        events
    }

    /// Returns the event that caused this.
    fn cause(&self, now_ms: u64, what: &What, gone: &[NodeName]) -> Option<Cause> {
        let is_it: &dyn Fn(&Event) -> bool = match what {
            What::Gained(key, Why::Copied(UpdateReason::Repair) | Why::Fetched(UpdateReason::Repair)) => &|event| {
                is_move(event) && event.member.as_ref().is_some_and(|it| gone.contains(it)) || is_pin(event, key)
            },
            What::Gained(key, Why::Copied(UpdateReason::Rebalance)) | What::Lost(key, Why::Surplus) => {
                &|event| is_move(event) || is_pin(event, key)
            }
            What::Lost(key, Why::Forgotten) => &|event| event.event == "forget" && event.key.as_ref() == Some(key),
            What::Held { back: Some(_), .. } => &is_loss,
            What::Held { back: None, .. } => &is_move,
            _ => return None,
        };
        let recent = self.others.iter().rev().take_while(|event| event.at_ms.saturating_add(CAUSES_FOR_MS) >= now_ms);
        recent.into_iter().find(|event| is_it(event)).map(Event::as_cause)
    }
}

fn shortened(mut text: String) -> String {
    if let Some((end, _)) = text.char_indices().nth(TEXT_CHARS_MAX) {
        text.truncate(end);
        text.push('…');
    }
    text
}

/// Returns whether keys may belong elsewhere since then.
fn is_move(event: &Event) -> bool {
    event.event.starts_with("member_") && event.event != "member_joining"
}

fn is_loss(event: &Event) -> bool {
    matches!(&*event.event, "member_dead" | "member_away" | "member_left")
}

fn is_pin(event: &Event, key: &Key) -> bool {
    matches!(&*event.event, "pin" | "unpin") && event.key.as_ref() == Some(key)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::{catalog::Intent, membership::MemberState};

    fn name(text: &str) -> NodeName {
        NodeName::new(text).unwrap()
    }

    fn key(text: &str) -> Key {
        Key::new(text).unwrap()
    }

    fn member(text: &str, state: MemberState) -> What {
        What::Member { name: name(text), state, was: None }
    }

    #[test]
    fn a_copy_names_the_loss_that_caused_it_also_after_thousands_of_others() {
        let mut log = EventLog::default();
        let me = name("n3");
        let key = key("a/b");
        log.add(&me, 1_000, &member("n1", MemberState::Dead), &[]);
        log.add(&me, 2_000, &member("n2", MemberState::Dead), &[]);
        let copied = What::Gained(key.clone(), Why::Copied(UpdateReason::Repair));
        let because = |log: &mut EventLog, gone: &[NodeName]| {
            let event = log.add(&me, 62_000, &copied, gone).unwrap();
            event.because.map(|cause| (cause.at_ms, cause.text))
        };
        for _ in 0..COPIES_MAX + 1 {
            assert_eq!(because(&mut log, &[name("n1")]), Some((1_000, "n1 is dead".into())));
        }
        assert_eq!(because(&mut log, &[]), None, "a new key");
        let intended = |intent| What::Intended { key: key.clone(), intent, by: None };
        log.add(&me, 63_000, &intended(Intent::Pin { replicas: 3 }), &[]);
        assert_eq!(because(&mut log, &[name("n1")]), Some((63_000, "a/b was pinned to 3 nodes".into())));
        log.add(&me, 64_000, &intended(Intent::Forget), &[]);
        let forgotten = log.add(&me, 64_001, &What::Lost(key.clone(), Why::Forgotten), &[]).unwrap();
        assert_eq!(forgotten.with_cause(), "a/b was removed by a forget");
        assert_eq!(forgotten.because.unwrap().text, "a/b was forgotten");
        let late = log.add(&me, 64_001 + 2 * CAUSES_FOR_MS, &What::Lost(key.clone(), Why::Surplus), &[]).unwrap();
        assert_eq!(late.because, None, "that was long ago");
    }

    #[test]
    fn numbers_grow_whatever_the_clock_does_and_after_a_restart() {
        let mut log = EventLog::default();
        let me = name("n1");
        let times = [5_000, 5_000, 1, 6_000];
        let ids: Vec<u64> = times.iter().map(|now| log.add(&me, *now, &What::Stopping, &[]).unwrap().id).collect();
        assert_eq!(ids, [5_000_000, 5_000_001, 5_000_002, 6_000_000]);
        let mut again = EventLog::of(log.after(0).into_iter().cloned().collect());
        assert_eq!(again.add(&me, 2, &What::Stopping, &[]).unwrap().id, 6_000_001);
        assert_eq!(again.after(5_000_002).len(), 2);
    }

    #[test]
    fn a_key_that_fails_again_and_again_is_one_event_until_it_succeeds() {
        let mut log = EventLog::default();
        let me = name("n1");
        let mut adds = |what: What| log.add(&me, 1, &what, &[]).is_some();
        let failed = |text| What::Failed(key(text), "down".into());
        assert!(adds(failed("a")) && adds(failed("b")) && !adds(failed("a")) && !adds(failed("b")));
        assert!(adds(What::Gained(key("a"), Why::Fetched(UpdateReason::Request))) && adds(failed("a")));
    }

    #[test]
    fn a_long_text_is_cut() {
        let event = EventLog::default().add(&name("n1"), 1, &What::Failed(key("a"), "ü".repeat(10_000)), &[]).unwrap();
        assert_eq!(event.text.chars().count(), TEXT_CHARS_MAX + 1);
    }
}
