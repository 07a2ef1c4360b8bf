//! The SHA-256 of each block of a file that has matched its digest.
//!
//! They are stored under [a key of their own](Block::checksums_of): a line with the digest and the sizes, then 32 bytes for each
//! block. If that key is evicted, the next download verifies the file again.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http::Request;
use http_body_util::BodyExt;
use ring::digest::{Context, SHA256};

use crate::{
    key::Key,
    provider::{
        Block, BlockMap,
        digest::{Digest, Hasher},
        empty,
    },
    request::{derived, early_response::send, route::Router},
    runtime::Shared,
};

const SUM_BYTES: usize = 32;
const CACHE_TTL: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub(super) struct Checksums {
    sums: Bytes,
    block_bytes: u64,
}

/// Hashes a whole file, and each of its blocks.
pub(super) struct FileHasher {
    file: Hasher,
    block: Context,
    stored: Vec<u8>,
    offset: u64,
    size: u64,
    block_bytes: u64,
}

impl Checksums {
    /// Returns the checksums of a file, if it is verified.
    pub(super) async fn load(shared: &Arc<Shared>, map: &BlockMap, digest: &Digest) -> Option<Self> {
        let key = key_of(map)?;
        let heading = heading(map, digest);
        let cached = shared.routing.blocks.checksums().get(&key, shared.context.uptime()).cloned();
        let stored = match cached {
            Some(stored) => stored,
            None => {
                shared.lookup.ready_holders(&key).first()?;
                let router = Router::new(shared.clone(), key.clone(), Request::new(empty())).await.ok()?;
                let stored = Box::pin(send(shared, &key, router)).await.ok()?.collect().await.ok()?.to_bytes();
                cache(shared, key, stored.clone());
                stored
            }
        };
        stored
            .starts_with(heading.as_bytes())
            .then(|| Self { sums: stored.slice(heading.len()..), block_bytes: map.block_bytes() })
    }

    /// Marks a file as verified: on this node at once, and on the others when the future completes.
    pub(super) fn store(
        shared: &Arc<Shared>,
        map: &BlockMap,
        stored: Bytes,
    ) -> Option<impl Future<Output = ()> + use<>> {
        let key = key_of(map)?;
        let shared = shared.clone();
        cache(&shared, key.clone(), stored.clone());
        Some(async move {
            let _ = derived::store(&shared, &key, stored).await;
        })
    }

    pub(super) fn matches(&self, block: &Block, sha256: &[u8]) -> bool {
        self.sums.chunks(SUM_BYTES).nth((block.range.start / self.block_bytes) as usize) == Some(sha256)
    }
}

impl FileHasher {
    pub(super) fn new(map: &BlockMap, digest: &Digest) -> Self {
        let size = map.version().size;
        let block_bytes = map.block_bytes();
        let stored = heading(map, digest).into_bytes();
        Self { file: digest.hasher(), block: Context::new(&SHA256), stored, offset: 0, size, block_bytes }
    }

    pub(super) fn update(&mut self, mut bytes: &[u8]) {
        self.file.update(bytes);
        while !bytes.is_empty() {
            let left = self.block_bytes - self.offset % self.block_bytes;
            let (part, rest) = bytes.split_at(left.min(bytes.len() as u64) as usize);
            self.block.update(part);
            self.offset += part.len() as u64;
            bytes = rest;
            if part.len() as u64 == left || self.offset == self.size {
                self.stored.extend(std::mem::replace(&mut self.block, Context::new(&SHA256)).finish().as_ref());
            }
        }
    }

    /// Returns the stored form of the checksums, if the file has this digest.
    pub(super) fn finish(self, digest: &Digest) -> Option<Bytes> {
        (self.file.finish() == digest.hex).then(|| self.stored.into())
    }
}

/// Reports that clients may have received corrupt bytes of `file`.
pub(crate) fn report_corrupt(shared: &Shared, file: &Key) {
    report_mismatch(shared, file);
    if let Some(mount) = shared.context.mount_of(file) {
        mount.0.note_corrupt(file);
    }
}

pub(super) fn report_mismatch(shared: &Shared, file: &Key) {
    let name = shared.lookup.index.links_to(file).into_iter().next().unwrap_or_else(|| file.clone());
    tracing::warn!(key = %name, "the origin sent corrupt content that does not match its digest; discarding it");
    shared.traffic.usage.meter(file).note_failure(&format!("{name} does not match its digest"));
}

fn key_of(map: &BlockMap) -> Option<Key> {
    Block::checksums_of(&map.version().file)
}

fn heading(map: &BlockMap, digest: &Digest) -> String {
    format!("{digest} {} {}\n", map.version().size, map.block_bytes())
}

fn cache(shared: &Shared, key: Key, stored: Bytes) {
    shared.routing.blocks.checksums().insert(key, stored, shared.context.uptime(), CACHE_TTL);
}
