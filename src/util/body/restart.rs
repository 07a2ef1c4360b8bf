//! Continues an interrupted stream from a second attempt that begins with the same bytes.

use std::hash::Hasher;

use bytes::Bytes;
use futures::{
    StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use siphasher::sip::SipHasher13;

type Chunks<E> = BoxStream<'static, Result<Bytes, E>>;
type Again<E> = BoxFuture<'static, Option<Chunks<E>>>;

/// Yields `chunks`, and after their first error the rest of `again`. `seed` is the key of the hash that compares the two.
pub(crate) fn restarting<E: Send + 'static>(chunks: Chunks<E>, again: Again<E>, seed: u64) -> Chunks<E> {
    let state = (chunks, Some(again), SipHasher13::new_with_keys(seed, !seed), 0_usize);
    let all = stream::try_unfold(state, |(mut chunks, mut again, mut hash, length)| async move {
        let (chunk, chunks) = match chunks.next().await {
            None => return Ok::<_, E>(None),
            Some(Ok(chunk)) => (chunk, chunks),
            Some(Err(error)) => {
                drop(chunks);
                skip(again.take(), hash, length).await.ok_or(error)?
            }
        };
        hash.write(&chunk);
        let length = length + chunk.len();
        Ok(Some((chunk, (chunks, again, hash, length))))
    });
    all.boxed()
}

/// Skips what was sent. Returns the rest of the chunk in which that ends, and the further chunks.
async fn skip<E>(again: Option<Again<E>>, sent: SipHasher13, mut left: usize) -> Option<(Bytes, Chunks<E>)> {
    let mut chunks = again?.await?;
    let mut hash = SipHasher13::new_with_key(&sent.key());
    let mut chunk = Bytes::new();
    while left > 0 {
        chunk = chunks.next().await?.ok()?;
        let known = chunk.split_to(left.min(chunk.len()));
        hash.write(&known);
        left -= known.len();
    }
    (hash.finish() == sent.finish()).then_some((chunk, chunks))
}
