//! Requests to the refresher.

use std::time::Duration;

use tokio::sync::oneshot;

use crate::{
    key::Key,
    runtime::mailbox::{Gone, Mailbox},
};

pub(crate) enum Request {
    /// The updater brought this key up to date. `changed`: whether that changed it, if its provider
    /// reports that.
    Refreshed { key: Key, changed: Option<bool> },
    /// The origin lacks this held key.
    Deleted(Key),
    /// Asks how long until this key is due, if it has a policy.
    Due { key: Key, reply: oneshot::Sender<Option<Duration>> },
}

impl Mailbox<Request> {
    /// Reports that `key` was brought up to date, and whether that changed it, if its provider
    /// reports that.
    pub(crate) fn refreshed(&self, key: Key, changed: Option<bool>) {
        let _ = self.send(Request::Refreshed { key, changed });
    }

    /// Reports that the origin lacks a held key.
    pub(crate) fn deleted(&self, key: Key) {
        let _ = self.send(Request::Deleted(key));
    }

    /// Returns the time until `key` is due, if it has a policy.
    pub(crate) async fn due(&self, key: Key) -> Result<Option<Duration>, Gone> {
        self.ask(|reply| Request::Due { key, reply }).await
    }
}
