//! Tells git's user about a mirror that cannot be checked. git shows neither headers nor the body of a failed POST.

use bytes::{Bytes, BytesMut};
use futures::{StreamExt, TryStreamExt, stream};
use http::{Method, Response, StatusCode, header, request::Parts};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};

use crate::{
    key::Key,
    provider::{Body, BodyError, body, full},
    providers::{
        git::protocol::packets::{self, Channel, LENGTH_BYTES},
        parts::plain,
    },
};

/// Refuses to read the references of `key`, because the origin keeps denying the credentials.
pub(crate) fn refuse_revoked(key: &Key, request: &Parts) -> Response<Body> {
    let text = format!(
        "the origin keeps rejecting this cache's credentials for {key}, so its mirror may be outdated; \
         the operator has to renew them\n"
    );
    if request.method == Method::POST {
        packets::result(full(packets::packet(format!("ERR {text}").as_bytes())))
    } else {
        plain(StatusCode::BAD_GATEWAY, text)
    }
}

/// Adds a warning before the first sideband packet. A response without one keeps its bytes.
pub(crate) fn with_warning(mut response: Response<Body>, reason: &str) -> Response<Body> {
    let headers = response.headers_mut();
    if headers.get(header::CONTENT_TYPE) != Some(&packets::RESULT) || headers.contains_key(header::CONTENT_ENCODING) {
        return response;
    }
    headers.remove(header::CONTENT_LENGTH);
    let text = format!("warning: this mirror may be stale, because its last check failed: {reason}\n");
    let mut inserter = Inserter { warning: Some(packets::on(Channel::Progress, &text)), rest: BytesMut::new() };
    response.map(|content| {
        let chunks = content.into_data_stream().map_ok(Some).chain(stream::iter([Ok::<_, BodyError>(None)]));
        body(StreamBody::new(chunks.map_ok(move |chunk| Frame::data(inserter.pass(chunk)))))
    })
}

struct Inserter {
    /// `None` once the rest of the response passes unchanged.
    warning: Option<Bytes>,
    /// The start of one packet.
    rest: BytesMut,
}

impl Inserter {
    /// Returns what can be sent after `chunk` has arrived. `None` is the end of the response.
    fn pass(&mut self, chunk: Option<Bytes>) -> Bytes {
        let Some(chunk) = chunk else { return self.rest.split().freeze() };
        let Some(warning) = &self.warning else { return chunk };
        self.rest.extend_from_slice(&chunk);
        let mut unread = &self.rest[..];
        let inserted: &[u8] = loop {
            // Without a sideband, the pack follows unframed.
            if !unread.iter().take(LENGTH_BYTES).all(u8::is_ascii_hexdigit) {
                break &[];
            }
            if matches!(unread.get(LENGTH_BYTES), Some(1 | 2)) {
                break warning;
            }
            let Some((_, after)) = packets::first(unread) else {
                let complete = self.rest.len() - unread.len();
                return self.rest.split_to(complete).freeze();
            };
            unread = after;
        };
        let output = [&self.rest[..self.rest.len() - unread.len()], inserted, unread].concat();
        self.warning = None;
        self.rest.clear();
        output.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_precedes_the_sideband_however_the_response_is_cut() {
        for expected in [
            "0011shallow-info\n0001000dpackfile\n!0009\x01PACK0006\x02a0000",
            "00000008NAK\n!0006\x02a0009\x01PACK0000",
            "0008NAK\nPACK\x01\x02",
            "0014acknowledgments\n0008NAK\n0000",
            "0008NA",
        ] {
            let sent = expected.replace('!', "");
            for size in 1..=sent.len() {
                let mut inserter = Inserter { warning: Some("!".into()), rest: BytesMut::new() };
                let chunks = sent.as_bytes().chunks(size).map(Bytes::copy_from_slice).map(Some).chain([None]);
                assert_eq!(Vec::from_iter(chunks.flat_map(|chunk| inserter.pass(chunk))), expected.as_bytes());
            }
        }
    }
}
