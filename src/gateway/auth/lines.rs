//! Splits line-based configuration files into words, with positions for error messages. Pure.

use std::fmt;

/// A syntax error in a rules or tokens file. Also available as [`ParseError`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mistake {
    /// The line number, starting at 1.
    pub line: usize,
    /// The column in characters, starting at 1.
    pub column: usize,
    /// The error message.
    pub what: String,
}

/// The standard name of [`Mistake`].
pub type ParseError = Mistake;

impl std::error::Error for ParseError {}

impl fmt::Display for ParseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.line, self.column, self.what)
    }
}

/// A word and its position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Word<'t> {
    pub(super) text: &'t str,
    line: usize,
    column: usize,
}

impl Word<'_> {
    pub(super) fn line(&self) -> usize {
        self.line
    }

    pub(super) fn error(&self, what: impl Into<String>) -> ParseError {
        ParseError { line: self.line, column: self.column, what: what.into() }
    }
}

/// Yields the words of each non-empty line. A word that starts with `#` begins a comment.
pub(super) fn lines(text: &str) -> impl Iterator<Item = Vec<Word<'_>>> {
    text.trim_start_matches('\u{feff}')
        .lines()
        .zip(1..)
        .map(|(line, number)| words(line, number))
        .filter(|words| !words.is_empty())
}

fn words(text: &str, line: usize) -> Vec<Word<'_>> {
    let mut words = Vec::new();
    let mut rest = text;
    loop {
        rest = rest.trim_start();
        let word = rest.split(char::is_whitespace).next().unwrap_or_default();
        if word.is_empty() || word.starts_with('#') {
            return words;
        }
        let column = 1 + text[..text.len() - rest.len()].chars().count();
        words.push(Word { text: word, line, column });
        rest = &rest[word.len()..];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_have_positions_and_comments_are_skipped() {
        let read: Vec<Vec<_>> = lines("\u{feff}\n# all\n a  ö#x y # z\r\n")
            .map(|words| words.iter().map(|word| word.error(word.text).to_string()).collect())
            .collect();
        assert_eq!(read, [["3:2: a", "3:5: ö#x", "3:9: y"]]);
    }
}
