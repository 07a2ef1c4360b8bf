//! Decodes text files as editors and shells save them.

use std::{fs, io, path::Path};

pub(super) const BOM: char = '\u{feff}';

/// Reads and [`decode`]s a file. Blocks.
///
/// # Errors
/// The file is unreadable, or has an unsupported encoding.
pub fn read_text(file: &Path) -> io::Result<String> {
    decode(&fs::read(file)?)
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, as Windows PowerShell writes it. Removes the mark. In a file without
/// any LF, converts CR line endings.
///
/// # Errors
/// The encoding is another one. The message never quotes the content.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes)?,
        _ => String::from_utf8(bytes.to_vec()).map_err(|error| {
            let line = bytes[..error.utf8_error().valid_up_to()].split(|byte| *byte == b'\n').count();
            invalid(&format!("line {line} is not valid UTF-8"))
        })?,
    };
    let text = text.trim_start_matches(BOM);
    Ok(if text.contains('\n') { text.to_owned() } else { text.replace('\r', "\n") })
}

/// Like [`decode`], but blanks the lines that are not valid UTF-8, and returns the error beside the other lines.
#[cfg(feature = "gateway")]
pub(crate) fn decode_valid_lines(bytes: &[u8]) -> (String, Option<io::Error>) {
    match decode(bytes) {
        Ok(text) => (text, None),
        Err(error) => {
            let lines = bytes.split(|byte| *byte == b'\n').map(|line| str::from_utf8(line).unwrap_or_default());
            (Vec::from_iter(lines).join("\n"), Some(error))
        }
    }
}

/// Reads a file for a PEM parser. Blocks.
pub(crate) fn read_pem(file: &Path) -> io::Result<Vec<u8>> {
    Ok(decode_pem(&fs::read(file)?))
}

/// Removes the byte order marks and indentation that would hide a section from a PEM parser. Never fails, because the
/// text between sections may have any encoding.
pub(crate) fn decode_pem(bytes: &[u8]) -> Vec<u8> {
    let text = decode(bytes).unwrap_or_else(|_| String::from_utf8_lossy(bytes).into_owned());
    text.lines().flat_map(|line| line.trim_start_matches(BOM).trim().bytes().chain(*b"\n")).collect()
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> io::Result<String> {
    let (pairs, remainder) = bytes.as_chunks();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    text.ok().filter(|_| remainder.is_empty()).ok_or_else(|| invalid("the text is not valid UTF-16"))
}

fn invalid(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{reason}; save the file as UTF-8"))
}
