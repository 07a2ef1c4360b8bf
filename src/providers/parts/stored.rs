//! Reads and verifies stored blobs.

use std::{future::ready, io, ops::Range};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use http_body::Frame;
use http_body_util::StreamBody;
use ring::digest::{Context, SHA256};

use super::checksums::{Sums, is_intact};
use crate::{
    fs::{FileReader, PIECE_BYTES},
    provider::{Body, BoxError, Damaged, ScrubThrottle, body, empty, full, is_shortage},
};

/// Streams `range`, verifying each piece before it is sent, and the first one before returning. `seen` receives each
/// piece and its index.
pub(crate) async fn checked(
    file: FileReader,
    sums: String,
    range: Range<u64>,
    seen: impl Fn(u64, &Bytes) + Send + 'static,
) -> io::Result<Body> {
    let length = range.end - range.start;
    let checked = stream::try_unfold((file, sums, range, seen), |(file, sums, range, seen)| async move {
        if range.is_empty() {
            return Ok(None);
        }
        let number = range.start / PIECE_BYTES;
        let begin = number * PIECE_BYTES;
        let piece = file.read(begin..file.length.min(begin + PIECE_BYTES)).await?;
        if !is_intact(&sums, number, &piece) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "checksum mismatch in a cached file"));
        }
        seen(number, &piece);
        let end = range.end.min(begin + PIECE_BYTES);
        let within = |at: u64| usize::try_from(at - begin).expect("a piece fits into memory");
        let bytes = piece.slice(within(range.start)..within(end));
        Ok(Some((bytes, (file, sums, end..range.end, seen))))
    });
    let mut checked = Box::pin(checked);
    let Some(first) = checked.try_next().await? else { return Ok(empty()) };
    if first.len() as u64 == length {
        return Ok(full(first));
    }
    let rest = checked.map_err(|error| match is_shortage(&error) {
        true => BoxError::from(error),
        false => Damaged(error.to_string()).into(),
    });
    Ok(body(StreamBody::new(stream::once(ready(Ok(first))).chain(rest).map_ok(Frame::data))))
}

/// Computes the checksums of a file, or returns `None` if its hash is wrong.
pub(crate) async fn sums_of(file: FileReader, sha256: &str, reading: &ScrubThrottle) -> io::Result<Option<String>> {
    let mut hash = Context::new(&SHA256);
    let mut sums = Sums::default();
    let length = file.length;
    let mut pieces = std::pin::pin!(file.bytes(0..length));
    while let Some(piece) = pieces.try_next().await? {
        hash.update(&piece);
        sums.update(&piece);
        reading.note(piece.len()).await;
    }
    Ok((hex::encode(hash.finish()) == sha256).then(|| sums.finish()))
}
