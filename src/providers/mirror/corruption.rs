//! Remembers which files have failed their digest, because clients may still have the corrupt start of such a download.
//!
//! huggingface_hub would request the rest by range, join the two, and check only the size. So a request for the rest of such a
//! file gets all of it, as HTTP allows.

use std::time::{Duration, UNIX_EPOCH};

use http::StatusCode;

use super::site::{Site, short_hash};
use crate::key::Key;

/// How long a client is assumed to keep an incomplete download.
const TTL: Duration = Duration::from_secs(7 * 24 * 3_600);

impl Site {
    pub(super) fn note_corrupt(&self, file: &Key) {
        let until = (self.now() + TTL).duration_since(UNIX_EPOCH).unwrap_or_default();
        self.remember(&self.mark_of(file), Some((StatusCode::BAD_GATEWAY, until.as_secs().to_string())));
    }

    pub(super) async fn was_corrupt(&self, file: &Key) -> bool {
        let until = self.recall(&self.mark_of(file)).await.and_then(|mark| mark.reason.parse::<u32>().ok());
        until.is_some_and(|until| self.now() < UNIX_EPOCH + Duration::from_secs(until.into()))
    }

    /// Returns a key of its own, because the answer for the file's key ends when the file heals.
    fn mark_of(&self, file: &Key) -> Key {
        self.key(&format!("%21corrupt/{}", short_hash(file.as_str()))).expect("it is short and plain")
    }
}
