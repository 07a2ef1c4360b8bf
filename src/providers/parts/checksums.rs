//! Per-piece checksums, so that data is verified before a client receives it. Pure.
//!
//! A SHA-256 reveals damage only after the whole blob has been read. A CRC-32 detects any single corrupt byte of a
//! piece, at memory speed.

use crc32fast::Hasher;

use crate::fs::PIECE_BYTES;

/// Digits of a checksum in the manifest.
const DIGITS: usize = 8;

/// Computes checksums from chunks of any size.
#[derive(Debug, Default)]
pub(crate) struct Sums {
    piece: Hasher,
    filled: u64,
    text: String,
}

impl Sums {
    pub(crate) fn update(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let room = usize::try_from(PIECE_BYTES - self.filled).expect("a piece fits into memory");
            let (now, later) = bytes.split_at(room.min(bytes.len()));
            self.piece.update(now);
            self.filled += now.len() as u64;
            if self.filled == PIECE_BYTES {
                self.end_piece();
            }
            bytes = later;
        }
    }

    /// Returns the concatenated checksums.
    pub(crate) fn finish(mut self) -> String {
        if self.filled > 0 {
            self.end_piece();
        }
        self.text
    }

    fn end_piece(&mut self) {
        let sum = std::mem::take(&mut self.piece).finalize();
        self.text.push_str(&format!("{sum:0DIGITS$x}"));
        self.filled = 0;
    }
}

/// Returns whether `sums` are well formed for `size` bytes. Blobs of earlier releases have none.
pub(crate) fn are_valid(sums: &str, size: u64) -> bool {
    let are_hex = sums.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    are_hex && (sums.is_empty() || sums.len() as u64 == size.div_ceil(PIECE_BYTES) * DIGITS as u64)
}

/// Returns whether `piece` matches its checksum, or there are no checksums.
pub(crate) fn is_intact(sums: &str, number: u64, piece: &[u8]) -> bool {
    let at = usize::try_from(number).ok().and_then(|number| number.checked_mul(DIGITS));
    let sum = at.and_then(|at| u32::from_str_radix(sums.get(at..at + DIGITS)?, 16).ok());
    sums.is_empty() || sum == Some(crc32fast::hash(piece))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flipped_byte_is_found_in_its_piece_whatever_the_portions_were() {
        let bytes: Vec<u8> = (0..300_000u32).map(|number| (number * 7) as u8).collect();
        let sums = |portion: usize| {
            let mut sums = Sums::default();
            for portion in bytes.chunks(portion) {
                sums.update(portion);
            }
            sums.finish()
        };
        let all = sums(1_000);
        assert!(all == sums(299_999) && are_valid(&all, 300_000) && !are_valid(&all, 10));
        for (number, piece) in bytes.chunks(PIECE_BYTES as usize).enumerate() {
            assert!(is_intact(&all, number as u64, piece) && is_intact("", number as u64, piece));
            let mut flipped = piece.to_vec();
            flipped[piece.len() / 2] ^= 1;
            assert!(!is_intact(&all, number as u64, &flipped));
        }
        assert!(!is_intact(&all, 3, b""), "there is no such piece");
        assert_eq!(Sums::default().finish(), "", "an empty content");
    }
}
