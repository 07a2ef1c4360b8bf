//! Reads the fields of X.509 certificates that webpki does not expose (RFC 5280, section 4.1).

use rustls::pki_types::CertificateDer;
use x509_cert::{
    certificate::{CertificateInner, Raw},
    der::{Any, Decode, oid::db::rfc4519::COMMON_NAME},
};

/// A certificate that is parsed leniently, even if it violates the profile of RFC 5280.
pub(crate) type Certificate = CertificateInner<Raw>;

pub(crate) fn parse(der: &[u8]) -> Option<Certificate> {
    Certificate::from_der(der).ok()
}

/// Returns when each well-formed certificate expires, in seconds since the Unix epoch.
pub(crate) fn expiry_times(certificates: &[CertificateDer<'_>]) -> Vec<u64> {
    certificates.iter().filter_map(|certificate| not_after(certificate)).collect()
}

fn not_after(der: &[u8]) -> Option<u64> {
    Some(parse(der)?.tbs_certificate().validity().not_after.to_unix_duration().as_secs())
}

pub(crate) fn common_names(certificate: &Certificate) -> impl Iterator<Item = &Any> {
    let subject = certificate.tbs_certificate().subject();
    subject.iter().filter(|attribute| attribute.oid == COMMON_NAME).map(|attribute| &attribute.value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_expiry_is_read_in_both_encodings_and_not_from_a_truncated_certificate() {
        for year in [1999, 2049, 2050, 9999] {
            let mut params = rcgen::CertificateParams::default();
            params.not_after = rcgen::date_time_ymd(year, 11, 23);
            let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
            let der = certificate.der();
            assert_eq!(not_after(der), Some(params.not_after.unix_timestamp() as u64));
            assert!((0..der.len()).all(|length| not_after(&der[..length]).is_none()));
        }
    }
}
