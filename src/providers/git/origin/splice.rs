//! Continues a pack that clients are already reading from a second response to the same fetch.
//!
//! Two such responses differ in their progress messages and in the sizes of their packets, so only their content is
//! compared. The content is the same unless the origin has chosen other deltas. If it matches, the client ends up with
//! exactly the second pack, and verifies its checksum.

use bytes::{Buf, Bytes};
use futures::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};

use crate::{
    provider::UpdateError,
    providers::{git::protocol::packets::LENGTH_BYTES, origin::hedge::Delivered},
};

/// The length of a packet, and its channel.
const HEADER_BYTES: usize = LENGTH_BYTES + 1;

type Chunks = BoxStream<'static, Result<Bytes, UpdateError>>;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum PacketKind {
    Pack,
    Progress,
    /// A line before the pack, or an error.
    #[default]
    Other,
}

/// How far a response has been read.
#[derive(Debug, Clone, Default)]
pub(super) struct Position {
    /// The size and the checksum of the content: pack data without its headers, and all other packets except progress messages.
    content_bytes: u64,
    checksum: crc32fast::Hasher,
    /// The incomplete header of the next packet. An invalid one stays.
    header: Vec<u8>,
    kind: PacketKind,
    /// The bytes that the current packet still lacks.
    left: usize,
}

impl Delivered for Position {
    fn add(&mut self, mut chunk: &[u8]) {
        while !chunk.is_empty()
            && let Some(length) = self.advance(chunk, usize::MAX)
        {
            chunk.advance(length);
        }
    }
}

impl Position {
    /// Reads one byte of a header, or up to `most` bytes after it. Returns their number, or `None` if the response is not in packets.
    fn advance(&mut self, chunk: &[u8], most: usize) -> Option<usize> {
        if self.left > 0 {
            let length = self.left.min(chunk.len()).min(most);
            self.left -= length;
            if self.kind != PacketKind::Progress {
                self.add_content(&chunk[..length]);
            }
            return Some(length);
        }
        if self.header.len() == HEADER_BYTES {
            return None;
        }
        self.header.push(chunk[0]);
        let Some(digits) = self.header.get(..LENGTH_BYTES) else { return Some(1) };
        let length = usize::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()?;
        self.kind = match self.header.get(LENGTH_BYTES) {
            None if length > LENGTH_BYTES => return Some(1),
            Some(1) => PacketKind::Pack,
            Some(2) => PacketKind::Progress,
            _ => PacketKind::Other,
        };
        self.left = length.saturating_sub(HEADER_BYTES);
        let header = std::mem::take(&mut self.header);
        if self.kind == PacketKind::Other {
            self.add_content(&header);
        }
        Some(1)
    }

    fn add_content(&mut self, bytes: &[u8]) {
        self.content_bytes += bytes.len() as u64;
        self.checksum.update(bytes);
    }

    fn content(&self) -> (u64, u32) {
        (self.content_bytes, self.checksum.clone().finalize())
    }
}

/// Returns the bytes that complete a response which has stopped at `sent`, or `None` if `second` begins with other content.
pub(super) async fn rest_after(sent: Position, second: Chunks) -> Option<Chunks> {
    if !sent.header.is_empty() {
        return None;
    }
    let mut second = PacketReader { position: Position::default(), chunk: Bytes::new(), chunks: second };
    while second.position.content_bytes < sent.content_bytes {
        second.read(usize::try_from(sent.content_bytes - second.position.content_bytes).unwrap_or(usize::MAX)).await?;
    }
    if second.position.content() != sent.content() {
        return None;
    }
    // The client expects the rest of the packet in which the first response has stopped.
    let mut joint = Vec::new();
    match sent.kind {
        PacketKind::Pack => {
            while joint.len() < sent.left {
                joint.extend_from_slice(&second.read(sent.left - joint.len()).await?);
            }
        }
        PacketKind::Progress => joint.resize(sent.left, b' '),
        PacketKind::Other => {}
    }
    let PacketReader { position, chunk, chunks } = second;
    if position.kind == PacketKind::Pack && position.left > 0 {
        joint.extend_from_slice(format!("{:04x}\x01", position.left + HEADER_BYTES).as_bytes());
    }
    Some(stream::iter([Ok(joint.into()), Ok(chunk)]).chain(chunks).boxed())
}

struct PacketReader {
    position: Position,
    /// What has arrived beyond that position.
    chunk: Bytes,
    chunks: Chunks,
}

impl PacketReader {
    /// Takes one step, and returns the pack data in it, which has at most `most` bytes.
    async fn read(&mut self, most: usize) -> Option<Bytes> {
        while self.chunk.is_empty() {
            self.chunk = self.chunks.try_next().await.ok()??;
        }
        let is_pack = self.position.kind == PacketKind::Pack && self.position.left > 0;
        let length = self.position.advance(&self.chunk, most)?;
        let bytes = self.chunk.split_to(length);
        Some(if is_pack { bytes } else { Bytes::new() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::providers::git::protocol::packets::{self, Packet};

    const FIRST: &[u8] = b"000dpackfile\n0008\x02one000b\x01PACK-a0005\x010009\x01bcde0007\x01fg0000";
    const SECOND: &[u8] = b"000dpackfile\n0007\x01PA000a\x02other000d\x01CK-abcde0006\x01f0006\x01g0000";

    /// Returns what a client gets if the first response stops after `length` bytes.
    async fn spliced(length: usize, second: &'static [u8], chunk_bytes: usize) -> Option<Vec<u8>> {
        let mut sent = Position::default();
        for chunk in FIRST[..length].chunks(chunk_bytes) {
            sent.add(chunk);
        }
        let second = stream::iter(second.chunks(chunk_bytes)).map(|chunk| Ok(Bytes::from_static(chunk)));
        let rest: Vec<Bytes> = rest_after(sent, second.boxed()).await?.try_collect().await.unwrap();
        Some([&FIRST[..length], &rest.concat()].concat())
    }

    fn pack_in(response: &[u8]) -> Vec<u8> {
        let mut rest = response.strip_prefix(packets::PACKFILE).unwrap();
        let mut pack = Vec::new();
        while rest != packets::FLUSH {
            let (packet, after) = packets::first(rest).unwrap();
            match packet {
                Packet::Data([1, data @ ..]) => pack.extend_from_slice(data),
                Packet::Data([2, ..]) => {}
                other => panic!("{other:?}"),
            }
            rest = after;
        }
        pack
    }

    #[tokio::test]
    async fn a_pack_continues_from_anywhere_but_the_middle_of_a_header() {
        for chunk_bytes in [1, 7, 100] {
            let mut refused = 0;
            for length in 0..=FIRST.len() {
                match spliced(length, SECOND, chunk_bytes).await {
                    Some(response) => assert_eq!(pack_in(&response), b"PACK-abcdefg", "{length} {chunk_bytes}"),
                    None => refused += 1,
                }
            }
            assert_eq!(refused, 6 * LENGTH_BYTES + 3, "six headers and a flush packet");
        }
    }

    #[tokio::test]
    async fn another_pack_or_another_format_continues_nothing() {
        let length = FIRST.len() - b"0007\x01fg0000".len();
        for second in [&b"000dpackfile\n0011\x01PACK-abXdefg0000"[..], b"000dpackfile\n0007\x01PA", b"<html>Sign in"] {
            assert_eq!(spliced(length, second, 7).await, None);
        }
    }
}
