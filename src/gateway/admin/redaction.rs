//! Keeps the [private parts of keys](crate::provider::redaction) from everyone but the admin.
//!
//! Keys also appear in events, findings and errors, whose text may come from other members. So whole responses are
//! redacted on their way out, and no endpoint can forget to. Searches must not match the private parts either, or a
//! client could guess one letter by letter.

use axum::{
    Extension,
    body::{Body, to_bytes},
    extract::Request,
    middleware::Next,
    response::Response,
};
use http::{HeaderValue, header};

use crate::{
    api::REDACTED,
    client::Client,
    core::catalog::KeyPattern,
    gateway::auth::principal::Principal,
    key::Key,
    provider::redaction::{HIDDEN, private_start, redact},
};

/// Redacts every JSON response. Streams use [`visible_json`] for each item.
pub(super) async fn redact_response(
    Extension(principal): Extension<Principal>,
    request: Request,
    next: Next,
) -> Response {
    let response = next.run(request).await;
    let is_json = response.headers().get(header::CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().ends_with(b"json"));
    if principal.is_admin() || !is_json {
        return response;
    }
    let (mut head, body) = response.into_parts();
    // The handler has built it in memory, within its own limits.
    let bytes = to_bytes(body, usize::MAX).await.unwrap_or_default();
    let Some(redacted) = redact_json(&String::from_utf8_lossy(&bytes)) else {
        return Response::from_parts(head, Body::from(bytes));
    };
    head.headers.remove(header::CONTENT_LENGTH);
    head.headers.insert(REDACTED, HeaderValue::from_static("1"));
    Response::from_parts(head, Body::from(redacted))
}

/// Returns a JSON document as `principal` may see it.
pub(super) fn visible_json(principal: &Principal, json: String) -> String {
    if principal.is_admin() { json } else { redact_json(&json).unwrap_or(json) }
}

/// Redacts each string of a document. Returns `None` if that changes nothing.
fn redact_json(json: &str) -> Option<String> {
    let mut redacted = String::new();
    let mut copied = 0;
    let mut at = 0;
    while let Some(start) = json[at..].find('"').map(|offset| at + offset) {
        let mut strings = serde_json::Deserializer::from_str(&json[start..]).into_iter::<String>();
        let text = strings.next().and_then(Result::ok).expect("the node has written this document");
        at = start + strings.byte_offset();
        let visible = redact(&text);
        if visible != text {
            redacted.push_str(&json[copied..start]);
            redacted.push_str(&serde_json::Value::from(visible).to_string());
            copied = at;
        }
    }
    (copied > 0).then(|| redacted + &json[copied..])
}

/// Returns `text`, which is a key or a prefix, up to its first part that `principal` may not see.
pub(super) fn visible_start<'t>(principal: &Principal, text: &'t str) -> &'t str {
    private_start(text).filter(|_| !principal.is_admin()).map_or(text, |start| &text[..start])
}

/// Returns the entry for `key` in a list of keys. Keys that are equal up to their first hidden part get the same entry.
pub(super) fn listed_as(principal: &Principal, key: Key) -> Key {
    match private_start(key.as_str()).filter(|_| !principal.is_admin()) {
        // An empty part at the very end of the longest key hides nothing.
        Some(start) => Key::new([&key.as_str()[..start], HIDDEN].concat()).unwrap_or(key),
        None => key,
    }
}

/// Maps a key that was copied from a redacted response to its path, which covers all queries and headers.
pub(super) fn path_if_redacted(key: Key) -> Key {
    let text = key.as_str();
    let start = private_start(text).filter(|_| redact(text) == text);
    let path = start.and_then(|start| Some(text[..start].rsplit_once('/')?.0));
    path.and_then(|path| Key::new(path).ok()).unwrap_or(key)
}

/// Decides which results of a search by key or pattern a client may learn of.
pub(super) struct Search<'a> {
    client: &'a Client,
    wanted: &'a Key,
    pattern: KeyPattern,
    is_admin: bool,
}

impl<'a> Search<'a> {
    pub(super) fn new(client: &'a Client, principal: &Principal, wanted: &'a Key) -> Self {
        Self { client, wanted, pattern: KeyPattern::new(wanted), is_admin: principal.is_admin() }
    }

    /// Returns whether the search would also have found `key` without looking into its private parts.
    pub(super) fn may_find(&self, key: &Key) -> bool {
        if self.is_admin || private_start(key.as_str()).is_none() {
            return true;
        }
        let lookup = &self.client.shared().lookup;
        key == self.wanted
            || lookup.belongs_to(key, self.wanted)
            || self.matches_redacted(key)
            || lookup.policy.ancestors(key).any(|ancestor| self.matches_redacted(&ancestor))
    }

    fn matches_redacted(&self, key: &Key) -> bool {
        Key::new(redact(key.as_str())).is_ok_and(|redacted| self.pattern.matches(&redacted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_string_of_a_document_is_redacted() {
        let json = r#"{"z":"a/%3Fs=\"1\\","a/%23x=s t":[1,"b \"c\"","é/%3Fs"]}"#;
        assert_eq!(redact_json(json).unwrap(), r#"{"z":"a/%3F*","a/%23x=*":[1,"b \"c\"","é/%3F*"]}"#);
        assert_eq!(redact_json(r#"["a/%2Db",""]"#), None);
    }

    #[test]
    fn a_redacted_key_stands_for_its_path() {
        for (key, expected) in
            [("a/b/%3F*", "a/b"), ("a/%23x=*/%62lock/1", "a"), ("a/%3Fv=1", "a/%3Fv=1"), ("a*", "a*")]
        {
            assert_eq!(path_if_redacted(Key::new(key).unwrap()).as_str(), expected);
        }
    }
}
