//! The pkt-line format (gitprotocol-common(5)), and the commands of protocol version 2 (gitprotocol-v2(5)). Pure.

use std::{borrow::Cow, collections::BTreeSet, io::Read};

use bytes::Bytes;
use flate2::read::GzDecoder;
use http::{HeaderValue, Response, header, request::Parts};

use super::object::ObjectId;
use crate::provider::Body;

/// The limit for a client's request after decompression: 1.3 million objects.
pub(crate) const REQUEST_BYTES_MAX: usize = 64 << 20;
/// Limits on the decompressed size and the arguments of a parsed request, to bound CPU time. Larger ones go to git
/// unparsed.
pub(super) const PARSED_BYTES_MAX: u64 = 1 << 20;
const ARGUMENTS_MAX: usize = 20_000;
/// The name of a command is expected within this many bytes.
const CAPABILITIES_BYTES_MAX: u64 = 4 << 10;
/// The maximum payload of a packet that the node writes. git allows slightly more.
pub(super) const TEXT_BYTES_MAX: usize = 60_000;
/// The size of a packet's length prefix.
pub(crate) const LENGTH_BYTES: usize = 4;

/// Ends a list of packets.
pub(crate) const FLUSH: &[u8] = b"0000";
/// An empty packet on the data channel.
pub(crate) const KEEP_ALIVE: &[u8] = b"0005\x01";
/// Starts the packfile section of a response.
pub(crate) const PACKFILE: &[u8] = b"000dpackfile\n";
/// Precedes the pack of a clone in version 0.
pub(crate) const NAK: &[u8] = b"0008NAK\n";

pub(crate) const RESULT: HeaderValue = HeaderValue::from_static("application/x-git-upload-pack-result");
const NO_CACHE: HeaderValue = HeaderValue::from_static("no-cache, max-age=0, must-revalidate");

/// The sideband channels other than the pack data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Channel {
    /// Messages for the user.
    Progress = 2,
    /// An error that ends the response.
    Fatal = 3,
}

/// A data packet or a special packet.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Packet<'b> {
    Data(&'b [u8]),
    Flush,
    Delimiter,
    End,
}

/// Splits off the first packet. Returns `None` if it is incomplete or invalid.
pub(crate) fn first(bytes: &[u8]) -> Option<(Packet<'_>, &[u8])> {
    let (length, rest) = bytes.split_at_checked(LENGTH_BYTES)?;
    let length = std::str::from_utf8(length).ok().filter(|text| text.bytes().all(|byte| byte.is_ascii_hexdigit()))?;
    match usize::from_str_radix(length, 16).ok()? {
        0 => Some((Packet::Flush, rest)),
        1 => Some((Packet::Delimiter, rest)),
        2 => Some((Packet::End, rest)),
        3 => None,
        length => rest.split_at_checked(length - LENGTH_BYTES).map(|(data, rest)| (Packet::Data(data), rest)),
    }
}

/// Encodes a packet, truncating `text` if necessary.
pub(crate) fn packet(text: &[u8]) -> Vec<u8> {
    let text = &text[..text.len().min(TEXT_BYTES_MAX)];
    let mut packet = format!("{:04x}", text.len() + LENGTH_BYTES).into_bytes();
    packet.extend_from_slice(text);
    packet
}

/// Encodes a sideband packet.
pub(crate) fn on(channel: Channel, text: &str) -> Bytes {
    packet(&[&[channel as u8], text.as_bytes()].concat()).into()
}

/// Builds the response to a command.
pub(crate) fn result(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(header::CONTENT_TYPE, RESULT);
    response.headers_mut().insert(header::CACHE_CONTROL, NO_CACHE);
    response
}

/// Returns whether the client uses protocol version 2.
pub(crate) fn speaks_version_2(request: &Parts) -> bool {
    let said = request.headers.get("git-protocol").and_then(|value| value.to_str().ok()).unwrap_or_default();
    said.split(':').any(|part| part == "version=2")
}

/// A request of protocol version 2.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Command {
    pub(crate) name: String,
    pub(crate) arguments: Vec<String>,
}

impl Command {
    /// Parses the body of `request`. Returns `None` if it is not a command, or is too long.
    pub(crate) fn read(request: &Parts, body: &[u8]) -> Option<Self> {
        Self::parse(&decode(request, body, PARSED_BYTES_MAX + 1).filter(|body| body.len() as u64 <= PARSED_BYTES_MAX)?)
    }

    /// Returns the name of the command without parsing its arguments. It is empty for the lone flush with which git
    /// probes a server before a large request.
    pub(crate) fn name_in(request: &Parts, body: &[u8]) -> Option<String> {
        let start = decode(request, body, CAPABILITIES_BYTES_MAX)?;
        let mut rest = &start[..];
        while let (Packet::Data(line), after) = first(rest)? {
            if let Some(name) = line.strip_prefix(b"command=") {
                return String::from_utf8(name.trim_ascii_end().to_vec()).ok();
            }
            rest = after;
        }
        Some(String::new())
    }

    fn parse(mut bytes: &[u8]) -> Option<Self> {
        let mut name = None;
        let mut arguments = Vec::new();
        let mut is_argument = false;
        loop {
            let (packet, rest) = first(bytes)?;
            bytes = rest;
            match packet {
                Packet::Data(text) => {
                    let text = std::str::from_utf8(text).ok()?;
                    let text = text.strip_suffix('\n').unwrap_or(text);
                    match text.strip_prefix("command=") {
                        _ if is_argument && arguments.len() >= ARGUMENTS_MAX => return None,
                        _ if is_argument => arguments.push(text.to_owned()),
                        Some(command) => name = Some(command.to_owned()),
                        None => {}
                    }
                }
                Packet::Delimiter if !is_argument => is_argument = true,
                Packet::Flush if bytes.is_empty() => return Some(Self { name: name?, arguments }),
                _ => return None,
            }
        }
    }

    /// Returns whether the command has this flag.
    pub(crate) fn has(&self, argument: &str) -> bool {
        self.arguments.iter().any(|given| given == argument)
    }

    /// Returns all values of an argument.
    pub(crate) fn values<'c>(&'c self, argument: &'c str) -> impl Iterator<Item = &'c str> {
        self.arguments.iter().filter_map(move |given| given.strip_prefix(argument)?.strip_prefix(' '))
    }

    /// Returns whether the response to this `fetch` always starts with the pack, without acknowledgments, shallow
    /// information or packfile URIs.
    pub(crate) fn begins_with_pack(&self) -> bool {
        const PLAIN: [&str; 8] =
            ["want", "have", "done", "thin-pack", "no-progress", "include-tag", "ofs-delta", "filter"];
        let is_plain = |given: &String| PLAIN.contains(&given.split(' ').next().unwrap_or_default());
        self.has("done") && self.values("want").next().is_some() && self.arguments.iter().all(is_plain)
    }
}

/// Returns the objects that a fetch in any protocol version has as its argument `name`.
pub(crate) fn ids_in(request: &Parts, body: &[u8], name: &str) -> BTreeSet<ObjectId> {
    let body = decode(request, body, 4 * PARSED_BYTES_MAX).unwrap_or_default();
    let id = |line: &[u8]| {
        let value = line.strip_prefix(name.as_bytes())?.strip_prefix(b" ")?;
        ObjectId::parse(value.split(u8::is_ascii_whitespace).next()?)
    };
    lines(&body).filter_map(id).collect()
}

/// Returns whether a request in any protocol version has a line that begins with `start`.
pub(super) fn has_line(request: &Parts, body: &[u8], start: &[u8]) -> bool {
    let body = decode(request, body, 4 * PARSED_BYTES_MAX).unwrap_or_default();
    lines(&body).any(|line| line.starts_with(start))
}

fn lines(body: &[u8]) -> impl Iterator<Item = &[u8]> {
    let packets = std::iter::successors(first(body), |(_, rest)| first(rest));
    packets.filter_map(|(packet, _)| if let Packet::Data(line) = packet { Some(line) } else { None })
}

/// Undoes the content encoding of a body, decompressing at most `limit` bytes.
pub(super) fn decode<'a>(request: &Parts, body: &'a [u8], limit: u64) -> Option<Cow<'a, [u8]>> {
    match request.headers.get(header::CONTENT_ENCODING).map(HeaderValue::as_bytes) {
        None => Some(body.into()),
        Some(b"gzip" | b"x-gzip") => {
            let mut decoded = Vec::new();
            GzDecoder::new(body).take(limit).read_to_end(&mut decoded).ok()?;
            Some(decoded.into())
        }
        Some(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::{Compression, write::GzEncoder};
    use http::Request;
    use proptest::prelude::*;

    use super::*;

    fn body(lines: &[&str]) -> Vec<u8> {
        let line = |line: &&str| match *line {
            "0001" => b"0001".to_vec(),
            line => packet(format!("{line}\n").as_bytes()),
        };
        [lines.iter().map(line).collect::<Vec<_>>().concat(), FLUSH.to_vec()].concat()
    }

    fn read(lines: &[&str]) -> Option<Command> {
        Command::read(&Request::new(()).into_parts().0, &body(lines))
    }

    #[test]
    fn a_request_is_read_plain_and_packed() {
        let lines = ["command=fetch", "agent=git/2", "0001", "thin-pack", "want 1234", "want 5678", "done"];
        let plain = read(&lines).unwrap();
        assert_eq!((plain.name.as_str(), plain.values("want").collect::<Vec<_>>()), ("fetch", vec!["1234", "5678"]));
        let mut packed = GzEncoder::new(Vec::new(), Compression::fast());
        packed.write_all(&body(&lines)).unwrap();
        let packed = packed.finish().unwrap();
        let (request, ()) = Request::builder().header("content-encoding", "gzip").body(()).unwrap().into_parts();
        assert_eq!(Command::read(&request, &packed), Some(plain));
        assert_eq!(Command::read(&request, &packed[..packed.len() / 2]), None);
    }

    #[test]
    fn a_request_that_unpacks_to_too_much_is_not_parsed() {
        let mut packed = GzEncoder::new(Vec::new(), Compression::fast());
        let long = "x".repeat(1_000);
        let many = vec![long.as_str(); 2_000];
        packed.write_all(&body(&[&["command=fetch", "0001"], &many[..]].concat())).unwrap();
        let packed = packed.finish().unwrap();
        let (request, ()) = Request::builder().header("content-encoding", "gzip").body(()).unwrap().into_parts();
        assert_eq!(Command::read(&request, &packed), None, "{} bytes", packed.len());
        let read = |arguments| read(&[&["command=ls-refs", "0001"], &vec!["peel"; arguments][..]].concat());
        assert!(read(ARGUMENTS_MAX).is_some() && read(ARGUMENTS_MAX + 1).is_none());
    }

    #[test]
    fn only_a_fetch_without_questions_begins_with_its_pack() {
        for (arguments, expected) in [
            (&["want 1", "done"][..], true),
            (&["thin-pack", "ofs-delta", "filter blob:none", "want 1", "have 2", "done"], true),
            (&["want 1", "have 2"], false),
            (&["done"], false),
            (&["want 1", "deepen 1", "done"], false),
            (&["want 1", "shallow 2", "done"], false),
            (&["want-ref refs/heads/main", "want 1", "done"], false),
            (&["want 1", "packfile-uris https", "done"], false),
            (&["want 1", "sideband-all", "done"], false),
        ] {
            let command = read(&[&["command=fetch", "0001"], arguments].concat()).unwrap();
            assert_eq!(command.begins_with_pack(), expected, "{arguments:?}");
        }
    }

    #[test]
    fn an_invalid_request_is_not_parsed() {
        for lines in [&["agent=git/2"][..], &["command=fetch", "0001", "0001"]] {
            assert_eq!(read(lines), None, "{lines:?}");
        }
        let more = [body(&["command=fetch"]), b"0000".to_vec()].concat();
        assert_eq!(Command::read(&Request::new(()).into_parts().0, &more), None);
    }

    #[test]
    fn messages_have_a_channel_of_their_own() {
        assert_eq!(on(Channel::Fatal, "no\n"), &b"0008\x03no\n"[..]);
        assert_eq!(first(b"0008abcdrest"), Some((Packet::Data(b"abcd"), &b"rest"[..])));
        assert_eq!(on(Channel::Progress, &"x".repeat(100_000)).len(), TEXT_BYTES_MAX + LENGTH_BYTES);
    }

    proptest! {
        #[test]
        fn no_bytes_make_the_parser_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = first(&bytes);
            let _ = Command::parse(&bytes);
        }
    }
}
