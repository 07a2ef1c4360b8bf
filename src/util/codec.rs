//! Serialization and framing: bincode with a length prefix.
//!
//! bincode is no longer maintained, so nothing outside this file may name it. What must hold: a
//! length is checked before anything is allocated for it, and garbage is an error and never a panic.

use bincode::config::{Configuration, Limit, LittleEndian, Varint};
use bincode::{enc::write::SizeWriter, error::EncodeError};
use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

/// The largest frame, in bytes. A feed batch or a request head is far smaller; anything above is an
/// attack or a bug.
pub(crate) const FRAME_BYTES_MAX: usize = 4 << 20;

/// The largest first frame of a stream. Headers and calls are small, and the sender may not have identified itself yet.
pub(crate) const OPENING_BYTES_MAX: usize = 256 << 10;

const PREFIX_BYTES: usize = 4;
const CONFIG: Configuration<LittleEndian, Varint, Limit<FRAME_BYTES_MAX>> =
    bincode::config::standard().with_limit::<FRAME_BYTES_MAX>();

/// An encoding or decoding error.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub(crate) enum CodecError {
    /// The frame's length is over the limit.
    #[error("a frame of {bytes} bytes is over the limit of {limit}")]
    TooLong { bytes: usize, limit: usize },
    /// The bytes are not an encoding of the type.
    #[error("malformed frame: {0}")]
    Malformed(String),
    /// The stream ended inside a frame or failed.
    #[error("the stream was interrupted: {0}")]
    Broken(String),
}

/// The bytes of `value` without a prefix.
pub(crate) fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, CodecError> {
    bincode::serde::encode_to_vec(value, CONFIG).map_err(|error| CodecError::Malformed(error.to_string()))
}

/// The value that `bytes` encode, all of them.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let (value, read) = decode_start(bytes)?;
    if read == bytes.len() {
        Ok(value)
    } else {
        Err(CodecError::Malformed(format!("{} trailing bytes", bytes.len() - read)))
    }
}

/// The value at the beginning of `bytes`, and how many bytes it has.
fn decode_start<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<(T, usize), CodecError> {
    bincode::serde::borrow_decode_from_slice(bytes, CONFIG).map_err(|error| CodecError::Malformed(error.to_string()))
}

/// A whole frame: little-endian `u32` length, then the value.
pub(crate) fn frame<T: Serialize>(value: &T) -> Result<Vec<u8>, CodecError> {
    let malformed = |error: EncodeError| CodecError::Malformed(error.to_string());
    // Measuring is cheaper than growing the buffer.
    let mut size = SizeWriter::default();
    bincode::serde::encode_into_writer(value, &mut size, CONFIG).map_err(malformed)?;
    let length = size.bytes_written;
    let prefix = u32::try_from(length).map_err(|_| CodecError::TooLong { bytes: length, limit: FRAME_BYTES_MAX })?;
    let mut bytes = Vec::with_capacity(PREFIX_BYTES + length);
    bytes.extend_from_slice(&prefix.to_le_bytes());
    bincode::serde::encode_into_std_write(value, &mut bytes, CONFIG).map_err(malformed)?;
    Ok(bytes)
}

/// Writes one frame.
///
/// Cancellation leaves part of the frame written: reset the stream then.
pub(crate) async fn write_frame<T: Serialize>(stream: &mut quinn::SendStream, value: &T) -> Result<(), CodecError> {
    let bytes = frame(value)?;
    write(stream, bytes.into()).await.map_err(|error| CodecError::Broken(error.to_string()))
}

/// Writes all of `bytes`, unless the reader stops the stream. All writes must use this: quinn 0.11 does not wake a
/// writer that is blocked by connection flow control when its stream is stopped and its own window is used up too.
///
/// Cancellation leaves part of them written: reset the stream then.
pub(crate) async fn write(stream: &mut quinn::SendStream, bytes: Bytes) -> Result<(), quinn::WriteError> {
    let stopped = stream.stopped();
    tokio::select! {
        biased;
        written = stream.write_chunk(bytes) => written,
        stopped = stopped => Err(match stopped {
            Ok(Some(code)) => quinn::WriteError::Stopped(code),
            Ok(None) | Err(quinn::StoppedError::ZeroRttRejected) => quinn::WriteError::ClosedStream,
            Err(quinn::StoppedError::ConnectionLost(error)) => quinn::WriteError::ConnectionLost(error),
        }),
    }
}

/// Reads one frame of at most `limit` bytes; `None` at a clean end of the stream. What follows the value
/// in the frame are fields of a later version, and is skipped.
///
/// Cancellation loses what was read: abandon the stream then.
pub(crate) async fn read_frame<T: DeserializeOwned>(
    stream: &mut quinn::RecvStream,
    limit: usize,
) -> Result<Option<T>, CodecError> {
    let Some(bytes) = read_bytes(stream, limit).await? else { return Ok(None) };
    decode_frame(&bytes).map(Some)
}

/// As [`read_frame`], with the fields that follow the value in the frame, or the default if there are no such ones.
pub(crate) async fn read_frame_with<T: DeserializeOwned, M: DeserializeOwned + Default>(
    stream: &mut quinn::RecvStream,
    limit: usize,
) -> Result<Option<(T, M)>, CodecError> {
    let Some(bytes) = read_bytes(stream, limit).await? else { return Ok(None) };
    let (value, read) = decode_start(&bytes)?;
    let more = match &bytes[read..] {
        [] => M::default(),
        // A later version may have other fields there.
        more => decode_start(more).map(|(more, _)| more).unwrap_or_default(),
    };
    Ok(Some((value, more)))
}

/// Decodes a frame from [`read_bytes`] as [`read_frame`] does, into a value that may borrow from it.
pub(crate) fn decode_frame<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, CodecError> {
    decode_start(bytes).map(|(value, _)| value)
}

/// Reads one frame without decoding it.
pub(crate) async fn read_bytes(stream: &mut quinn::RecvStream, limit: usize) -> Result<Option<Bytes>, CodecError> {
    let mut prefix = [0; PREFIX_BYTES];
    match stream.read_exact(&mut prefix).await {
        Ok(()) => {}
        Err(quinn::ReadExactError::FinishedEarly(0)) => return Ok(None),
        Err(error) => return Err(CodecError::Broken(error.to_string())),
    }
    let bytes = u32::from_le_bytes(prefix) as usize;
    if bytes > limit {
        return Err(CodecError::TooLong { bytes, limit });
    }
    let mut buffer = Vec::new();
    while buffer.len() < bytes {
        let chunk = stream
            .read_chunk(bytes - buffer.len(), true)
            .await
            .map_err(|error| CodecError::Broken(error.to_string()))?;
        let chunk = chunk.ok_or_else(|| CodecError::Broken("it ended within a frame".to_owned()))?.bytes;
        // Most frames arrive in one packet, and need no copy.
        if chunk.len() == bytes {
            return Ok(Some(chunk));
        }
        buffer.reserve_exact(bytes - buffer.len());
        buffer.extend_from_slice(&chunk);
    }
    Ok(Some(buffer.into()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{key::Key, net::wire};

    #[test]
    fn trailing_bytes_are_refused() {
        let mut bytes = encode(&7u32).unwrap();
        assert_eq!(decode::<u32>(&bytes).unwrap(), 7);
        bytes.push(0);
        assert!(decode::<u32>(&bytes).is_err());
    }

    #[test]
    fn a_false_length_allocates_nothing() {
        // A vector that claims 2^60 entries in nine bytes.
        let mut bytes = vec![253];
        bytes.extend((1u64 << 60).to_le_bytes());
        assert!(decode::<Vec<u64>>(&bytes).is_err());
    }

    #[test]
    fn a_key_is_checked_again_when_it_arrives() {
        let bytes = encode(&String::from("../etc/passwd")).unwrap();
        assert!(decode::<Key>(&bytes).is_err());
    }

    proptest! {
        #[test]
        fn garbage_is_an_error_and_never_a_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            let _ = decode::<wire::StreamHeader>(&bytes);
            let _ = decode::<wire::Reply>(&bytes);
            let _ = decode::<wire::ResponseHead>(&bytes);
            let _ = decode::<wire::Delta>(&bytes);
        }
    }
}
