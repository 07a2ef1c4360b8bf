//! Signed tokens of an identity provider (JWT, RFC 7519), verified with the public keys of its JWKS file (RFC 7517).
//! Pure.
//!
//! The key decides how a signature is verified, and never the token: so none can choose a weaker way, such as no
//! signature, or the public key as a shared secret (RFC 8725, section 2.1).

use std::sync::Arc;

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD as BASE64};
use ring::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey};
use serde::{Deserialize, de::DeserializeOwned};

use super::rules::Subject;

/// How far the clocks of this machine and of the issuer may be apart.
const CLOCKS_APART_SECONDS: f64 = 60.0;

/// The issuer's keys, and for whom its tokens have to be.
#[derive(Debug)]
pub(super) struct Signers {
    keys: Vec<Key>,
    audience: String,
}

#[derive(Debug, Deserialize)]
struct KeySet {
    keys: Vec<Key>,
}

#[derive(Debug, Deserialize)]
struct Key {
    #[serde(rename = "kid")]
    id: Option<String>,
    /// What it is for; keys for encryption sign nothing.
    #[serde(rename = "use")]
    purpose: Option<String>,
    #[serde(flatten)]
    material: Material,
}

/// The public part of a key, with its numbers in Base64.
#[derive(Debug, Deserialize)]
#[serde(tag = "kty")]
enum Material {
    #[serde(rename = "RSA")]
    Rsa { n: String, e: String },
    #[serde(rename = "EC")]
    Curve { crv: String, x: String, y: String },
    #[serde(rename = "OKP")]
    Edwards { crv: String, x: String },
    #[serde(other)]
    Other,
}

#[derive(Deserialize)]
struct Head {
    alg: String,
    kid: Option<String>,
    /// Extensions that the reader has to understand. This one understands none.
    crit: Option<serde_json::Value>,
}

#[derive(Deserialize)]
struct Claims {
    sub: String,
    aud: Audience,
    exp: f64,
    nbf: Option<f64>,
    #[serde(default)]
    groups: Vec<String>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Audience {
    One(String),
    Several(Vec<String>),
}

impl Signers {
    /// Reads a JWKS file.
    pub(super) fn parse(text: &str, audience: &str) -> serde_json::Result<Self> {
        let KeySet { keys } = serde_json::from_str(text)?;
        Ok(Self { keys, audience: audience.to_owned() })
    }

    /// The subject that `token` names, if it is valid at `unix_ms`.
    pub(super) fn subject(&self, token: &str, unix_ms: u64) -> Option<Arc<Subject>> {
        let (signed, signature) = token.rsplit_once('.')?;
        let (head, claims) = signed.split_once('.')?;
        let head: Head = decoded(head)?;
        if head.crit.is_some() {
            return None;
        }
        let signature = BASE64.decode(signature).ok()?;
        let may_be = |key: &&Key| {
            let is_named = head.kid.is_none() || key.id.is_none() || head.kid == key.id;
            is_named && key.purpose.as_ref().is_none_or(|purpose| purpose == "sig")
        };
        self.keys.iter().filter(may_be).find(|key| key.has_signed(&head.alg, signed, &signature))?;
        let claims: Claims = decoded(claims)?;
        let now = unix_ms as f64 / 1_000.0;
        let is_for_us = match &claims.aud {
            Audience::One(audience) => *audience == self.audience,
            Audience::Several(audiences) => audiences.contains(&self.audience),
        };
        let is_valid = now < claims.exp + CLOCKS_APART_SECONDS
            && claims.nbf.is_none_or(|begin| begin - CLOCKS_APART_SECONDS <= now);
        (is_for_us && is_valid).then(|| Arc::new(Subject::new(claims.sub, claims.groups)))
    }
}

impl Key {
    fn has_signed(&self, algorithm: &str, text: &str, signature: &[u8]) -> bool {
        let verified = || {
            let number = |text: &String| BASE64.decode(text).ok();
            match (&self.material, algorithm) {
                (Material::Rsa { n, e }, "RS256") => RsaPublicKeyComponents { n: number(n)?, e: number(e)? }
                    .verify(&signature::RSA_PKCS1_2048_8192_SHA256, text.as_bytes(), signature)
                    .ok(),
                (Material::Curve { crv, x, y }, "ES256") if crv == "P-256" => {
                    let point = [&[4], number(x)?.as_slice(), number(y)?.as_slice()].concat();
                    let key = UnparsedPublicKey::new(&signature::ECDSA_P256_SHA256_FIXED, point);
                    key.verify(text.as_bytes(), signature).ok()
                }
                (Material::Edwards { crv, x }, "EdDSA") if crv == "Ed25519" => {
                    let key = UnparsedPublicKey::new(&signature::ED25519, number(x)?);
                    key.verify(text.as_bytes(), signature).ok()
                }
                _ => None,
            }
        };
        verified().is_some()
    }
}

fn decoded<T: DeserializeOwned>(part: &str) -> Option<T> {
    serde_json::from_slice(&BASE64.decode(part).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use ring::{
        rand::SystemRandom,
        signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair},
    };
    use serde_json::{Value, json};

    use super::*;

    const NOW_MS: u64 = 1_000_000_000;

    fn encode(document: &Value) -> String {
        BASE64.encode(document.to_string())
    }

    fn token(key: &Ed25519KeyPair, head: &Value, claims: &Value) -> String {
        let signed = format!("{}.{}", encode(head), encode(claims));
        format!("{signed}.{}", BASE64.encode(key.sign(signed.as_bytes())))
    }

    fn claims() -> Value {
        json!({ "sub": "alice", "aud": "datad", "exp": 1_000_100, "groups": ["staff"] })
    }

    #[test]
    fn a_signed_token_names_its_subject_and_groups() {
        let key = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap();
        let x = BASE64.encode(key.public_key());
        let set = json!({ "keys": [
            { "kty": "oct", "k": "AAAA" }, { "kty": "OKP", "crv": "Ed25519", "kid": "1", "x": x },
        ] });
        let signers = Signers::parse(&set.to_string(), "datad").unwrap();
        let subject = |head: Value, claims: &Value| signers.subject(&token(&key, &head, claims), NOW_MS);
        let named = subject(json!({ "alg": "EdDSA", "kid": "1" }), &claims()).unwrap();
        assert_eq!((&*named.name, named.groups.as_slice()), ("alice", &["staff".to_owned()][..]));
        for head in [
            json!({ "alg": "EdDSA", "kid": "2" }),
            json!({ "alg": "EdDSA", "crit": ["x"] }),
            json!({ "alg": "none" }),
            json!({ "alg": "HS256" }),
        ] {
            assert_eq!(subject(head.clone(), &claims()), None, "{head}");
        }
        for (field, value) in [
            ("aud", json!("other")),
            ("aud", json!(["other"])),
            ("exp", json!(999_900)),
            ("exp", json!("1000100")),
            ("exp", Value::Null),
            ("nbf", json!(1_000_090)),
            ("sub", Value::Null),
        ] {
            let mut wrong = claims();
            wrong[field] = value;
            assert_eq!(subject(json!({ "alg": "EdDSA" }), &wrong), None, "{wrong}");
        }
        let stranger = Ed25519KeyPair::from_seed_unchecked(&[8; 32]).unwrap();
        assert_eq!(signers.subject(&token(&stranger, &json!({ "alg": "EdDSA" }), &claims()), NOW_MS), None);
        for text in ["", "..", "a.b.c", "a.b", &token(&key, &json!({ "alg": "EdDSA" }), &claims())[1..]] {
            assert_eq!(signers.subject(text, NOW_MS), None, "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn no_text_without_a_signature_is_a_token(head in "\\PC{0,20}", claims in "\\PC{0,20}", signature in "[A-Za-z0-9_.-]{0,90}") {
            let (x, alg) = (BASE64.encode([7; 32]), json!({ "alg": "EdDSA", "x": head }));
            let signers = Signers::parse(&json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "x": x }] }).to_string(), "datad").unwrap();
            for head in [BASE64.encode(&head), encode(&alg), head] {
                let token = format!("{head}.{}.{signature}", BASE64.encode(&claims));
                proptest::prop_assert_eq!(signers.subject(&token, NOW_MS), None);
            }
        }
    }

    #[test]
    fn a_token_may_be_signed_on_a_curve() {
        let (random, algorithm) = (SystemRandom::new(), &ECDSA_P256_SHA256_FIXED_SIGNING);
        let document = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
        let key = EcdsaKeyPair::from_pkcs8(algorithm, document.as_ref(), &random).unwrap();
        let (x, y) = key.public_key().as_ref()[1..].split_at(32);
        let set = json!({ "keys": [{ "kty": "EC", "crv": "P-256", "x": BASE64.encode(x), "y": BASE64.encode(y) }] });
        let signed = format!("{}.{}", encode(&json!({ "alg": "ES256" })), encode(&claims()));
        let token = format!("{signed}.{}", BASE64.encode(key.sign(&random, signed.as_bytes()).unwrap()));
        let signers = Signers::parse(&set.to_string(), "datad").unwrap();
        assert!(signers.subject(&token, NOW_MS).is_some());
    }

    /// Made by OpenSSL.
    #[test]
    fn a_token_may_be_signed_with_rsa() {
        let n = "50Wl8xHJEw69xWyTHsnoQzPX_W7ZlRqCx4Bt8QUygIzyUstudRM2uD7ZNdUpEiHzDx2J7zU6CxIilV-KHsaFKdW4jnsaXsE3T3J_\
                 iPlmoqr3szykHrDmMf8MbVStehA2h7O_cVNDjjg1jrL6R23MYO1Y_kC_z8A5hgZqefFI-Y-sALsaTSH286PhTRDAITh-Iayq1fCe\
                 ihlotu8VSuYb2LtSgC8vqVX7-ZjVzr0C7V1pPrYiqtQ54rA88prL6OesNNYuHi0LL3I50Ku1A33LuZKFVDbC9UcRN5mDMCoR2SaW\
                 XEO7YyaiPs4bEOkrcDzJz3iLr17f2tFMS_dHpVHtcQ";
        let signature = "I8K7NG3G0yzey-1_0YIw31Fp6XfUlVvZZ4TiMPY0Y9Sb1bknkDlRgZ82iQxam_xDSZMR_E7fjcXg_EftFqi5Y3CbgWEyWXJqB2Co\
                 3FvIWR_5sB4ZWMjtu_xCB7DdnRRgZvGCSWShhDu7ndW-gcpixJYrSp_8keB_qhMryj1xe_HWX3NDajuQJ4zUvf5Zcf4PIjWTQZMh\
                 z0RhEt-sIyasDivUZIPu8pwtj_I59NpP5-hFY-9vRNHuy0-ixrDdDdZOmEzMDuYoDMV-PpvFEGufgJHhIi3yk9aar2yH02t9Wvqv\
                 JiVO0xDPoc22a5p6RjmFg47Ml82I9Ss78boXjAqdFw";
        let set = json!({ "keys": [{ "kty": "RSA", "e": "AQAB", "n": n }] });
        let signers = Signers::parse(&set.to_string(), "datad").unwrap();
        let signature = BASE64.decode(signature).unwrap();
        let is_signed = |algorithm, text| signers.keys[0].has_signed(algorithm, text, &signature);
        assert!(is_signed("RS256", "text"));
        assert!(!is_signed("RS256", "texT") && !is_signed("HS256", "text") && !is_signed("none", "text"));
    }
}
