//! Watches a local response body, to record its use and to detect damage.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use http::Response;
use http_body::Frame;
use http_body_util::BodyExt;

use super::correct_claim::correct_claim;
use crate::{
    core::scrub::Why,
    key::Key,
    net::wire::Rejection,
    provider::{self, Body, BodyError, Damaged, Unchecked},
    runtime::Shared,
};

/// How often a long response is recorded as a use of its key.
const USE_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps `key` recently used while a client reads `response`. `is_use` is false for a peer that copies.
pub(super) fn observed(shared: &Arc<Shared>, key: &Key, response: Response<Body>, is_use: bool) -> Response<Body> {
    let is_unchecked = response.extensions().get::<Unchecked>().is_some();
    let damage = DamageCheck { shared: shared.clone(), key: key.clone(), is_unchecked };
    let shared = shared.clone();
    let key = key.clone();
    let mut noted = shared.context.uptime();
    let note_use = move |frame: &Frame<Bytes>| {
        let now = shared.context.uptime();
        if !is_use {
            shared.traffic.copied.fetch_add(frame.data_ref().map_or(0, Bytes::len) as u64, Ordering::Relaxed);
        } else if now >= noted + USE_INTERVAL {
            noted = now;
            shared.traffic.last_access.renew(&key, now);
        }
    };
    response.map(|body| provider::body(body.inspect_frame(note_use).inspect_err(move |error| damage.failed(error))))
}

/// Has a key verified if its response fails, or was read without checksums.
struct DamageCheck {
    shared: Arc<Shared>,
    key: Key,
    is_unchecked: bool,
}

impl DamageCheck {
    fn failed(&self, error: &BodyError) {
        if error.0.is::<Damaged>() {
            let shared = self.shared.clone();
            let key = self.key.clone();
            let why = Rejection::Failed(error.to_string());
            self.shared.context.spawn(async move { correct_claim(&shared, &key, &why).await });
        } else {
            self.shared.disk.integrity.suspect(self.shared.context.uptime(), &self.key, Why::Failed);
        }
    }
}

impl Drop for DamageCheck {
    fn drop(&mut self) {
        if self.is_unchecked {
            self.shared.disk.integrity.suspect(self.shared.context.uptime(), &self.key, Why::Read);
        }
    }
}
