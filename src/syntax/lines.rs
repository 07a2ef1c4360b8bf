//! Splits line-based configuration files into words, with positions for error messages. Pure.

use std::fmt;

use super::encoding::BOM;

/// Opening and closing quotes, including those that word processors substitute.
const QUOTES: [(char, char); 4] = [('"', '"'), ('\'', '\''), ('“', '”'), ('‘', '’')];

/// A syntax error in a rules or tokens file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParseError {
    /// The line number, starting at 1.
    pub line: usize,
    /// The column in characters, starting at 1.
    pub column: usize,
    /// The error message.
    pub what: String,
}

impl std::error::Error for ParseError {}

impl fmt::Display for ParseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.line, self.column, self.what)
    }
}

/// A word without its quotes, and its position.
#[derive(Debug, Clone)]
pub(crate) struct Word {
    pub(crate) text: String,
    pub(crate) is_quoted: bool,
    /// Whether a comma follows, which is not part of the text.
    pub(crate) has_comma: bool,
    line: usize,
    column: usize,
}

impl Word {
    pub(crate) fn error(&self, what: impl Into<String>) -> ParseError {
        ParseError { line: self.line, column: self.column, what: what.into() }
    }
}

/// The quoting rules of a format. A quote that does not enclose a whole word is always an ordinary character.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Dialect {
    /// Any quotes, without escapes. A comma after a word is a separator.
    List,
    /// Double quotes, with backslash escapes inside them.
    Netrc,
}

/// A line that is neither blank nor a comment.
#[derive(Debug, Clone)]
pub struct Line<'t> {
    number: usize,
    /// The unread text, and its column.
    rest: &'t str,
    column: usize,
    /// Whether there is a blank line between the previous line and this one.
    pub(crate) starts_paragraph: bool,
}

/// Yields the lines of `text` that are not blank and do not start with `#`.
pub fn lines(text: &str) -> impl Iterator<Item = Line<'_>> {
    let mut saw_blank = false;
    text.lines().zip(1..).filter_map(move |(line, number)| {
        // Concatenated files have byte order marks on later lines too.
        let rest = line.trim_start_matches(BOM).trim_end();
        saw_blank |= rest.is_empty();
        (!is_blank(rest)).then(|| Line { number, rest, column: 1, starts_paragraph: std::mem::take(&mut saw_blank) })
    })
}

impl<'t> Line<'t> {
    /// Returns the line number, starting at 1.
    #[must_use]
    pub fn number(&self) -> usize {
        self.number
    }

    /// Returns the line as one value, which may contain spaces, without its quotes and its comment.
    #[must_use]
    pub fn value(&self) -> String {
        if let [word] = &self.clone().words()[..] {
            return word.text.clone();
        }
        let mut hashes = self.rest.match_indices('#').map(|(at, _)| &self.rest[..at]);
        hashes.find(|before| before.ends_with(char::is_whitespace)).unwrap_or(self.rest).trim().to_owned()
    }

    /// Returns the unread text verbatim, with its leading white space.
    pub(crate) fn rest(&self) -> &'t str {
        self.rest
    }

    /// Returns the remaining words. A word that starts with `#` begins a comment.
    pub(crate) fn words(mut self) -> Vec<Word> {
        let mut words: Vec<Word> = Vec::new();
        while !is_blank(self.rest)
            && let Some(word) = self.next_word(Dialect::List)
        {
            match words.last_mut() {
                Some(previous) if word.text.is_empty() && !word.is_quoted => previous.has_comma = true,
                _ => words.push(word),
            }
        }
        words
    }

    /// Reads one word, even if it starts with `#`.
    pub(crate) fn next_word(&mut self, dialect: Dialect) -> Option<Word> {
        self.skip_to(self.rest.trim_start());
        let bare = self.rest.split_whitespace().next()?;
        let bare = bare.strip_suffix(',').filter(|_| dialect == Dialect::List).unwrap_or(bare);
        let quoted = unquote(self.rest, dialect);
        let is_quoted = quoted.is_some();
        let column = self.column;
        let (text, rest) = quoted.unwrap_or_else(|| (bare.to_owned(), &self.rest[bare.len()..]));
        let after_comma = rest.strip_prefix(',');
        self.skip_to(after_comma.unwrap_or(rest));
        Some(Word { text, is_quoted, has_comma: after_comma.is_some(), line: self.number, column })
    }

    fn skip_to(&mut self, rest: &'t str) {
        self.column += self.rest[..self.rest.len() - rest.len()].chars().count();
        self.rest = rest;
    }
}

fn is_blank(text: &str) -> bool {
    text.trim_start().chars().next().is_none_or(|first| first == '#')
}

/// Returns the content of the quoted word at the start of `text`, and the text after it.
fn unquote(text: &str, dialect: Dialect) -> Option<(String, &str)> {
    let mut chars = text.chars();
    let mut content = String::new();
    let is_netrc = dialect == Dialect::Netrc;
    let first = chars.next().filter(|first| !is_netrc || *first == '"')?;
    let (_, close) = QUOTES.into_iter().find(|(open, _)| *open == first)?;
    loop {
        content.push(match chars.next()? {
            '\\' if is_netrc => match chars.next()? {
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                other => other,
            },
            quote if quote == close => break,
            other => other,
        });
    }
    let rest = chars.as_str();
    chars.next().is_none_or(|next| next.is_whitespace() || (next == ',' && !is_netrc)).then_some((content, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_have_positions_and_comments_are_skipped() {
        let read: Vec<Vec<_>> = lines("\u{feff}\n# all\n a  ö#x y # z\r\n")
            .map(|line| line.words().iter().map(|word| word.error(&word.text).to_string()).collect())
            .collect();
        assert_eq!(read, [["3:2: a", "3:5: ö#x", "3:9: y"]]);
    }
}
