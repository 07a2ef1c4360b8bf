//! When a timer or a message is due.

use std::time::{Duration, SystemTime};

use crate::core::app::change::{NewMessage, whole_ms};

/// A hundred years. Any database can add that to its time.
pub(super) const DELAY_MAX: Duration = Duration::from_secs(36_525 * 86_400);
/// The end of the year 9999.
const UNIX_MS_MAX: u64 = 253_402_300_800_000;

/// When a timer or a message is due, by the store's clock. A `Duration` and a `SystemTime` convert to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Due {
    /// So long after it was written, and at most 100 years.
    After(Duration),
    /// At this time, before the year 10000. A past time is due at once.
    At(SystemTime),
}

impl Due {
    pub(super) fn apply_to(self, message: &mut NewMessage) -> Result<(), String> {
        match self {
            Self::After(delay) if delay > DELAY_MAX => {
                return Err(format!("the delay is {delay:?}, but the limit is 100 years"));
            }
            Self::After(delay) => message.delay_ms = Some(whole_ms(delay)),
            Self::At(time) if unix_ms(time) > UNIX_MS_MAX => {
                return Err("the due time is after the year 9999".to_owned());
            }
            // A due time of 0 means that a message has none, so the earliest time is 1.
            Self::At(time) => message.at_ms = Some(unix_ms(time).max(1)),
        }
        Ok(())
    }
}

impl From<Duration> for Due {
    fn from(delay: Duration) -> Self {
        Self::After(delay)
    }
}

impl From<SystemTime> for Due {
    fn from(time: SystemTime) -> Self {
        Self::At(time)
    }
}

/// Rounds a time up to milliseconds.
pub(crate) fn unix_ms(time: SystemTime) -> u64 {
    whole_ms(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default())
}

pub(crate) fn time_of(unix_ms: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(unix_ms)
}
