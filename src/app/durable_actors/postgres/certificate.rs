//! Reads the fields of an X.509 certificate (RFC 5280, section 4.1) that libpq's rules need and webpki does not offer.
//!
//! The recipes in PostgreSQL's manual make certificates of version 1, or with the host only in the Common Name.

use std::net::IpAddr;

use ring::digest;
use rustls::pki_types::{SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime};

const VERSION_TAG: u8 = 0xa0;
const EXTENSIONS_TAG: u8 = 0xa3;
const DNS_NAME_TAG: u8 = 0x82;
const IP_ADDRESS_TAG: u8 = 0x87;
const UTC_TIME_TAG: u8 = 0x17;

const COMMON_NAME: &[u8] = b"\x55\x04\x03";
const SUBJECT_ALT_NAME: &[u8] = b"\x55\x1d\x11";
const NAME_CONSTRAINTS: &[u8] = b"\x55\x1d\x1e";
/// The common starts of the identifiers of RSA and ECDSA signatures. The rest names the hash.
const RSA_SIGNATURE: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x01";
const ECDSA_SIGNATURE: &[u8] = b"\x2a\x86\x48\xce\x3d\x04";

pub(super) struct Certificate<'a> {
    pub(super) is_version_1: bool,
    pub(super) issuer: &'a [u8],
    der: &'a [u8],
    signed: &'a [u8],
    algorithm: &'a [u8],
    signature: &'a [u8],
    validity: &'a [u8],
    subject: &'a [u8],
    public_key: &'a [u8],
    /// The identifier and the value of each.
    extensions: Vec<(&'a [u8], &'a [u8])>,
}

/// One value in DER.
#[derive(Clone, Copy)]
struct Element<'a> {
    tag: u8,
    content: &'a [u8],
    /// With the tag and the length.
    encoded: &'a [u8],
}

impl<'a> Certificate<'a> {
    pub(super) fn parse(der: &'a [u8]) -> Option<Self> {
        let [whole] = elements(der)?[..] else { return None };
        let [signed, algorithm, signature] = elements(whole.content)?[..] else { return None };
        let mut fields = elements(signed.content)?;
        let is_version_1 = fields.first()?.tag != VERSION_TAG;
        if !is_version_1 {
            fields.remove(0);
        }
        let [_serial, _algorithm, issuer, validity, subject, public_key, ref optional @ ..] = fields[..] else {
            return None;
        };
        let mut extensions = Vec::new();
        if let Some(list) = optional.iter().find(|field| field.tag == EXTENSIONS_TAG) {
            for extension in elements(elements(list.content)?.first()?.content)? {
                let parts = elements(extension.content)?;
                extensions.push((parts.first()?.content, parts.last()?.content));
            }
        }
        Some(Self {
            is_version_1: is_version_1 && optional.is_empty(),
            issuer: issuer.content,
            der,
            signed: signed.encoded,
            algorithm: algorithm.content,
            signature: signature.content.strip_prefix(&[0])?,
            validity: validity.content,
            subject: subject.content,
            public_key: public_key.encoded,
            extensions,
        })
    }

    pub(super) fn public_key(&self) -> SubjectPublicKeyInfoDer<'a> {
        self.public_key.into()
    }

    pub(super) fn is_self_issued(&self) -> bool {
        self.issuer == self.subject
    }

    pub(super) fn has_name_constraints(&self) -> bool {
        self.extension(NAME_CONSTRAINTS).is_some()
    }

    pub(super) fn is_signed_by(
        &self,
        key: &SubjectPublicKeyInfoDer<'_>,
        algorithms: &[&dyn SignatureVerificationAlgorithm],
    ) -> bool {
        let Ok(key) = webpki::RawPublicKeyEntity::try_from(key) else { return false };
        let mut matching = algorithms.iter().filter(|algorithm| *algorithm.signature_alg_id() == *self.algorithm);
        matching.any(|algorithm| key.verify_signature(*algorithm, self.signed, self.signature).is_ok())
    }

    pub(super) fn is_valid_at(&self, now: UnixTime) -> bool {
        let Some(&[start, end]) = elements(self.validity).as_deref() else { return false };
        let (Some(start), Some(end)) = (parse_time(start), parse_time(end)) else { return false };
        (start..=end).contains(&now.as_secs().cast_signed())
    }

    /// Applies libpq's rules: any alternative name may match, and the Common Name counts if there is none of the host's kind.
    pub(super) fn is_for_host(&self, host: &str) -> bool {
        let Some(names) = self.alternative_names() else { return false };
        let address = host.parse::<IpAddr>().ok();
        for name in &names {
            let matches = match (name.tag, address) {
                (DNS_NAME_TAG, _) => name_matches(name.content, host),
                (IP_ADDRESS_TAG, Some(IpAddr::V4(address))) => name.content == address.octets(),
                (IP_ADDRESS_TAG, Some(IpAddr::V6(address))) => name.content == address.octets(),
                _ => false,
            };
            if matches {
                return true;
            }
        }
        let host_tag = if address.is_some() { IP_ADDRESS_TAG } else { DNS_NAME_TAG };
        if names.iter().any(|name| name.tag == host_tag) {
            return false;
        }
        self.common_name().is_some_and(|name| name_matches(name, host))
    }

    /// Returns the `tls-server-end-point` data for SCRAM (RFC 5929, section 4.1), if the signature algorithm has a known hash.
    pub(super) fn channel_binding(&self) -> Option<Vec<u8>> {
        let identifier = elements(self.algorithm)?.first()?.content;
        let hash = match (identifier.strip_prefix(RSA_SIGNATURE), identifier.strip_prefix(ECDSA_SIGNATURE)) {
            // SHA-256 also replaces MD5 and SHA-1.
            (Some([4 | 5 | 11]), _) | (_, Some([1] | [3, 2])) => &digest::SHA256,
            (Some([12]), _) | (_, Some([3, 3])) => &digest::SHA384,
            (Some([13]), _) | (_, Some([3, 4])) => &digest::SHA512,
            _ => return None,
        };
        Some(digest::digest(hash, self.der).as_ref().to_vec())
    }

    fn extension(&self, identifier: &[u8]) -> Option<&'a [u8]> {
        self.extensions.iter().find(|extension| extension.0 == identifier).map(|extension| extension.1)
    }

    fn alternative_names(&self) -> Option<Vec<Element<'a>>> {
        let Some(extension) = self.extension(SUBJECT_ALT_NAME) else { return Some(Vec::new()) };
        elements(elements(extension)?.first()?.content)
    }

    fn common_name(&self) -> Option<&'a [u8]> {
        for set in elements(self.subject)? {
            for attribute in elements(set.content)? {
                let [identifier, value] = elements(attribute.content)?[..] else { return None };
                if identifier.content == COMMON_NAME {
                    return Some(value.content);
                }
            }
        }
        None
    }
}

/// Compares a name in a certificate with `host`. A leading `*` stands for one label.
fn name_matches(name: &[u8], host: &str) -> bool {
    if let Some(domain) = name.strip_prefix(b"*.")
        && let Some((label, host_domain)) = host.split_once('.')
    {
        return !label.is_empty() && !domain.is_empty() && domain.eq_ignore_ascii_case(host_domain.as_bytes());
    }
    name.eq_ignore_ascii_case(host.as_bytes())
}

/// Converts `YYMMDDHHMMSSZ` or `YYYYMMDDHHMMSSZ` to Unix time.
fn parse_time(element: Element<'_>) -> Option<i64> {
    let text = str::from_utf8(element.content).ok()?;
    let century = match element.tag {
        UTC_TIME_TAG if text < "50" => "20",
        UTC_TIME_TAG => "19",
        _ => "",
    };
    let digits = format!("{century}{}", text.strip_suffix('Z')?);
    let field = |start: usize| digits.get(start..start + 2)?.parse::<u8>().ok();
    let year = digits.get(..4)?.parse().ok()?;
    let date = time::Date::from_calendar_date(year, field(4)?.try_into().ok()?, field(6)?).ok()?;
    Some(date.with_hms(field(8)?, field(10)?, field(12)?).ok()?.assume_utc().unix_timestamp())
}

/// Splits `input` into consecutive values.
fn elements(mut input: &[u8]) -> Option<Vec<Element<'_>>> {
    let mut elements = Vec::new();
    while !input.is_empty() {
        let (length, header_length) = match *input.get(1..)? {
            [short @ ..=0x7f, ..] => (usize::from(short), 2),
            [0x81, length, ..] => (usize::from(length), 3),
            [0x82, high, low, ..] => (usize::from(u16::from_be_bytes([high, low])), 4),
            _ => return None,
        };
        let (encoded, rest) = input.split_at_checked(header_length + length)?;
        elements.push(Element { tag: encoded[0], content: &encoded[header_length..], encoded });
        input = rest;
    }
    Some(elements)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn certificate(common_name: &str, names: &[&str]) -> Vec<u8> {
        let names: Vec<String> = names.iter().map(ToString::to_string).collect();
        let mut parameters = rcgen::CertificateParams::new(names).unwrap();
        parameters.distinguished_name.push(rcgen::DnType::CommonName, common_name);
        parameters.not_before = rcgen::date_time_ymd(2001, 9, 9);
        parameters.not_after = rcgen::date_time_ymd(2065, 1, 24);
        parameters.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().der().to_vec()
    }

    #[test]
    fn host_names_match_as_in_libpq() {
        for (common_name, names, host, expected) in [
            ("db.example", &[][..], "DB.example", true),
            ("db.example", &[], "other.example", false),
            ("db.example", &["other.example"], "db.example", false),
            ("x", &["*.example"], "db.example", true),
            ("x", &["*.example"], "a.db.example", false),
            ("x", &["*.example"], "example", false),
            ("x", &["127.0.0.1", "::1"], "::1", true),
            ("127.0.0.1", &["db.example"], "127.0.0.1", true),
            ("127.0.0.1", &["127.0.0.2"], "127.0.0.1", false),
        ] {
            let der = certificate(common_name, names);
            assert_eq!(Certificate::parse(&der).unwrap().is_for_host(host), expected, "{common_name} {names:?} {host}");
        }
    }

    #[test]
    fn a_certificate_is_valid_only_between_its_dates() {
        let der = certificate("x", &[]);
        for (seconds, expected) in [(999_000_000, false), (1_000_000_000, true), (3_000_000_000, false)] {
            let now = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
            assert_eq!(Certificate::parse(&der).unwrap().is_valid_at(now), expected, "{seconds}");
        }
    }

    #[test]
    fn damaged_certificates_cause_no_panic() {
        let der = certificate("x", &["db.example"]);
        for index in 0..der.len() {
            assert!(Certificate::parse(&der[..index]).is_none());
            let mut damaged = der.clone();
            damaged[index] ^= 0x83;
            if let Some(certificate) = Certificate::parse(&damaged) {
                certificate.is_for_host("other.example");
                certificate.is_valid_at(UnixTime::since_unix_epoch(Duration::ZERO));
                certificate.channel_binding();
            }
        }
    }
}
