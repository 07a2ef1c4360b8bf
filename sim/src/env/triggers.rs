//! Matches an application's events against the triggers of the script.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use tokio::sync::oneshot;

use crate::{
    model::{Clock, Name},
    script::{Trigger, TriggerKind, TriggerPoint},
};

/// A target that has had no event for this long is not picked.
const RECENT: Duration = Duration::from_secs(10);

/// The name of an event, and the prefix that it shares with others of its kind.
#[derive(Debug, Clone)]
pub(super) struct Subject {
    pub(super) name: String,
    pub(super) target: String,
    /// The further rows of a transaction.
    pub(super) aliases: Vec<String>,
}

impl Subject {
    pub(super) fn named(name: impl Into<String>) -> Self {
        let name = name.into();
        Self { target: name.clone(), name, aliases: Vec::new() }
    }

    /// Takes the leading words of a row's key as its table: `price/` of `price/tea`, and `durable/account/` of `durable/account/7`.
    pub(super) fn row(key: &str) -> Self {
        let words =
            key.split(|letter: char| letter.is_ascii_digit() || "\"{[".contains(letter)).next().unwrap_or_default();
        let end = if key.starts_with("durable/") { words.rfind('/') } else { words.find(['/', ':', '.', '-']) };
        let table = end.map_or(words, |end| &words[..=end]);
        Self { name: key.to_owned(), target: table.to_owned(), aliases: Vec::new() }
    }
}

/// A trigger that has fired.
#[derive(Debug)]
pub(crate) struct Strike {
    pub(crate) number: usize,
    pub(crate) trigger: Trigger,
    pub(crate) machine: Name,
    pub(crate) event: String,
    /// Lets the event continue when it is dropped.
    _held: oneshot::Sender<()>,
}

/// The triggers of a run.
#[derive(Debug)]
pub(crate) struct Triggers {
    clock: Clock,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Each trigger, and the number of its events so far.
    triggers: Vec<(Trigger, usize)>,
    /// When each trigger has picked its target, by its number.
    picked: BTreeMap<usize, Duration>,
    last_used: BTreeMap<(TriggerPoint, String), Duration>,
    strikes: Vec<Strike>,
    /// The crashes that the application has asked for. Their numbers follow those of the triggers.
    crashes: usize,
    is_over: bool,
}

impl Triggers {
    pub(super) fn new(triggers: &[Trigger], clock: Clock) -> Self {
        let triggers = triggers.iter().map(|trigger| (trigger.clone(), 0)).collect();
        Self { clock, state: Mutex::new(State { triggers, ..State::default() }) }
    }

    /// Reports an event. If that fires a trigger, waits until the run has injected its fault, and returns it.
    pub(super) async fn pass(&self, point: TriggerPoint, subject: &Subject, machine: &Name) -> Option<Trigger> {
        let (number, trigger) = self.state().fire(point, subject, self.clock.now())?;
        let released = self.state().strike(number, trigger.clone(), machine, subject.name.clone());
        // The fault comes at the end of this step, by which time the reply has left.
        if point != TriggerPoint::AfterReply {
            let _ = released.await;
        }
        Some(trigger)
    }

    /// Crashes `machine` for the time `lasts`, unless the faults are over.
    pub(super) async fn crash(&self, machine: &Name, lasts: Duration) {
        let released = {
            let mut state = self.state();
            if state.is_over {
                return;
            }
            let number = state.triggers.len() + state.crashes;
            state.crashes += 1;
            let trigger = Trigger::new(self.clock.now(), TriggerPoint::BeforeReply, TriggerKind::Crash, lasts);
            state.strike(number, trigger, machine, "a handler that calls Env::crash".to_owned())
        };
        let _ = released.await;
    }

    pub(crate) fn has_strikes(&self) -> bool {
        !self.state().strikes.is_empty()
    }

    pub(crate) fn take_strikes(&self) -> Vec<Strike> {
        std::mem::take(&mut self.state().strikes)
    }

    /// Returns the triggers with the targets that they have picked. They give the same run, and keep their aim in changed code.
    pub(crate) fn resolved(&self) -> Vec<Trigger> {
        self.state().triggers.iter().map(|(trigger, _)| trigger.clone()).collect()
    }

    pub(super) fn end(&self) {
        self.state().is_over = true;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics while it holds this lock")
    }
}

impl State {
    /// Hands a fault to the run. The result completes once that has injected it.
    fn strike(&mut self, number: usize, trigger: Trigger, machine: &Name, event: String) -> oneshot::Receiver<()> {
        let (held, released) = oneshot::channel();
        self.strikes.push(Strike { number, trigger, machine: machine.clone(), event, _held: held });
        released
    }

    fn fire(&mut self, point: TriggerPoint, subject: &Subject, now: Duration) -> Option<(usize, Trigger)> {
        if self.is_over || self.triggers.is_empty() {
            return None;
        }
        let last_used = self.last_used.insert((point, subject.target.clone()), now);
        let is_rare = last_used.is_none_or(|used| now > used + RECENT);
        for (number, (trigger, events)) in self.triggers.iter_mut().enumerate() {
            if trigger.on != point || now < trigger.at || *events > trigger.skip || (trigger.rare && !is_rare) {
                continue;
            }
            if let Some(pick) = trigger.pick.take() {
                self.last_used.retain(|_, used| now <= *used + RECENT);
                let recent: Vec<_> = self.last_used.keys().filter(|(other, _)| *other == point).collect();
                trigger.target.get_or_insert_with(|| recent[pick % recent.len()].1.clone());
                self.picked.insert(number, now);
            }
            // It has picked a table that is written only at the start, for example.
            if *events == 0 && self.picked.get(&number).is_some_and(|picked| now > *picked + RECENT) {
                self.picked.remove(&number);
                trigger.at = now;
                trigger.target = Some(subject.target.clone());
            }
            let target = trigger.target.as_deref().unwrap_or_default();
            if subject.aliases.iter().chain([&subject.name]).any(|name| name.starts_with(target)) {
                *events += 1;
            }
            if *events > trigger.skip {
                return Some((number, trigger.clone()));
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trigger_whose_table_falls_silent_takes_another() {
        let at = Duration::from_secs;
        let point = TriggerPoint::AfterWrite;
        let drawn = toml::from_str("at = '5s'\non = 'after-write'\nkind = 'crash'\nfor = '1s'").unwrap();
        let trigger = Trigger { pick: Some(0), ..drawn };
        let mut state = State { triggers: vec![(trigger, 0)], ..State::default() };
        let writes = [("boot/1", 1), ("order/1", 6), ("order/2", 15), ("order/3", 17)];
        let fired = writes.map(|(row, second)| state.fire(point, &Subject::row(row), at(second)).is_some());
        assert_eq!(fired, [false, false, false, true]);
    }

    #[test]
    fn rows_of_one_table_share_a_target() {
        let keys = ["price/tea", "order:af3-c", "user7", "lease", "durable/cart/\"a/b\"", "größe/1/x", "17"];
        let targets = ["price/", "order:", "user", "lease", "durable/cart/", "größe/", ""];
        assert_eq!(keys.map(|key| Subject::row(key).target), targets);
    }
}
