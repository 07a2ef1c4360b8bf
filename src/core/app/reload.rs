//! Decides how long a read waits for the reload of a value that could still be served (pure).

use std::time::Duration;

const BACKOFF_MIN: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(4);

/// The reloads of one value at one node. It ends with the value, so an invalidation ends the backoff too.
#[derive(Debug, Default)]
pub(crate) struct Reload {
    running_since: Option<Duration>,
    backoff: Duration,
    not_before: Duration,
}

/// What a read of the old value does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReloadStep {
    /// Start a reload, and call [`Reload::ended`] after it.
    Start,
    /// Wait this long for the running one.
    Wait(Duration),
    ServeOld,
}

impl Reload {
    pub(crate) fn may_start(&self, now: Duration) -> bool {
        self.running_since.is_none() && now >= self.not_before
    }

    /// `timeout` is the age of a reload from which reads do not wait for it.
    pub(crate) fn on_read(&mut self, now: Duration, timeout: Duration) -> ReloadStep {
        if self.may_start(now) {
            self.running_since = Some(now);
            return ReloadStep::Start;
        }
        let left = self.running_since.map(|since| timeout.saturating_sub(now.saturating_sub(since)));
        left.filter(|left| !left.is_zero()).map_or(ReloadStep::ServeOld, ReloadStep::Wait)
    }

    pub(crate) fn ended(&mut self, now: Duration, has_succeeded: bool) {
        self.running_since = None;
        self.backoff = if has_succeeded { Duration::ZERO } else { (self.backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX) };
        self.not_before = now + self.backoff;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_wait_only_for_a_young_reload_and_failures_back_off() {
        let at = Duration::from_secs;
        let mut reload = Reload::default();
        let steps = [0, 1, 3].map(|now| reload.on_read(at(now), at(3)));
        assert_eq!(steps, [ReloadStep::Start, ReloadStep::Wait(at(2)), ReloadStep::ServeOld]);
        for _ in 0..100 {
            reload.ended(at(10), false);
        }
        assert_eq!([13, 14].map(|now| reload.on_read(at(now), at(3))), [ReloadStep::ServeOld, ReloadStep::Start]);
        reload.ended(at(15), true);
        assert!(reload.may_start(at(15)));
    }
}
