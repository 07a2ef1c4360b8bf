//! Deterministic deflate (RFC 1951) and gzip (RFC 1952). Pure.

use std::io::{self, Read, Write};

use crate::util::deflate::{DeflateEncoder, Deflated, GzipEncoder, System};

/// The encoder gets blocks of a fixed size, so that its output cannot depend on the timing of a pipe.
const BLOCK_BYTES: u64 = 64 << 10;

pub(super) fn deflate(input: impl Read, output: impl Write) -> io::Result<Deflated> {
    let mut encoder = DeflateEncoder::new(output);
    copy_blocks(input, &mut encoder)?;
    encoder.finish().map(|(_, deflated)| deflated)
}

pub(super) fn gzip(input: impl Read, output: impl Write) -> io::Result<()> {
    let mut encoder = GzipEncoder::new(output, System::Unix)?;
    copy_blocks(input, &mut encoder)?;
    encoder.finish().map(drop)
}

fn copy_blocks(mut input: impl Read, encoder: &mut impl Write) -> io::Result<()> {
    let mut block = Vec::new();
    while input.by_ref().take(BLOCK_BYTES).read_to_end(&mut block)? > 0 {
        encoder.write_all(&block)?;
        block.clear();
    }
    Ok(())
}
