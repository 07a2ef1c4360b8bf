//! Continues a download from a second one that starts at the beginning, for a server that cannot send the rest.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};

use crate::providers::{origin::hedge::Delivered, parts::ByteStream};

/// The size and the checksum of the start of a download.
#[derive(Clone, Default)]
pub(super) struct Prefix {
    length: u64,
    checksum: crc32fast::Hasher,
}

impl Delivered for Prefix {
    fn add(&mut self, chunk: &[u8]) {
        self.length += chunk.len() as u64;
        self.checksum.update(chunk);
    }
}

impl Prefix {
    /// Returns the rest of `whole`, if that begins with this prefix.
    pub(super) async fn strip_from(self, whole: ByteStream<'static>) -> Option<ByteStream<'static>> {
        let (start, rest) = split_at(whole, self.length).await?;
        (start.checksum.finalize() == self.checksum.finalize()).then_some(rest)
    }
}

/// Reads the first `length` bytes of `whole`, and returns them as a prefix with the rest.
pub(super) async fn split_at(mut whole: ByteStream<'static>, length: u64) -> Option<(Prefix, ByteStream<'static>)> {
    let mut prefix = Prefix::default();
    let mut chunk = Bytes::new();
    while prefix.length < length {
        chunk = whole.try_next().await.ok()??;
        let left = usize::try_from(length - prefix.length).unwrap_or(usize::MAX);
        prefix.add(&chunk.split_to(left.min(chunk.len())));
    }
    Some((prefix, stream::iter([Ok(chunk)]).chain(whole).boxed()))
}
