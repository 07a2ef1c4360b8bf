//! Authenticates webhooks with a shared secret. GitHub, Gitea, Forgejo and Gogs send an HMAC (RFC 2104); GitLab sends
//! the secret itself. Pure.

use http::HeaderMap;
use ring::hmac;
use subtle::ConstantTimeEq;

/// The headers with a hexadecimal HMAC-SHA256, and the prefix of each value.
const SIGNATURES: [(&str, &str); 4] = [
    ("x-hub-signature-256", "sha256="),
    ("x-gitea-signature", ""),
    ("x-forgejo-signature", ""),
    ("x-gogs-signature", ""),
];
/// The header in which GitLab sends the secret.
const TOKEN: &str = "x-gitlab-token";

/// The secret that forges share with this node; `Debug` does not show it.
pub(crate) struct WebhookSecret(Vec<u8>);

impl WebhookSecret {
    pub(crate) fn new(secret: &str) -> Self {
        Self(secret.trim().as_bytes().to_vec())
    }

    /// Returns whether the sender of `body` knows the secret.
    pub(crate) fn has_signed(&self, headers: &HeaderMap, body: &[u8]) -> bool {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &self.0);
        let signs = |(name, before): &(&str, &str)| {
            let text = headers.get(*name).and_then(|value| value.to_str().ok()?.strip_prefix(before));
            let signature = text.and_then(|text| hex::decode(text.trim()).ok());
            signature.is_some_and(|signature| hmac::verify(&key, body, &signature).is_ok())
        };
        let token = headers.get(TOKEN).is_some_and(|presented| presented.as_bytes().ct_eq(&self.0).into());
        !self.0.is_empty() && (token || SIGNATURES.iter().any(signs))
    }
}

impl std::fmt::Debug for WebhookSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("WebhookSecret(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (http::HeaderName::from_static(name), value.parse().unwrap())).collect()
    }

    #[test]
    fn a_signature_is_valid_only_with_the_secret_and_for_the_body_that_was_sent() {
        let secret = WebhookSecret::new("It's a Secret to Everybody\n");
        // The example in GitHub's documentation of webhooks.
        let signature = "757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17";
        let body = b"Hello, World!";
        for (name, before) in SIGNATURES {
            let presented = headers(&[(name, &format!("{before}{signature}"))]);
            assert!(secret.has_signed(&presented, body), "{name}");
            assert!(!secret.has_signed(&presented, b"Hello, World?"), "{name}");
            assert!(!WebhookSecret::new("other").has_signed(&presented, body), "{name}");
            assert!(!secret.has_signed(&headers(&[(name, before)]), body), "{name}");
        }
        assert!(secret.has_signed(&headers(&[(TOKEN, "It's a Secret to Everybody")]), body));
        assert!(!secret.has_signed(&headers(&[(TOKEN, "It's a Secret")]), body));
        assert!(!secret.has_signed(&headers(&[]), body));
        assert!(!WebhookSecret::new("").has_signed(&headers(&[(TOKEN, "")]), body));
    }
}
