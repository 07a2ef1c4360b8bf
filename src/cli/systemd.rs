//! systemd notifications (sd_notify(3)). They do nothing outside systemd.

use sd_notify::NotifyState;

/// Reports readiness, which lets `systemctl start` return.
pub(super) fn ready() {
    notify(NotifyState::Ready);
}

/// Reports that shutdown has begun.
pub(super) fn stopping() {
    notify(NotifyState::Stopping);
}

/// Returns whether systemd's watchdog expects calls to [`alive`].
pub(super) fn is_watched() -> bool {
    sd_notify::watchdog_enabled().is_some()
}

/// Resets systemd's watchdog timer.
pub(super) fn alive() {
    notify(NotifyState::Watchdog);
}

fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::debug!(%error, "cannot notify systemd");
    }
}
