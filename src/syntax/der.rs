//! Reads the fields of X.509 certificates that webpki does not expose (RFC 5280, section 4.1).

use std::time::UNIX_EPOCH;

use rustls::pki_types::CertificateDer;

const SEQUENCE: u8 = 0x30;
const UTC_TIME: u8 = 0x17;

/// Returns when each well-formed certificate expires, in seconds since the Unix epoch.
pub(crate) fn expiry_times(certificates: &[CertificateDer<'_>]) -> Vec<u64> {
    certificates.iter().filter_map(|certificate| not_after(certificate)).collect()
}

fn not_after(der: &[u8]) -> Option<u64> {
    let (_, certificate, _) = element(der)?;
    let (_, signed, _) = element(certificate)?;
    // The sequences before the validity are the algorithm and the issuer.
    let (_, validity) = elements(signed).flatten().filter(|(tag, _)| *tag == SEQUENCE).nth(2)?;
    let (tag, time) = elements(validity).nth(1)??;
    let time = std::str::from_utf8(time).ok().filter(|time| time.is_ascii())?;
    let century = match tag {
        UTC_TIME if time < "50" => "20",
        UTC_TIME => "19",
        _ => "",
    };
    let mut text = Some(format!("{century}{time}")).filter(|text| text.len() == "YYYYMMDDhhmmssZ".len())?;
    for (at, separator) in [(4, '-'), (7, '-'), (10, 'T'), (13, ':'), (16, ':')] {
        text.insert(at, separator);
    }
    Some(humantime::parse_rfc3339(&text).ok()?.duration_since(UNIX_EPOCH).ok()?.as_secs())
}

/// Yields the tag and content of each DER element, and ends with `None` at a malformed one.
pub(crate) fn elements(mut der: &[u8]) -> impl Iterator<Item = Option<(u8, &[u8])>> {
    std::iter::from_fn(move || {
        if der.is_empty() {
            return None;
        }
        let first = element(der);
        der = first.map_or(&[], |(_, _, rest)| rest);
        Some(first.map(|(tag, content, _)| (tag, content)))
    })
}

fn element(der: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let [tag, length, rest @ ..] = der else { return None };
    let (length, rest) = match (length, rest) {
        (0..=0x7f, rest) => (usize::from(*length), rest),
        (0x81, [length, rest @ ..]) => (usize::from(*length), rest),
        (0x82, [high, low, rest @ ..]) => (usize::from(u16::from_be_bytes([*high, *low])), rest),
        _ => return None,
    };
    let (content, rest) = rest.split_at_checked(length)?;
    Some((*tag, content, rest))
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
