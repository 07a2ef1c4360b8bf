//! Fuzz targets for the rules, token and JWKS parsers.

use super::{
    jwt::{KeySet, Verifier},
    rules::{Right, Rules, Subject},
    tokens::Tokens,
};

/// Parses the input as each kind of file, and uses its last line as a key and as a token.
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
    let _ = Tokens::parse_valid_lines(text);
    let verifier = Verifier { audience: "datad".to_owned(), issuer: None };
    if let Ok(keys) = KeySet::parse(text) {
        let _ = verifier.verify(asked, &keys, 1);
    }
    assert!(verifier.verify(asked, &KeySet::default(), 1).is_err());
}
