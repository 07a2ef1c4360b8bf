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
/// In a file without any LF, a CR ends a line: as one line, a credentials file would send all its passwords to its first host.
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
    let text = if text.contains('\n') { text.into_owned() } else { text.replace('\r', "\n") };
    if !has_errors {
        return (text, None);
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
    let (text, _) = decode_valid_lines(bytes);
    text.lines().flat_map(|line| line.trim_start_matches(BOM).trim().bytes().chain(*b"\n")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_reads_the_same_however_it_was_saved() {
        let utf16 = Vec::from_iter("\u{feff}a\nö\n".encode_utf16().flat_map(u16::to_be_bytes));
        for bytes in ["a\nö\n".as_bytes(), "\u{feff}a\nö\n".as_bytes(), "a\rö\r".as_bytes(), &utf16] {
            assert_eq!(decode(bytes).unwrap(), "a\nö\n");
        }
    }

    #[test]
    fn an_invalid_line_is_an_error_and_is_left_out() {
        let (text, error) = decode_valid_lines(b"a\n\xf6 b\nc\n");
        assert_eq!(text, "a\n\nc");
        assert!(error.unwrap().to_string().starts_with("line 2 is not valid UTF-8"));
    }
}
