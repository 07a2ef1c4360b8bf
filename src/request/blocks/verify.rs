//! Reads a split file whose digest is known.
//!
//! | file | request | check |
//! | --- | --- | --- |
//! | verified | any | each block against its checksum, before any of it is sent |
//! | not yet | all of it | hashed as it is sent; the last chunk waits for the result |
//! | not yet | a resumption | the last chunk waits for a verification, if the cluster has the blocks before the range |
//! | not yet | another range | a verification starts in the background, if the cluster has all other blocks |

use std::{ops::Range, sync::Arc};

use futures::stream;
use http::{Request, request::Parts};
use http_body_util::{BodyExt, StreamBody};
use tokio::sync::oneshot;

use super::{
    admission::{fits_in_cache, has_space},
    checksums::{Checksums, FileHasher, report_corrupt},
    completeness::is_cold,
    reader::Reader,
};
use crate::{
    provider::{BlockMap, Body, BodyError, body, content::Supplier, digest::Digest, is_resumption},
    route_error::RouteError,
    runtime::Shared,
};

#[derive(Clone)]
pub(super) struct File {
    pub(super) shared: Arc<Shared>,
    pub(super) map: BlockMap,
    pub(super) digest: Digest,
}

/// What precedes the last chunk of an unverified file.
enum Check {
    Whole(Box<FileHasher>),
    Part { range: Range<u64>, is_resumption: bool, is_foreign: bool },
}

/// Verifies a file, unless that has been done. After a mismatch, its blocks are gone.
pub(crate) async fn verify(shared: &Arc<Shared>, map: &BlockMap, digest: &Digest) -> Result<(), String> {
    File { shared: shared.clone(), map: map.clone(), digest: digest.clone() }.verify().await
}

impl File {
    /// Returns the body for `range`.
    ///
    /// # Errors
    /// [`RouteError::Forbidden`] if the client would have to trust the blocks of another repository.
    pub(super) async fn read(self, range: Range<u64>, request: &Parts) -> Result<Body, RouteError> {
        let Self { shared, map, digest } = &self;
        let version = self.map.version();
        let is_whole = range == (0..version.size);
        let is_resumption = is_resumption(&request.headers);
        // A download that bypasses the cache is cheaper to hash than to buffer.
        let bypasses = is_whole && !has_space(shared) && map.blocks().any(|block| is_cold(shared, &block));
        if !bypasses && let Some(checksums) = Checksums::load(shared, map, digest).await {
            return Ok(Reader::start(shared.clone(), map.clone(), range, request, Some(checksums)).await?.body);
        }
        let is_foreign = request.extensions.get().is_some_and(|Supplier(own)| *own != version.etag);
        if is_foreign && (!(is_whole || is_resumption) || self.was_corrupt().await) {
            return Err(RouteError::Forbidden {
                key: version.file.clone(),
                reason: "it is not verified yet".to_owned(),
            });
        }
        let bytes = range.end - range.start;
        let unchecked = Reader::start(shared.clone(), map.clone(), range.clone(), request, None).await?.body;
        let check = if is_whole {
            Check::Whole(FileHasher::new(map, digest).into())
        } else {
            Check::Part { range, is_resumption, is_foreign }
        };
        Ok(self.checked(unchecked, bytes, check))
    }

    fn checked(self, unchecked: Body, bytes: u64, check: Check) -> Body {
        body(StreamBody::new(stream::try_unfold(Some((self, unchecked, bytes, check)), |state| async move {
            let Some((file, mut unchecked, mut left, mut check)) = state else { return Ok::<_, BodyError>(None) };
            let frame =
                unchecked.frame().await.ok_or_else(|| BodyError::new("the file is shorter than expected"))??;
            let chunk = frame.data_ref().map_or(&[][..], |chunk| chunk);
            left -= chunk.len() as u64;
            if let Check::Whole(hasher) = &mut check {
                hasher.update(chunk);
            }
            if left > 0 {
                return Ok(Some((frame, Some((file, unchecked, left, check)))));
            }
            Box::pin(file.finish(check)).await.map_err(BodyError::new)?;
            Ok(Some((frame, None)))
        })))
    }

    async fn finish(&self, check: Check) -> Result<(), String> {
        let (range, is_resumption, is_foreign) = match check {
            Check::Whole(hasher) => return self.conclude(*hasher).await,
            Check::Part { range, is_resumption, is_foreign } => (range, is_resumption, is_foreign),
        };
        let shared = &self.shared;
        let (sender, verified) = oneshot::channel();
        let mut others = self.map.segments(0..range.start).chain(self.map.segments(range.end..u64::MAX));
        let has_all =
            others.all(|other| !is_cold(shared, &other.block) || shared.routing.blocks.is_prefetching(&other.block));
        if is_foreign || has_all && (is_resumption || has_space(shared) && fits_in_cache(shared, &self.map)) {
            // It outlives a client that times out, so that its next attempt succeeds.
            let file = self.clone();
            shared.context.spawn(async move {
                let _ = sender.send(Box::pin(file.verify()).await);
            });
            if is_resumption {
                verified.await.map_err(|_| "the node is stopping")??;
            }
        }
        if is_resumption && self.was_corrupt().await { Err(self.mismatch()) } else { Ok(()) }
    }

    async fn verify(&self) -> Result<(), String> {
        let Self { shared, map, digest } = self;
        let run = async {
            if Checksums::load(shared, map, digest).await.is_some() {
                return Ok(());
            }
            let request = Request::new(()).into_parts().0;
            let mut hasher = FileHasher::new(map, digest);
            let content = Reader::start(shared.clone(), map.clone(), 0..map.version().size, &request, None).await;
            let mut content = content.map_err(|error| error.to_string())?.body;
            while let Some(frame) = content.frame().await {
                hasher.update(&frame.map_err(|error| error.to_string())?.into_data().unwrap_or_default());
            }
            self.conclude(hasher).await
        };
        shared.routing.blocks.verifications.join_running(&map.version().file, Box::pin(run)).await
    }

    /// Stores the checksums of an intact file, or discards a corrupt one.
    async fn conclude(&self, hasher: FileHasher) -> Result<(), String> {
        let Self { shared, map, digest } = self;
        let file = &self.map.version().file;
        // Another download may have verified or replaced the file concurrently.
        let is_first = fits_in_cache(shared, map) && Checksums::load(shared, map, digest).await.is_none();
        let Some(checksums) = hasher.finish(digest) else {
            report_corrupt(shared, file);
            if is_first {
                shared.routing.blocks.discard(file.clone(), map.blocks().collect()).await;
            }
            return Err(self.mismatch());
        };
        if is_first && let Some(storing) = Checksums::store(shared, map, checksums) {
            shared.context.spawn(storing);
        }
        Ok(())
    }

    async fn was_corrupt(&self) -> bool {
        let file = &self.map.version().file;
        let Some(mount) = self.shared.context.mount_of(file) else { return false };
        mount.0.was_corrupt(file).await
    }

    fn mismatch(&self) -> String {
        format!("the download does not match its digest {}", self.digest)
    }
}
