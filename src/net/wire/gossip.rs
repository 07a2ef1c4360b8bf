//! The encoding of a gossip message: chitchat's bytes, or a Zstandard frame (RFC 8878) that contains them. Pure.
//!
//! Most of a large message is the digest, which lists every member and which chitchat does not compress. Each message is
//! compressed on its own, because messages may be lost or reordered.

use bytes::Bytes;

use super::revision::GOSSIP_BYTES_MAX;
use crate::util::codec::CodecError;

/// Compressing a smaller message would save at most one packet.
const COMPRESS_BYTES_MIN: usize = 2_048;
/// Level 3 is slower, and makes a digest no smaller.
const LEVEL: i32 = 1;
/// The start of a Zstandard frame. chitchat's messages start with a different magic number.
const MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

/// Encodes a message. The result is never longer than the message.
pub(crate) fn encode(message: Bytes) -> Bytes {
    if message.len() < COMPRESS_BYTES_MIN {
        return message;
    }
    match zstd::bulk::compress(&message, LEVEL) {
        Ok(frame) if frame.len() < message.len() => frame.into(),
        _ => message,
    }
}

/// Decodes a message into at most [`GOSSIP_BYTES_MAX`] bytes, whatever size or window its frame declares.
pub(crate) fn decode(bytes: Bytes) -> Result<Bytes, CodecError> {
    if !bytes.starts_with(&MAGIC) {
        return Ok(bytes);
    }
    zstd::bulk::decompress(&bytes, GOSSIP_BYTES_MAX)
        .map(Bytes::from)
        .map_err(|error| CodecError::Malformed(format!("cannot decompress gossip: {error}")))
}

#[cfg(test)]
mod tests {
    use chitchat::{ChitchatMessage, Serializable};
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    fn compressible(length: usize) -> Bytes {
        vec![7; length].into()
    }

    #[test]
    fn large_messages_are_compressed() {
        for message in [COMPRESS_BYTES_MIN, GOSSIP_BYTES_MAX].map(compressible) {
            let frame = encode(message.clone());
            assert!(frame.len() < 100);
            assert_eq!(decode(frame).unwrap(), message);
        }
    }

    #[test]
    fn small_and_incompressible_messages_are_unchanged() {
        let mut rng = StdRng::seed_from_u64(1);
        let noise = (0..GOSSIP_BYTES_MAX).map(|_| rng.random::<u8>()).collect();
        let real = ChitchatMessage::BadCluster.serialize_to_vec().into();
        for message in [compressible(COMPRESS_BYTES_MIN - 1), noise, real] {
            assert_eq!(encode(message.clone()), message);
            assert_eq!(decode(message.clone()).unwrap(), message);
        }
    }

    #[test]
    fn oversized_and_truncated_frames_are_rejected() {
        let too_long = compressible(GOSSIP_BYTES_MAX + 1);
        let without_declared_size = zstd::encode_all(&too_long[..], LEVEL).unwrap();
        assert!(decode(without_declared_size.into()).is_err());
        assert!(decode(encode(too_long)).is_err());

        let frame = encode(compressible(GOSSIP_BYTES_MAX));
        assert!(decode(frame.repeat(2).into()).is_err());
        for length in MAGIC.len()..frame.len() {
            assert!(decode(frame.slice(..length)).is_err(), "{length}");
        }
    }
}
