//! Deterministic deflate (RFC 1951) and gzip (RFC 1952). Pure.

use std::io::{self, Read, Write};

use flate2::{Compression, write::DeflateEncoder};

const LEVEL: Compression = Compression::new(6);
/// The encoder gets blocks of a fixed size, so that its output cannot depend on the timing of a pipe.
const BLOCK_BYTES: u64 = 64 << 10;
/// Deflate, no name, no time, made on Unix.
const GZIP_HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 3];

/// The checksum and sizes of a compressed stream.
#[derive(Default)]
pub(super) struct Deflated {
    pub(super) crc: u32,
    pub(super) size: u64,
    pub(super) compressed_size: u64,
}

pub(super) fn deflate(mut input: impl Read, output: impl Write) -> io::Result<Deflated> {
    let mut encoder = DeflateEncoder::new(output, LEVEL);
    let mut crc = crc32fast::Hasher::new();
    let mut block = Vec::new();
    while input.by_ref().take(BLOCK_BYTES).read_to_end(&mut block)? > 0 {
        crc.update(&block);
        encoder.write_all(&block)?;
        block.clear();
    }
    encoder.try_finish()?;
    Ok(Deflated { crc: crc.finalize(), size: encoder.total_in(), compressed_size: encoder.total_out() })
}

pub(super) fn gzip(input: impl Read, mut output: impl Write) -> io::Result<()> {
    output.write_all(&GZIP_HEADER)?;
    let Deflated { crc, size, .. } = deflate(input, &mut output)?;
    // The format stores the size modulo 2^32.
    output.write_all([crc, size as u32].map(u32::to_le_bytes).as_flattened())
}
