//! The files of an operator and the tokens of clients, as functions of bytes; see [`crate::malformed`].

use super::{
    jwt::Signers,
    rules::{Right, Rules, Subject},
    tokens::Tokens,
};

/// The text is a file of each kind, and then what a client shows.
pub(crate) fn read_files(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let asked = text.rsplit('\n').next().unwrap_or_default();
    if let Ok(rules) = Rules::parse(text) {
        let subject = Subject::new("a", ["g".to_owned()]);
        for subject in [None, Some(&subject)] {
            let _ = rules.decide(subject, Right::Read, asked);
            for prefix in rules.readable_prefixes(subject) {
                assert!(!prefix.contains('*'));
            }
        }
    }
    let _ = Tokens::parse(text);
    if let Ok(signers) = Signers::parse(text, "datad") {
        let _ = signers.subject(asked, 1);
    }
    // Of an issuer without keys.
    let none = Signers::parse("{\"keys\":[]}", "datad").expect("valid");
    assert!(none.subject(asked, 1).is_none());
}
