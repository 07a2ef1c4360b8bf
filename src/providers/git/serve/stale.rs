//! Tells git's user about a mirror that cannot be checked. git shows neither headers nor the body of a failed POST.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::{StreamExt, TryStreamExt, stream};
use http::{Response, header, request::Parts};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use humantime::format_duration;

use crate::{
    provider::{Body, BodyError, STALE_PREFIX, body},
    providers::git::{
        path::node_url,
        protocol::packets::{self, Channel, LENGTH_BYTES},
    },
};

/// Tells the user why there is no listing, and both ways to get one. The last successful check was `age` ago.
pub(crate) fn explain_refusal(request: &Parts, reason: &str, age: Option<Duration>) -> String {
    let age = match age {
        Some(age) => format!("was last current {} ago", format_duration(Duration::from_secs(age.as_secs()))),
        None => "is of unknown age".to_owned(),
    };
    let node = node_url(request).unwrap_or_else(|| "NODE_URL".to_owned());
    format!(
        "{reason}, and the mirror {age}. It lists no stale branches, because `git pull --rebase` would drop commits that were pushed \
         since. To accept them in a throwaway workspace, use {node}{STALE_PREFIX}/ in place of {node}/ in the URL of your insteadOf \
         line or clone. The operator can accept them for all clients with --git-stale serve"
    )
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
