//! The tokens file. It stores only hashes, so reading it gives no access. Pure.
//!
//! ```text
//! alice  9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08
//! ```
//!
//! Plain SHA-256 is enough, because a token has 256 random bits.

use std::{collections::HashMap, sync::Arc};

use sha2::{Digest, Sha256};

use super::rules::Subject;
use crate::syntax::lines::{Line, ParseError, Word, lines};

type Hash = [u8; 32];

/// Subjects by token hash.
#[derive(Debug, Default)]
pub(super) struct Tokens(HashMap<Hash, Arc<Subject>>);

impl Tokens {
    /// Returns the tokens of the valid lines, and the errors of the others. A token that is listed under two names is valid for neither.
    pub(super) fn parse_valid_lines(text: &str) -> (Self, Vec<ParseError>) {
        let mut tokens = HashMap::<Hash, Arc<Subject>>::new();
        let mut ambiguous = Vec::new();
        let mut errors = Vec::new();
        for words in lines(text).map(Line::words).filter(|words| !words.is_empty()) {
            let (name, hash) = match parse_line(&words) {
                Ok(line) => line,
                Err(error) => {
                    errors.push(error);
                    continue;
                }
            };
            if let Some(other) = tokens.insert(hash, Arc::new(Subject::new(name, []))) {
                errors.push(words[1].error(format!("{} has the same token", other.name)));
                if *other.name != *name {
                    ambiguous.push(hash);
                }
            }
        }
        for hash in ambiguous {
            tokens.remove(&hash);
        }
        (Self(tokens), errors)
    }

    /// Looks up a token. The timing depends only on its hash, so it reveals nothing.
    pub(super) fn owner(&self, token: &str) -> Option<Arc<Subject>> {
        self.0.get(&Hash::from(Sha256::digest(token))).cloned()
    }
}

fn parse_line(words: &[Word]) -> Result<(&str, Hash), ParseError> {
    const EXPECTED: &str = "expected NAME HASH, as printed by `datad-gossip token NAME`";
    let [name, hash] = words else { return Err(words[words.len() - 1].error(EXPECTED)) };
    let mut bytes = Hash::default();
    hex::decode_to_slice(&hash.text, &mut bytes)
        .map_err(|_| hash.error("expected a SHA-256 hash of 64 hexadecimal digits"))?;
    Ok((&name.text, bytes))
}

/// Returns the line of a tokens file that assigns `token` to the subject `name`.
#[must_use]
pub fn token_line(name: &str, token: &str) -> String {
    format!("{name} {}", hex::encode(Sha256::digest(token)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_known_by_its_hash_alone() {
        let text = format!("# ours\n{}\n{}\n", token_line("alice", "secret"), token_line("bob", "other"));
        assert!(!text.contains("secret"));
        let tokens = Tokens::parse_valid_lines(&text).0;
        let owner = |token| tokens.owner(token).map(|subject| subject.name.clone());
        assert_eq!((owner("secret").as_deref(), owner("other").as_deref()), (Some("alice"), Some("bob")));
        for wrong in ["", "Secret", "secret ", &token_line("alice", "secret")[6..]] {
            assert_eq!(owner(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn an_error_has_its_position_but_not_the_content() {
        let twice = format!("{}\n{}", token_line("alice", "x"), token_line("bob", "x"));
        for (text, position) in [("alice", "1:1"), ("\nalice canary", "2:7"), ("a b canary", "1:5"), (&twice, "2:5")] {
            let error = Tokens::parse_valid_lines(text).1[0].to_string();
            assert!(error.starts_with(&format!("{position}: ")) && !error.contains("canary"), "{error}");
        }
    }

    #[test]
    fn an_invalid_line_costs_only_its_own_token() {
        let lines = [("alice", "a"), ("bob", "b"), ("bob", "b"), ("carol", "c"), ("admin", "c"), ("carol", "c")];
        let text = format!("typo\n{}", lines.map(|(name, token)| token_line(name, token)).join("\n"));
        let (tokens, errors) = Tokens::parse_valid_lines(&text);
        assert_eq!(["a", "b", "c"].map(|token| tokens.owner(token).is_some()), [true, true, false]);
        assert_eq!(Vec::from_iter(errors.iter().map(|error| error.line)), [1, 4, 6, 7]);
    }
}
