//! Certificates, from the secret of the cluster or from PEM files.

use std::{
    fmt::Display,
    path::{Path, PathBuf},
};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose, PKCS_ED25519, SanType,
};
use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, pem::PemObject},
};

use super::credentials::{ClusterKey, IdentityError, KEY_BYTES};
use crate::{
    core::health::{CertificateKind, Expiries},
    key::NodeName,
    syntax::{read_pem, x509::expiry_times},
};

/// The prefix of the certificate URI that names a cluster.
const CLUSTER_SCHEME: &str = "datad-gossip:";

/// Certificates and key before they become TLS configurations.
pub(super) struct Material {
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) key: PrivateKeyDer<'static>,
    pub(super) roots: RootCertStore,
    pub(super) reset_key: [u8; KEY_BYTES],
    pub(super) expiries: Vec<Expiries>,
}

impl Material {
    pub(super) fn derive(name: &NodeName, cluster: Option<&str>, secret: &ClusterKey) -> Result<Self, IdentityError> {
        let tls = |error: rcgen::Error| IdentityError::Tls(error.to_string());
        let authority_params = authority_params();
        let mut roots = RootCertStore::empty();
        let authority_keys: Result<Vec<KeyPair>, _> =
            secret.derive("certificate authority").map(|seed| ed25519(&seed)).collect();
        let authority_keys = authority_keys.map_err(tls)?;
        for key in &authority_keys {
            let authority = authority_params.self_signed(key).map_err(tls)?;
            roots.add(authority.der().clone()).map_err(|error| IdentityError::Tls(error.to_string()))?;
        }
        let issuer = Issuer::from_params(&authority_params, &authority_keys[0]);

        let own_key = KeyPair::generate_for(&PKCS_ED25519).map_err(tls)?;
        let mut params = CertificateParams::new(vec![name.to_string()]).map_err(tls)?;
        params.distinguished_name.push(DnType::CommonName, name.as_str());
        if let Some(cluster) = cluster {
            let uri = format!("{CLUSTER_SCHEME}{cluster}").try_into().map_err(tls)?;
            params.subject_alt_names.push(SanType::URI(uri));
        }
        (params.not_before, params.not_after) = any_time();
        let own = params.signed_by(&own_key, &issuer).map_err(tls)?;

        Ok(Self {
            chain: vec![own.der().clone()],
            key: PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(own_key.serialize_der())),
            roots,
            // A cluster key does not expire.
            expiries: expiries(&[], &[]),
            reset_key: secret.derive(&format!("stateless reset {name}")).next().expect("there is a secret"),
        })
    }

    /// Takes over the certificate of a node, its key, and the certificates of the authorities.
    pub(super) fn take(
        name: &NodeName,
        cluster: Option<&str>,
        [certificate, key, authority]: [Pem; 3],
    ) -> Result<Self, IdentityError> {
        let chain = certificate.certificates()?;
        let own_key = PrivateKeyDer::from_pem_slice(&key.text).map_err(|error| key.wrong(error))?;
        let mut roots = RootCertStore::empty();
        for root in authority.certificates()? {
            roots.add(root).map_err(|error| authority.wrong(error))?;
        }
        let names = names_in(&chain[0]);
        if !names.iter().any(|found| found == name.as_str()) {
            return Err(IdentityError::OtherName { name: name.clone(), names });
        }
        if !is_of(&chain[0], cluster) {
            let uri = cluster.map(|cluster| format!("{CLUSTER_SCHEME}{cluster}"));
            let names = clusters_in(&chain[0]);
            return Err(IdentityError::OtherCluster { uri, names });
        }
        let reset_key = ClusterKey::generate().derive("stateless reset").next().expect("there is a secret");
        let expiries = expiries(&chain, &authority.certificates()?);
        Ok(Self { chain, key: own_key, roots, reset_key, expiries })
    }
}

fn expiries(chain: &[CertificateDer<'_>], authorities: &[CertificateDer<'_>]) -> Vec<Expiries> {
    vec![
        Expiries { kind: CertificateKind::Peer, times: expiry_times(chain) },
        Expiries { kind: CertificateKind::PeerCa, times: expiry_times(authorities) },
    ]
}

/// A PEM text, and the file that it is from, or what it is.
pub(super) struct Pem {
    pub(super) from: PathBuf,
    pub(super) text: Vec<u8>,
}

impl Pem {
    pub(super) fn read(path: &Path) -> Result<Self, IdentityError> {
        let text = read_pem(path);
        text.map(|text| Self { from: path.to_owned(), text })
            .map_err(|error| IdentityError::Pem { path: path.to_owned(), reason: error.to_string() })
    }

    fn wrong(&self, reason: impl Display) -> IdentityError {
        IdentityError::Pem { path: self.from.clone(), reason: reason.to_string() }
    }

    fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, IdentityError> {
        let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&self.text).collect();
        let found = found.map_err(|error| self.wrong(error))?;
        if found.is_empty() { Err(self.wrong("it contains no certificate")) } else { Ok(found) }
    }
}

/// An Ed25519 key pair from its seed, by way of PKCS#8 (RFC 8410).
fn ed25519(seed: &[u8; KEY_BYTES]) -> Result<KeyPair, rcgen::Error> {
    const PKCS8_PREFIX: [u8; 16] =
        [0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20];
    let der = [PKCS8_PREFIX.as_slice(), seed].concat();
    KeyPair::try_from(&PrivatePkcs8KeyDer::from(der))
}

/// The same on every node, so that all of them sign under one authority.
pub(super) fn authority_params() -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "datad-gossip cluster");
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params.serial_number = Some(1u64.into());
    (params.not_before, params.not_after) = any_time();
    params
}

/// The secret does not expire, so neither do certificates made from it; machines may disagree about
/// the date.
fn any_time() -> (time::OffsetDateTime, time::OffsetDateTime) {
    (rcgen::date_time_ymd(2000, 1, 1), rcgen::date_time_ymd(4000, 1, 1))
}

/// The DNS names in a certificate.
pub(super) fn names_in(certificate: &CertificateDer<'_>) -> Vec<String> {
    webpki::EndEntityCert::try_from(certificate)
        .map(|parsed| parsed.valid_dns_names().map(str::to_owned).collect())
        .unwrap_or_default()
}

/// The names of clusters in a certificate.
fn clusters_in(certificate: &CertificateDer<'_>) -> Vec<String> {
    let names = |parsed: webpki::EndEntityCert<'_>| -> Vec<String> {
        parsed.valid_uri_names().filter_map(|uri| uri.strip_prefix(CLUSTER_SCHEME)).map(str::to_owned).collect()
    };
    webpki::EndEntityCert::try_from(certificate).map(names).unwrap_or_default()
}

/// Whether a certificate is of this cluster: names it, or names none if it has no name.
pub(super) fn is_of(certificate: &CertificateDer<'_>, cluster: Option<&str>) -> bool {
    let names = clusters_in(certificate);
    cluster.map_or(names.is_empty(), |cluster| names.iter().any(|name| name == cluster))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_nodes_derive_the_same_authority_from_one_secret() {
        let secret = ClusterKey::from([7; KEY_BYTES]);
        let one = Material::derive(&NodeName::new("one").unwrap(), None, &secret).unwrap();
        let two = Material::derive(&NodeName::new("two").unwrap(), Some("b"), &secret).unwrap();
        assert_eq!(one.roots.roots, two.roots.roots);
        assert_eq!(names_in(&one.chain[0]), ["one"]);
        assert_eq!((clusters_in(&one.chain[0]), clusters_in(&two.chain[0])), (vec![], vec!["b".to_owned()]));
        let other = Material::derive(&NodeName::new("one").unwrap(), None, &ClusterKey::from([8; KEY_BYTES])).unwrap();
        assert_ne!(one.roots.roots, other.roots.roots);
    }
}
