//! 50: calls to a durable counter are linearizable, and one that was not applied leaves no trace.
//!
//! A counter stores the id of each increment, so its final state is the order in which they took effect.

use std::collections::BTreeMap;

use crate::model::Violation;

/// One call. Ids and ends are ticks of one logical clock, and a call's id is its beginning.
#[derive(Debug, Clone)]
pub(crate) struct Call {
    pub(crate) counter: u8,
    pub(crate) increments: bool,
    pub(crate) end: End,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    Unknown,
    NotApplied,
    Counted { count: usize, at: u64 },
}

/// All calls by their ids, and the increments that each counter has in the end.
#[derive(Default)]
pub(crate) struct History {
    pub(crate) calls: BTreeMap<u64, Call>,
    pub(crate) applied: BTreeMap<u8, Vec<u64>>,
}

impl History {
    pub(crate) fn check(&self, counter: u8) -> Result<(), Violation> {
        let applied = &self.applied[&counter];
        let calls = || self.calls.iter().filter(|(_, call)| call.counter == counter);
        for (id, call) in calls() {
            let places: Vec<usize> = (1..=applied.len()).filter(|count| applied[count - 1] == *id).collect();
            let seen_before = calls().filter_map(|(_, other)| match other.end {
                End::Counted { count, at } if at < *id => Some(count),
                _ => None,
            });
            let floor = seen_before.max().unwrap_or(0);
            let is_explained = match call.end {
                End::Unknown => places.len() <= usize::from(call.increments),
                End::Counted { count, .. } if call.increments => places == [count],
                End::Counted { count, .. } => places.is_empty() && (floor..=applied.len()).contains(&count),
                End::NotApplied => places.is_empty(),
            };
            let detail = || {
                format!(
                    "call {id} ({call:?}) is not linearizable: it began after the count reached {floor}, \
                     and was applied at positions {places:?}"
                )
            };
            Violation::unless(is_explained && places.iter().all(|place| *place > floor), 50, detail)?;
        }
        Ok(())
    }
}
