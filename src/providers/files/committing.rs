//! Serves small objects from memory while a slow disk commits them.
//!
//! They are complete and verified. The key is still claimed only after the commit.

use std::{collections::BTreeMap, io, pin::pin, time::Duration};

use bytes::Bytes;
use http::{Response, request::Parts};
use tokio::{sync::watch, time::timeout};

use super::{
    cache::Draft,
    head::head_of,
    manifest::{Manifest, Object},
};
use crate::{
    key::Key,
    provider::{AtLeast, Body, DataVersion, VERSION, full},
};

/// The objects whose commit is taking longer than `wait`.
#[derive(Debug, Default)]
pub(super) struct Committing {
    /// With `None`, clients always wait for the commit.
    pub(super) wait: Option<Duration>,
    objects: watch::Sender<BTreeMap<Key, Buffered>>,
}

/// A key's own object, in memory.
#[derive(Debug, Clone)]
pub(super) struct Buffered {
    object: Object,
    version: DataVersion,
    content: Bytes,
}

impl Buffered {
    pub(super) fn of(manifest: &Manifest, draft: &Draft) -> Option<Self> {
        let object = manifest.objects.get("")?;
        Some(Self { content: draft.buffered(&object.sha256)?, object: object.clone(), version: manifest.data })
    }
}

impl Committing {
    /// Runs `commit`, and offers `buffered` to clients if that is slow.
    pub(super) async fn run<T>(&self, key: &Key, buffered: Option<Buffered>, commit: impl Future<Output = T>) -> T {
        let mut commit = pin!(commit);
        let Some((wait, buffered)) = self.wait.zip(buffered) else { return commit.await };
        if let Ok(result) = timeout(wait, &mut commit).await {
            return result;
        }
        self.objects.send_modify(|objects| _ = objects.insert(key.clone(), buffered));
        let _offer = Offer(self, key);
        commit.await
    }

    /// Waits until `key` is offered, which may be never.
    pub(super) async fn offered(&self, key: &Key) {
        let _ = self.objects.subscribe().wait_for(|objects| objects.contains_key(key)).await;
    }

    /// Responds if `key` is offered.
    pub(super) fn respond(&self, key: &Key, request: &Parts) -> io::Result<Option<Response<Body>>> {
        let Some(Buffered { object, version, content }) = self.objects.borrow().get(key).cloned() else {
            return Ok(None);
        };
        let (mut response, range) = head_of(request, &object)?;
        response.headers_mut().insert(VERSION, AtLeast::Version(version).to_value());
        if let Some(range) = range {
            *response.body_mut() = full(content.slice(range.start as usize..range.end as usize));
        }
        Ok(Some(response))
    }
}

/// Withdraws an object when dropped.
struct Offer<'a>(&'a Committing, &'a Key);

impl Drop for Offer<'_> {
    fn drop(&mut self) {
        self.0.objects.send_modify(|objects| _ = objects.remove(self.1));
    }
}
