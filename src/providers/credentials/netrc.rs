//! Parses netrc files as curl does.
//!
//! The `rust-netrc` crate follows Python instead: it drops the backslashes of unquoted passwords, and its errors quote
//! the file's content.

use crate::syntax::lines::{Dialect, ParseError, Word, lines};

/// A `machine` or `default` entry.
pub(super) struct Machine {
    /// The host name, or the keyword `default`.
    pub(super) name: Word,
    pub(super) is_default: bool,
    pub(super) login: String,
    pub(super) password: Option<String>,
}

/// Returns whether `text` starts like a netrc file.
pub(super) fn is_netrc(text: &str) -> bool {
    let mut words = lines(text).flat_map(|line| line.words()).map(|word| word.text.to_ascii_lowercase());
    matches!(
        (words.next().as_deref(), words.next().as_deref()),
        (Some("machine" | "macdef"), _) | (Some("default"), Some("login" | "password" | "account"))
    )
}

pub(super) fn parse(text: &str) -> Result<Vec<Machine>, ParseError> {
    let mut machines: Vec<Machine> = Vec::new();
    for (keyword, value) in pairs(text)? {
        match (keyword.text.as_str(), machines.last_mut()) {
            (kind @ ("machine" | "default"), _) => {
                machines.push(Machine {
                    name: value,
                    is_default: kind == "default",
                    login: String::new(),
                    password: None,
                });
            }
            ("login", Some(machine)) => machine.login = value.text,
            ("password", Some(machine)) => machine.password = Some(value.text),
            // The last two are extensions of Emacs and git.
            ("account" | "port" | "protocol", Some(_)) => {}
            _ => return Err(keyword.error("expected machine, login or password; quote a value that contains spaces")),
        }
    }
    Ok(machines)
}

/// Pairs each keyword, in lower case, with its value, which may be on the next line. Skips macros.
fn pairs(text: &str) -> Result<Vec<(Word, Word)>, ParseError> {
    let mut pairs = Vec::new();
    let mut pending = None::<Word>;
    let mut in_macro = false;
    for mut line in lines(text) {
        in_macro &= !line.starts_paragraph;
        while !in_macro && let Some(mut word) = line.next_word(Dialect::Netrc) {
            if let Some(keyword) = pending.take() {
                pairs.push((keyword, word));
                continue;
            }
            word.text.make_ascii_lowercase();
            match word.text.as_str() {
                "default" => pairs.push((word.clone(), word)),
                "macdef" => in_macro = true,
                // Only in place of a keyword, because a password may start with `#`.
                comment if comment.starts_with('#') => break,
                _ => pending = Some(word),
            }
        }
    }
    pending.map_or(Ok(pairs), |word| Err(word.error("a value is missing; quote a value that contains spaces")))
}
