//! Tells a deletion from a loss of access.
//!
//! Forges respond with 404 to a token that has lost its access. If at least three keys of an origin, and more than half
//! of those checked, are missing together, that is the likelier explanation, and dropping the copies would empty the
//! cache.

const VANISHED_MIN: usize = 3;

/// The state of a check of some keys of one origin.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Survey {
    keys: usize,
    missing: usize,
    present: usize,
}

/// What the missing keys of an origin mean.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// They were deleted, and their copies may be dropped.
    Deleted,
    /// Too many are missing.
    Vanished,
}

impl Survey {
    /// Starts a survey of one missing key and a number of others.
    pub(crate) fn new(others: usize) -> Self {
        Self { keys: others + 1, missing: 1, present: 0 }
    }

    pub(crate) fn record(&mut self, is_present: bool) {
        *if is_present { &mut self.present } else { &mut self.missing } += 1;
    }

    /// Returns the verdict, as soon as the unchecked keys cannot change it.
    pub(crate) fn verdict(self) -> Option<Verdict> {
        let are_too_many = |missing: usize| missing >= VANISHED_MIN && 2 * missing > self.keys;
        if are_too_many(self.missing) {
            return Some(Verdict::Vanished);
        }
        (!are_too_many(self.keys - self.present)).then_some(Verdict::Deleted)
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Verdict::{Deleted, Vanished},
        *,
    };

    #[test]
    fn it_takes_three_missing_keys_and_a_majority() {
        // The other keys are present (+), missing (-) or unchecked (?).
        for (others, verdict) in [
            ("", Some(Deleted)),
            ("?", Some(Deleted)),
            ("-+", Some(Deleted)),
            ("-?", None),
            ("--", Some(Vanished)),
            ("--++", Some(Vanished)),
            ("--++?", None),
            ("--+++", Some(Deleted)),
            ("---??", Some(Vanished)),
        ] {
            let mut survey = Survey::new(others.len());
            for state in others.chars().filter(|state| *state != '?') {
                survey.record(state == '+');
            }
            assert_eq!(survey.verdict(), verdict, "{others}");
        }
    }
}
