//! A node's credentials: the cluster's shared secret, or certificates from the operator's PKI.
//!
//! A [`ClusterKey`] is 32 random bytes. Every node derives the same certificate authority from it
//! (HKDF-SHA256, RFC 5869, to an Ed25519 seed) and signs itself a certificate that carries its own
//! name, so knowing the secret *is* membership and nothing else has to be distributed. An operator
//! with a PKI supplies PEM files instead: the certificate's DNS names are then the names that the
//! node may use.

use std::{fmt, path::PathBuf};

use ring::hkdf::{HKDF_SHA256, Salt};

use crate::{
    key::NodeName,
    syntax::{Line, lines},
};

pub(super) const KEY_BYTES: usize = 32;

/// The secret that makes a machine a member. Its text form is 64 hexadecimal digits; `Debug` does
/// not show it.
///
/// During key rotation it holds several secrets, one per line. A node authenticates with the first, and accepts peers
/// that use any.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterKey {
    secret: [u8; KEY_BYTES],
    also_accepted: Vec<[u8; KEY_BYTES]>,
}

impl ClusterKey {
    /// A fresh key from the operating system's generator.
    #[must_use]
    #[expect(clippy::disallowed_methods, reason = "a secret comes from the operating system and nowhere else")]
    pub fn generate() -> Self {
        Self::from(rand::random::<[u8; KEY_BYTES]>())
    }

    /// Reads the text form; white space, quotes and `#` comments are ignored.
    ///
    /// # Errors
    /// A word of the text is not 64 hexadecimal digits, or there is none.
    pub fn parse(text: &str) -> Result<Self, IdentityError> {
        let mut secrets = lines(text).flat_map(Line::words).map(|word| {
            let mut secret = [0; KEY_BYTES];
            hex::decode_to_slice(word.text, &mut secret).map(|()| secret).map_err(|_| IdentityError::ClusterKey)
        });
        let secret = secrets.next().ok_or(IdentityError::ClusterKey)??;
        Ok(Self { secret, also_accepted: secrets.collect::<Result<_, _>>()? })
    }

    /// The text form. Keep it where you keep passwords.
    #[must_use]
    pub fn to_text(&self) -> String {
        self.secrets().map(hex::encode).collect::<Vec<_>>().join("\n")
    }

    /// Bytes for this purpose, from each of the secrets.
    pub(super) fn derive(&self, purpose: &str) -> impl Iterator<Item = [u8; KEY_BYTES]> {
        self.secrets().map(move |secret| {
            let mut output = [0; KEY_BYTES];
            Salt::new(HKDF_SHA256, b"datad-gossip")
                .extract(secret)
                .expand(&[purpose.as_bytes()], HKDF_SHA256)
                .and_then(|key| key.fill(&mut output))
                .expect("32 bytes are the output length of HKDF-SHA256");
            output
        })
    }

    fn secrets(&self) -> impl Iterator<Item = &[u8; KEY_BYTES]> {
        std::iter::once(&self.secret).chain(&self.also_accepted)
    }
}

impl From<[u8; KEY_BYTES]> for ClusterKey {
    fn from(secret: [u8; KEY_BYTES]) -> Self {
        Self { secret, also_accepted: Vec::new() }
    }
}

impl fmt::Debug for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterKey(..)")
    }
}

/// How a node authenticates. `Debug` shows no secrets.
#[derive(Clone)]
pub enum Credentials {
    /// A certificate that the node makes at start from the shared secret.
    ClusterKey(ClusterKey),
    /// Files of the operator's own PKI, PEM. Every node's certificate must be valid as server *and*
    /// client.
    Pem {
        /// The node's certificate, then intermediates.
        certificate: PathBuf,
        /// Its private key, PKCS#8.
        key: PathBuf,
        /// The authorities: a node with a certificate of one of them is a member.
        authority: PathBuf,
    },
    /// The same from memory, for programs that keep secrets elsewhere than in files.
    PemText {
        /// The node's certificate, then intermediates.
        certificate: String,
        /// Its private key, PKCS#8.
        key: String,
        /// The authorities.
        authority: String,
    },
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ClusterKey(key) => f.debug_tuple("ClusterKey").field(key).finish(),
            Self::Pem { certificate, .. } => {
                f.debug_struct("Pem").field("certificate", certificate).finish_non_exhaustive()
            }
            Self::PemText { certificate, .. } => {
                f.debug_struct("PemText").field("certificate", certificate).finish_non_exhaustive()
            }
        }
    }
}

/// Why credentials are unusable.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum IdentityError {
    /// The text is not a cluster key.
    #[error("a cluster key is 64 hexadecimal digits; make one with `datad-gossip keygen`")]
    ClusterKey,
    /// A PEM file or text cannot be read or does not hold what is needed.
    #[error("cannot read {path}: {reason}")]
    Pem {
        /// The file, or which text it is.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// The certificate is for other names.
    #[error("the certificate is for {names:?}, not for this node's name {name}")]
    OtherName {
        /// The name that the node is to have.
        name: NodeName,
        /// The names in the certificate.
        names: Vec<String>,
    },
    /// The certificate is for another cluster.
    #[error(
        "the certificate {}, but {}",
        if names.is_empty() { "names no cluster".into() } else { format!("is for the cluster {}", names.join(" or ")) },
        uri.as_ref().map_or("this node has no --cluster".into(), |uri| format!("needs the URI {uri} as a name"))
    )]
    OtherCluster {
        /// What the certificate has to have, if the cluster has a name.
        uri: Option<String>,
        /// The clusters that it names.
        names: Vec<String>,
    },
    /// TLS does not accept the material.
    #[error("the certificate or key cannot be used: {0}")]
    Tls(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_key_survives_its_text_form_and_is_never_printed() {
        let key = ClusterKey::generate();
        assert_eq!(ClusterKey::parse(&format!(" {}\n", key.to_text())).unwrap(), key);
        assert!(!format!("{key:?}").contains(&key.to_text()));
        for wrong in ["abc", "", &format!("{}\nabc", key.to_text())] {
            assert!(ClusterKey::parse(wrong).is_err(), "{wrong}");
        }
    }
}
