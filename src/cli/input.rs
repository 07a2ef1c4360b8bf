//! Reads the file argument of a command.

use std::{io::Read, path::Path};

use anyhow::Context;
use datad_gossip::internal::syntax::{decode, read_text};

/// Reads a text file, or standard input for `-`.
pub(super) fn read(file: &Path) -> anyhow::Result<String> {
    if file != Path::new("-") {
        return read_text(file).with_context(|| format!("cannot read {}", file.display()));
    }
    let mut bytes = Vec::new();
    std::io::stdin().read_to_end(&mut bytes).and_then(|_| decode(&bytes)).context("cannot read standard input")
}
