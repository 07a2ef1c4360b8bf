//! Extracts the subject from a client certificate: its common name. Pure.

use std::sync::Arc;

use rustls::pki_types::CertificateDer;

use crate::syntax::der::elements;

/// The DER-encoded object identifier `id-at-commonName` (X.520).
const COMMON_NAME: [u8; 3] = [0x55, 0x04, 0x03];
/// The tags of UTF8String, PrintableString and IA5String.
const TEXTS: [u8; 3] = [0x0c, 0x13, 0x16];

/// Returns the common name of a verified certificate. Returns `None` for several names, because the CA may have checked
/// only one.
pub(crate) fn subject_of(certificate: &CertificateDer<'_>) -> Option<Arc<str>> {
    let parsed = webpki::EndEntityCert::try_from(certificate).ok()?;
    common_name(parsed.subject()).map(Into::into)
}

/// Searches a distinguished name: a sequence of sets of type-value pairs.
fn common_name(subject: &[u8]) -> Option<&str> {
    let mut found = None;
    for set in elements(subject) {
        for pair in elements(set?.1) {
            let mut parts = elements(pair?.1);
            let (_, kind) = parts.next()??;
            let (tag, value) = parts.next()??;
            if kind == COMMON_NAME {
                let name = std::str::from_utf8(value).ok().filter(|name| TEXTS.contains(&tag) && !name.is_empty());
                if found.replace(name?).is_some() {
                    return None;
                }
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair};

    use super::*;

    fn named(parts: Vec<(DnType, &str)>) -> Option<String> {
        let mut params = CertificateParams::default();
        let key = KeyPair::generate().unwrap();
        params.distinguished_name = rcgen::DistinguishedName::new();
        for (kind, value) in parts {
            params.distinguished_name.push(kind, value);
        }
        subject_of(params.self_signed(&key).unwrap().der()).map(|name| name.to_string())
    }

    #[test]
    fn a_certificate_is_that_of_its_common_name() {
        let long = "x".repeat(200);
        let parts = vec![(DnType::OrganizationName, "\u{3}U\u{4}\u{3}\u{c}\u{2}me"), (DnType::CommonName, "alice")];
        assert_eq!(named(parts).as_deref(), Some("alice"));
        assert_eq!(named(vec![(DnType::CommonName, &long)]), Some(long.clone()));
        assert_eq!(named(vec![(DnType::OrganizationName, "alice")]), None);
        assert_eq!(named(vec![(DnType::CommonName, "")]), None);
    }

    proptest::proptest! {
        #[test]
        fn any_bytes_are_read_or_refused(subject in proptest::collection::vec(proptest::num::u8::ANY, 0..80)) {
            let _ = common_name(&subject);
        }
    }

    #[test]
    fn ambiguous_or_truncated_names_are_rejected() {
        let name = |text: &str| {
            let value = [&[0x0c, text.len() as u8], text.as_bytes()].concat();
            let pair = [&[0x06, 3][..], &COMMON_NAME, &value].concat();
            let pair = [&[0x30, pair.len() as u8][..], &pair].concat();
            [&[0x31, pair.len() as u8][..], &pair].concat()
        };
        assert_eq!(common_name(&name("bob")), Some("bob"));
        assert_eq!(common_name(&[name("alice"), name("bob")].concat()), None);
        for end in 1..name("bob").len() {
            assert_eq!(common_name(&name("bob")[..end]), None, "{end}");
        }
    }
}
