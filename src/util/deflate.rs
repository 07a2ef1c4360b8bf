//! Deflate (RFC 1951) and gzip (RFC 1952) encoders whose bytes do not depend on an application's Cargo features. Pure.
//!
//! Any crate in a program can switch `flate2` to another backend. That is harmless for decoding, but an encoder would produce
//! other bytes under the same `ETag`. So these use `miniz_oxide` directly.

use std::io::{self, Write};

use miniz_oxide::{
    DataFormat, MZError, MZFlush, MZStatus, StreamResult,
    deflate::{core::CompressorOxide, stream::deflate},
};

const LEVEL: u8 = 6;
const BUFFER_BYTES: usize = 32 << 10;

/// The checksum and sizes of a compressed stream.
#[derive(Default)]
pub(crate) struct Deflated {
    pub(crate) crc: u32,
    pub(crate) size: u64,
    pub(crate) compressed_size: u64,
}

/// Writes a raw deflate stream.
pub(crate) struct DeflateEncoder<W> {
    output: W,
    compressor: Box<CompressorOxide>,
    buffer: Vec<u8>,
    crc: crc32fast::Hasher,
    totals: Deflated,
}

impl<W: Write> DeflateEncoder<W> {
    pub(crate) fn new(output: W) -> Self {
        let mut compressor = Box::<CompressorOxide>::default();
        compressor.set_format_and_level(DataFormat::Raw, LEVEL);
        Self {
            output,
            compressor,
            buffer: vec![0; BUFFER_BYTES],
            crc: crc32fast::Hasher::new(),
            totals: Deflated::default(),
        }
    }

    /// Ends the stream.
    pub(crate) fn finish(mut self) -> io::Result<(W, Deflated)> {
        while self.step(&[], MZFlush::Finish)?.status != Ok(MZStatus::StreamEnd) {}
        Ok((self.output, Deflated { crc: self.crc.finalize(), ..self.totals }))
    }

    fn step(&mut self, input: &[u8], flush: MZFlush) -> io::Result<StreamResult> {
        let result = deflate(&mut self.compressor, input, &mut self.buffer, flush);
        // `Buf` only says that there was nothing to do.
        if let Err(error) = result.status
            && error != MZError::Buf
        {
            return Err(io::Error::other(format!("cannot compress: {error:?}")));
        }
        self.crc.update(&input[..result.bytes_consumed]);
        self.totals.size += result.bytes_consumed as u64;
        self.totals.compressed_size += result.bytes_written as u64;
        self.output.write_all(&self.buffer[..result.bytes_written])?;
        Ok(result)
    }
}

impl<W: Write> Write for DeflateEncoder<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut rest = bytes;
        while !rest.is_empty() {
            rest = &rest[self.step(rest, MZFlush::None)?.bytes_consumed..];
        }
        Ok(bytes.len())
    }

    /// Flushes only the output. Ending a block here would change the bytes.
    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

/// The operating system that a gzip header names.
#[derive(Clone, Copy)]
pub(crate) enum System {
    #[cfg(feature = "git")]
    Unix = 3,
    #[cfg(feature = "files")]
    Unknown = 255,
}

/// Writes a gzip file without a name or a time.
pub(crate) struct GzipEncoder<W>(DeflateEncoder<W>);

impl<W: Write> GzipEncoder<W> {
    pub(crate) fn new(mut output: W, system: System) -> io::Result<Self> {
        output.write_all(&[0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, system as u8])?;
        Ok(Self(DeflateEncoder::new(output)))
    }

    /// Ends the file.
    pub(crate) fn finish(self) -> io::Result<W> {
        let (mut output, Deflated { crc, size, .. }) = self.0.finish()?;
        // The format stores the size modulo 2^32.
        output.write_all([crc, size as u32].map(u32::to_le_bytes).as_flattened())?;
        Ok(output)
    }
}

impl<W: Write> Write for GzipEncoder<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(all(test, feature = "files"))]
mod tests {
    use sha2::{Digest, Sha256};

    use super::*;

    /// The digest is that of `flate2`'s default backend, which release 0.7.0 uses.
    #[test]
    fn gzip_has_the_same_bytes_with_any_cargo_features() {
        let lines = (0..4_000_u32).map(|number| hex::encode(Sha256::digest(number.to_be_bytes())) + "\n");
        let text = String::from_iter(lines);
        let mut encoder = GzipEncoder::new(Vec::new(), System::Unknown).unwrap();
        for chunk in text.as_bytes().chunks(64 << 10) {
            encoder.write_all(chunk).unwrap();
        }
        let compressed = encoder.finish().unwrap();
        assert!(io::read_to_string(flate2::read::GzDecoder::new(&compressed[..])).unwrap() == text);
        assert_eq!(
            hex::encode(Sha256::digest(compressed)),
            "6bfb2a852544392fdd0eadd4ea18797f9d61ad56c1ef224198b68cac2293ea38"
        );
    }
}
