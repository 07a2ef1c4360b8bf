//! The checks of an X.509 certificate that libpq's rules need and webpki does not offer.
//!
//! The recipes in PostgreSQL's manual make certificates of version 1, or with the host only in the Common Name.

use std::net::IpAddr;

use rustls::pki_types::{SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, TrustAnchor, UnixTime};
use x509_cert::{
    Version,
    der::{Any, Encode, oid::AssociatedOid},
    ext::pkix::{NameConstraints, SubjectAltName, name::GeneralName},
};

use crate::syntax::x509;

pub(super) struct Certificate {
    fields: x509::Certificate,
    pub(super) public_key: SubjectPublicKeyInfoDer<'static>,
}

impl Certificate {
    pub(super) fn parse(der: &[u8]) -> Option<Self> {
        let fields = x509::parse(der)?;
        let public_key = fields.tbs_certificate().subject_public_key_info().to_der().ok()?.into();
        Some(Self { fields, public_key })
    }

    pub(super) fn is_version_1(&self) -> bool {
        let signed = self.fields.tbs_certificate();
        signed.version() == Version::V1 && signed.extensions().is_none()
    }

    pub(super) fn is_self_issued(&self) -> bool {
        let signed = self.fields.tbs_certificate();
        signed.issuer() == signed.subject()
    }

    pub(super) fn has_name_constraints(&self) -> bool {
        let mut extensions = self.fields.tbs_certificate().extensions().into_iter().flatten();
        extensions.any(|extension| extension.extn_id == NameConstraints::OID)
    }

    pub(super) fn is_signed_by(
        &self,
        root: &TrustAnchor<'_>,
        algorithms: &[&dyn SignatureVerificationAlgorithm],
    ) -> bool {
        let signed = self.fields.tbs_certificate();
        let Ok(issuer) = Any::encode_from(signed.issuer()) else { return false };
        let Ok(algorithm) = Any::encode_from(self.fields.signature_algorithm()) else { return false };
        let (Ok(message), Some(signature)) = (signed.to_der(), self.fields.signature().as_bytes()) else {
            return false;
        };
        let key = webpki::spki_for_anchor(root);
        let Ok(key) = webpki::RawPublicKeyEntity::try_from(&key) else { return false };
        let mut matching = algorithms.iter().filter(|known| *known.signature_alg_id() == *algorithm.value());
        *root.subject == *issuer.value()
            && matching.any(|algorithm| key.verify_signature(*algorithm, &message, signature).is_ok())
    }

    pub(super) fn is_valid_at(&self, now: UnixTime) -> bool {
        let validity = self.fields.tbs_certificate().validity();
        let [start, end] = [validity.not_before, validity.not_after].map(|time| time.to_unix_duration().as_secs());
        (start..=end).contains(&now.as_secs())
    }

    /// Applies libpq's rules: any alternative name may match, and the Common Name counts if there is none of the host's kind.
    pub(super) fn is_for_host(&self, host: &str) -> bool {
        let Ok(extension) = self.fields.tbs_certificate().get_extension::<SubjectAltName>() else { return false };
        let names = extension.map(|(_is_critical, names)| names.0).unwrap_or_default();
        let address = host.parse::<IpAddr>().ok();
        let matches = |name: &GeneralName| match name {
            GeneralName::DnsName(name) => name_matches(name.as_bytes(), host),
            _ => address.is_some_and(|address| *name == GeneralName::from(address)),
        };
        let is_of_hosts_kind = |name: &GeneralName| {
            matches!((name, address), (GeneralName::IpAddress(_), Some(_)) | (GeneralName::DnsName(_), None))
        };
        if names.iter().any(matches) {
            return true;
        }
        let common_name = x509::common_names(&self.fields).next();
        !names.iter().any(is_of_hosts_kind) && common_name.is_some_and(|name| name_matches(name.value(), host))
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
}
