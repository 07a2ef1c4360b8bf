//! Extracts the subject from a client certificate: its common name. Pure.

use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use x509_cert::der::{Tag, Tagged};

use crate::syntax::x509;

/// Returns the common name of a verified certificate. Returns `None` for several names, because the CA may have checked
/// only one.
pub(crate) fn subject_of(certificate: &CertificateDer<'_>) -> Option<Arc<str>> {
    let certificate = x509::parse(certificate)?;
    let [name] = Vec::from_iter(x509::common_names(&certificate))[..] else { return None };
    let is_text = matches!(name.tag(), Tag::Utf8String | Tag::PrintableString | Tag::Ia5String);
    str::from_utf8(name.value()).ok().filter(|name| is_text && !name.is_empty()).map(Into::into)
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

    #[test]
    fn a_certificate_with_two_common_names_has_no_subject() {
        let second = DnType::CustomDnType(vec![2, 5, 4, 3]);
        assert_eq!(named(vec![(second.clone(), "bob")]).as_deref(), Some("bob"));
        assert_eq!(named(vec![(DnType::CommonName, "alice"), (second, "bob")]), None);
    }
}
