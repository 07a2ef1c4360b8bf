//! Verifies the certificates of origins. Like curl, and unlike rustls, it accepts a certificate that is itself trusted.

use rustls::{
    CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};

use crate::syntax::x509;

#[derive(Debug)]
pub(super) struct Verifier {
    trusted: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    pub(super) fn new(trusted: Vec<CertificateDer<'static>>, algorithms: WebPkiSupportedAlgorithms) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        Self { trusted, roots, algorithms }
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        let is_trusted = || self.trusted.iter().any(|trusted| trusted == certificate);
        match verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, chain, now, self.algorithms.all) {
            Err(error) if lacks_issuer(&error) && is_trusted() => {}
            Err(error) if lacks_issuer(&error) => return Err(CertificateError::UnknownIssuer.into()),
            result => result?,
        }
        match verify_server_name(&parsed, name) {
            Err(Error::InvalidCertificate(CertificateError::NotValidForNameContext { presented, .. }))
                if presented.is_empty() && is_trusted() && has_common_name(certificate, &name.to_str()) => {}
            result => result?,
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Returns whether no CA vouches for a certificate. webpki reports that only after it has checked the dates.
fn lacks_issuer(error: &Error) -> bool {
    match error {
        Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => true,
        // `openssl req -x509` marks its certificate as a CA.
        Error::InvalidCertificate(CertificateError::Other(other)) => {
            other.0.downcast_ref() == Some(&webpki::Error::CaUsedAsEndEntity)
        }
        _ => false,
    }
}

/// Searches the subject of a trusted certificate for this common name.
fn has_common_name(certificate: &CertificateDer<'_>, host: &str) -> bool {
    x509::parse(certificate).is_some_and(|certificate| {
        x509::common_names(&certificate).any(|name| name.value().eq_ignore_ascii_case(host.as_bytes()))
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair};

    use super::*;

    #[test]
    fn a_trusted_certificate_still_needs_its_name_and_its_dates() {
        let make = |names: &[String]| {
            let mut params = CertificateParams::new(names).unwrap();
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.distinguished_name.push(DnType::CommonName, "common.example");
            params.not_after = rcgen::date_time_ymd(2000, 1, 1);
            params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone()
        };
        let named = make(&["git.example".to_owned()]);
        let bare = make(&[]);
        let algorithms = crate::util::crypto::provider().signature_verification_algorithms;
        let verifier = Verifier::new(vec![named.clone(), bare.clone()], algorithms);
        for (certificate, name, year, is_valid) in [
            (&named, "git.example", 1990, true),
            (&named, "git.example", 2010, false),
            (&named, "git.example", 1971, false),
            (&named, "common.example", 1990, false),
            (&bare, "common.example", 1990, true),
            (&bare, "common", 1990, false),
            (&make(&["git.example".to_owned()]), "git.example", 1990, false),
        ] {
            let now = UnixTime::since_unix_epoch(Duration::from_secs((year - 1970) * 365 * 86_400));
            let result = verifier.verify_server_cert(certificate, &[], &name.try_into().unwrap(), &[], now);
            assert_eq!(result.is_ok(), is_valid, "{name} in {year}: {result:?}");
        }
    }
}
