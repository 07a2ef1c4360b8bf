//! Decodes text files as editors and shells save them.

use std::{fs, io, path::Path};

use encoding_rs::UTF_8;

pub(super) const BOM: char = '\u{feff}';

/// Reads and [`decode`]s a file. Blocks.
///
/// # Errors
/// The file is unreadable, or has an unsupported encoding.
pub fn read_text(file: &Path) -> io::Result<String> {
    decode(&fs::read(file)?)
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, as Windows PowerShell writes it. Removes the mark.
///
/// # Errors
/// The encoding is another one. The message never quotes the content.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    match decode_valid_lines(bytes) {
        (text, None) => Ok(text),
        (_, Some(error)) => Err(error),
    }
}

/// Like [`decode`], but blanks the invalid lines, and returns the error beside the other lines.
pub(crate) fn decode_valid_lines(bytes: &[u8]) -> (String, Option<io::Error>) {
    let (text, encoding, has_errors) = UTF_8.decode(bytes);
    if !has_errors {
        return (text.into_owned(), None);
    }
    let is_valid = |line: &&str| !line.contains(char::REPLACEMENT_CHARACTER);
    let first = text.lines().take_while(is_valid).count() + 1;
    let message = format!("line {first} is not valid {}; save the file as UTF-8", encoding.name());
    let lines = Vec::from_iter(text.lines().map(|line| if is_valid(&line) { line } else { "" }));
    (lines.join("\n"), Some(io::Error::new(io::ErrorKind::InvalidData, message)))
}

/// Reads a file for a PEM parser. Blocks.
pub(crate) fn read_pem(file: &Path) -> io::Result<Vec<u8>> {
    Ok(decode_pem(&fs::read(file)?))
}

/// Removes the byte order marks and indentation that would hide a section from a PEM parser. Never fails, because the
/// text between sections may have any encoding.
pub(crate) fn decode_pem(bytes: &[u8]) -> Vec<u8> {
    let (text, ..) = UTF_8.decode(bytes);
    text.lines().flat_map(|line| line.trim_start_matches(BOM).trim().bytes().chain(*b"\n")).collect()
}
