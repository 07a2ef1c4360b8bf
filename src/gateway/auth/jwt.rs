//! Verifies JSON Web Tokens (RFC 7519) against an issuer's key set (JWKS, RFC 7517). Pure.
//!
//! The key's type fixes the algorithm, so a token cannot downgrade to `none` or use the public key as an HMAC secret
//! (RFC 8725, section 2.1).

use std::sync::Arc;

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD as BASE64};
use ring::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;

use super::rules::Subject;

/// The tolerated clock skew between this machine and the issuer.
const LEEWAY_SECONDS: f64 = 60.0;
const ALGORITHMS: [&str; 3] = ["RS256", "ES256", "EdDSA"];
/// How much of an unverified value an error quotes.
const QUOTED_CHARS_MAX: usize = 200;

/// The claims that a token must have.
#[derive(Debug, Clone)]
pub(super) struct Verifier {
    pub(super) audience: String,
    pub(super) issuer: Option<String>,
}

/// A valid token.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Verified {
    pub(super) subject: Arc<Subject>,
    /// The Unix time at which it stops being accepted, if it does.
    pub(super) expires_ms: Option<u64>,
}

/// Why a token was rejected. Safe to log: it never contains the token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum TokenError {
    #[error("the token is unknown")]
    Unknown,
    #[error("wrong audience: `aud` is {found}, expected {expected:?}")]
    Audience { found: String, expected: String },
    #[error("wrong issuer: `iss` is {found}, expected {expected:?}")]
    Issuer { found: String, expected: String },
    #[error("unsupported algorithm {0}; supported are RS256, ES256 and EdDSA")]
    Algorithm(String),
    #[error("the `crit` header is not supported")]
    Critical,
    #[error("the issuer's key set has no key with `kid` {0}")]
    UnknownKey(String),
    #[error("the signature is invalid")]
    Signature,
    #[error("the `{0}` claim is missing or has the wrong type")]
    Claim(&'static str),
    #[error("the token expired {0} s ago")]
    Expired(u64),
    #[error("the token is not valid for another {0} s (`nbf`); check the clocks")]
    NotYetValid(u64),
}

impl TokenError {
    /// Returns whether a key rotation could explain the error. Some issuers omit or reuse `kid`.
    pub(super) fn suggests_rotation(&self) -> bool {
        matches!(self, Self::UnknownKey(_) | Self::Signature)
    }
}

/// An issuer's public signing keys.
#[derive(Debug, Default)]
pub(super) struct KeySet {
    keys: Vec<Key>,
}

#[derive(Debug, Deserialize)]
struct Key {
    #[serde(rename = "kid")]
    id: Option<String>,
    /// `sig` or `enc`. Encryption keys are ignored.
    #[serde(rename = "use")]
    purpose: Option<String>,
    #[serde(flatten)]
    material: Material,
}

/// A public key's parameters, in Base64.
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

/// A token that is decoded, but not verified.
struct Token<'t> {
    header: Value,
    claims: Value,
    signed: &'t str,
    signature: &'t str,
}

impl<'t> Token<'t> {
    fn decode(token: &'t str) -> Option<Self> {
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        Some(Self { header: decoded(header)?, claims: decoded(claims)?, signed, signature })
    }

    fn is_for(&self, audience: &str) -> bool {
        strings(&self.claims["aud"]).any(|found| found == audience)
    }
}

impl Verifier {
    /// Returns whether `token` names this audience, even if it is invalid.
    pub(super) fn is_audience_of(&self, token: &str) -> bool {
        Token::decode(token).is_some_and(|token| token.is_for(&self.audience))
    }

    /// Verifies `token` at the time `unix_ms`. One with a missing or empty `sub` is rejected.
    pub(super) fn verify(&self, token: &str, keys: &KeySet, unix_ms: u64) -> Result<Verified, TokenError> {
        let token = Token::decode(token).ok_or(TokenError::Unknown)?;
        let claims = &token.claims;
        // These come before the signature, so that tokens for other services do not cause key fetches.
        if !token.is_for(&self.audience) {
            return Err(TokenError::Audience { found: quote(&claims["aud"]), expected: self.audience.clone() });
        }
        if let Some(expected) = self.issuer.as_ref().filter(|expected| claims["iss"] != expected.as_str()) {
            return Err(TokenError::Issuer { found: quote(&claims["iss"]), expected: expected.clone() });
        }
        keys.check_signature(&token)?;
        let expires_ms = Some(check_lifetime(claims, unix_ms)?);
        let name = claims["sub"].as_str().filter(|name| !name.is_empty()).ok_or(TokenError::Claim("sub"))?;
        let groups = strings(&claims["groups"]).map(str::to_owned);
        Ok(Verified { subject: Arc::new(Subject::new(name, groups)), expires_ms })
    }
}

/// Checks `exp` and `nbf`, and returns the time at which the token stops being accepted.
fn check_lifetime(claims: &Value, unix_ms: u64) -> Result<u64, TokenError> {
    let now = unix_ms as f64 / 1_000.0;
    let time = |name: &'static str| claims[name].as_f64().ok_or(TokenError::Claim(name));
    let expires = time("exp")?;
    let starts = if claims["nbf"].is_null() { now } else { time("nbf")? };
    if now >= expires + LEEWAY_SECONDS {
        return Err(TokenError::Expired((now - expires) as u64));
    }
    if now < starts - LEEWAY_SECONDS {
        return Err(TokenError::NotYetValid((starts - now) as u64));
    }
    Ok(((expires + LEEWAY_SECONDS) * 1_000.0) as u64)
}

/// Reads a claim that is one string or a list of strings. Any other value counts as empty.
fn strings(claim: &Value) -> impl Iterator<Item = &str> {
    claim.as_array().map_or(std::slice::from_ref(claim), Vec::as_slice).iter().filter_map(Value::as_str)
}

fn quote(value: &Value) -> String {
    value.to_string().chars().take(QUOTED_CHARS_MAX).collect()
}

impl KeySet {
    /// Parses a JWKS document. Skips unsupported keys, and malformed ones if a usable key remains (RFC 7517, section
    /// 5).
    pub(super) fn parse(text: &str) -> serde_json::Result<Self> {
        #[derive(Deserialize)]
        struct Document {
            keys: Vec<Value>,
        }
        let document: Document = serde_json::from_str(text.trim_start_matches('\u{feff}'))?;
        let mut keys = Vec::new();
        let mut malformed = None;
        for key in document.keys {
            match Key::deserialize(key) {
                Ok(key) if key.can_sign() => keys.push(key),
                Ok(_) => {}
                Err(error) => malformed = Some(error),
            }
        }
        malformed.filter(|_| keys.is_empty()).map_or(Ok(Self { keys }), Err)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    fn check_signature(&self, token: &Token<'_>) -> Result<(), TokenError> {
        let alg = &token.header["alg"];
        let kid = &token.header["kid"];
        let algorithm =
            ALGORITHMS.into_iter().find(|name| alg == name).ok_or_else(|| TokenError::Algorithm(quote(alg)))?;
        if !token.header["crit"].is_null() {
            return Err(TokenError::Critical);
        }
        let matches = |key: &&Key| kid.is_null() || key.id.as_ref().is_none_or(|id| kid == id);
        let mut candidates = self.keys.iter().filter(matches).peekable();
        candidates.peek().ok_or_else(|| TokenError::UnknownKey(quote(kid)))?;
        let signature = BASE64.decode(token.signature).map_err(|_| TokenError::Signature)?;
        candidates
            .any(|key| key.has_signed(algorithm, token.signed, &signature))
            .then_some(())
            .ok_or(TokenError::Signature)
    }
}

impl Key {
    fn can_sign(&self) -> bool {
        !matches!(self.material, Material::Other) && self.purpose.as_ref().is_none_or(|purpose| purpose == "sig")
    }

    fn has_signed(&self, algorithm: &str, text: &str, signature: &[u8]) -> bool {
        let verified = || {
            // Some issuers pad their Base64, or keep the sign byte of a Java integer (RFC 7518, section 6.3.1.1).
            let number = |text: &String| BASE64.decode(text.trim_end_matches('=')).ok();
            let integer = |text| Some(number(text)?.into_iter().skip_while(|byte| *byte == 0).collect::<Vec<u8>>());
            match (&self.material, algorithm) {
                (Material::Rsa { n, e }, "RS256") => RsaPublicKeyComponents { n: integer(n)?, e: integer(e)? }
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
    use serde_json::json;

    use super::*;

    const NOW_MS: u64 = 1_000_000_000;

    fn encode(document: &Value) -> String {
        BASE64.encode(document.to_string())
    }

    fn token(key: &Ed25519KeyPair, head: &Value, claims: &Value) -> String {
        let signed = format!("{}.{}", encode(head), encode(claims));
        format!("{signed}.{}", BASE64.encode(key.sign(signed.as_bytes())))
    }

    fn subject_of(keys: &KeySet, token: &str) -> Option<Arc<Subject>> {
        let verifier = Verifier { audience: "datad".to_owned(), issuer: None };
        verifier.verify(token, keys, NOW_MS).ok().map(|verified| verified.subject)
    }

    #[test]
    fn a_malformed_key_does_not_void_the_others() {
        let good = json!({ "kty": "OKP", "crv": "Ed25519", "x": "AA" });
        let bad = json!({ "kty": "RSA", "x5c": [] });
        assert_eq!(KeySet::parse(&json!({ "keys": [bad, good] }).to_string()).unwrap().keys.len(), 1);
        assert!(KeySet::parse(&json!({ "keys": [bad] }).to_string()).is_err());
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
        let key_set = KeySet::parse(&set.to_string()).unwrap();
        let subject = |head: Value, claims: &Value| subject_of(&key_set, &token(&key, &head, claims));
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
        assert_eq!(subject_of(&key_set, &token(&stranger, &json!({ "alg": "EdDSA" }), &claims())), None);
        for text in ["", "..", "a.b.c", "a.b", &token(&key, &json!({ "alg": "EdDSA" }), &claims())[1..]] {
            assert_eq!(subject_of(&key_set, text), None, "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn no_text_without_a_signature_is_a_token(head in "\\PC{0,20}", claims in "\\PC{0,20}", signature in "[A-Za-z0-9_.-]{0,90}") {
            let x = BASE64.encode([7; 32]);
            let alg = json!({ "alg": "EdDSA", "x": head });
            let key_set = KeySet::parse(&json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "x": x }] }).to_string()).unwrap();
            for head in [BASE64.encode(&head), encode(&alg), head] {
                let token = format!("{head}.{}.{signature}", BASE64.encode(&claims));
                proptest::prop_assert_eq!(subject_of(&key_set, &token), None);
            }
        }
    }

    #[test]
    fn a_token_may_be_signed_on_a_curve() {
        let random = SystemRandom::new();
        let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
        let document = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
        let key = EcdsaKeyPair::from_pkcs8(algorithm, document.as_ref(), &random).unwrap();
        let (x, y) = key.public_key().as_ref()[1..].split_at(32);
        let set = json!({ "keys": [{ "kty": "EC", "crv": "P-256", "x": BASE64.encode(x), "y": BASE64.encode(y) }] });
        let signed = format!("{}.{}", encode(&json!({ "alg": "ES256" })), encode(&claims()));
        let token = format!("{signed}.{}", BASE64.encode(key.sign(&random, signed.as_bytes()).unwrap()));
        let key_set = KeySet::parse(&set.to_string()).unwrap();
        assert!(subject_of(&key_set, &token).is_some());
    }

    /// The key and the signature were generated with OpenSSL.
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
        let key_set = KeySet::parse(&set.to_string()).unwrap();
        let signature = BASE64.decode(signature).unwrap();
        let is_signed = |algorithm, text| key_set.keys[0].has_signed(algorithm, text, &signature);
        assert!(is_signed("RS256", "text"));
        assert!(!is_signed("RS256", "texT") && !is_signed("HS256", "text") && !is_signed("none", "text"));
        let with_sign_byte = base64::prelude::BASE64_URL_SAFE.encode([vec![0], BASE64.decode(n).unwrap()].concat());
        let set = json!({ "keys": [{ "kty": "RSA", "e": "AQAB", "n": with_sign_byte }] });
        assert!(KeySet::parse(&set.to_string()).unwrap().keys[0].has_signed("RS256", "text", &signature));
    }
}
