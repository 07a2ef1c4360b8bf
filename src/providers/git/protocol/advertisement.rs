//! Incrementally parses an origin's list of references (gitprotocol-http(5), gitprotocol-v2(5)). Pure.
//!
//! ```text
//!   # service=git-upload-pack   flush   ID HEAD \0 CAPABILITIES   ID NAME   ...   flush
//!   version 2   CAPABILITY   ...   flush   ID NAME ATTRIBUTES   ...   flush
//! ```
//!
//! Over HTTP, the two parts of version 2 are separate responses.

use super::{
    capabilities::{Capabilities, Protocol},
    object::{Format, split_once},
    packets::{Packet, first},
};

/// The `Content-Type` of a smart server's advertisement.
pub(crate) const MEDIA_TYPE: &str = "application/x-git-upload-pack-advertisement";
/// The largest length that a packet's four hex digits can express.
const PACKET_BYTES_MAX: usize = 0xffff;

/// The input is not a reference advertisement.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Malformed;

/// How much of an advertisement has been parsed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    #[default]
    Start,
    Service,
    Capabilities,
    BeforeReferences,
    /// At least one reference, or the placeholder of an empty repository, has arrived.
    References,
    Complete,
}

/// Translates an advertisement into the lines that `git ls-remote --symref` would print.
#[derive(Debug, Default)]
pub(crate) struct AdvertisementParser {
    stage: Stage,
    incomplete: Vec<u8>,
    pub(crate) capabilities: Capabilities,
}

impl AdvertisementParser {
    /// Creates a parser for input other than the response to `GET info/refs`.
    pub(crate) fn without_preface() -> Self {
        Self { stage: Stage::BeforeReferences, ..Self::default() }
    }

    /// Returns the object format of a server that has announced version 2.
    pub(crate) fn version_2(&self) -> Option<Format> {
        (self.capabilities.protocol == Protocol::V2).then(|| self.capabilities.format())
    }

    /// Parses the next chunk of the body, and passes each resulting line to `emit`.
    ///
    /// # Errors
    /// The body is something else, such as an error packet or a web page.
    pub(crate) fn push(&mut self, chunk: &[u8], mut emit: impl FnMut(&[u8])) -> Result<Stage, Malformed> {
        self.incomplete.extend_from_slice(chunk);
        let mut rest = &self.incomplete[..];
        while let Some((packet, after)) = first(rest) {
            rest = after;
            self.stage = match (self.stage, packet) {
                (Stage::Start, Packet::Data(line)) if line.trim_ascii_end() == b"# service=git-upload-pack" => {
                    Stage::Service
                }
                (Stage::Service, Packet::Data(_)) => Stage::Service,
                (Stage::Start | Stage::BeforeReferences, Packet::Data(line))
                    if line.trim_ascii_end() == b"version 2" =>
                {
                    self.capabilities.protocol = Protocol::V2;
                    Stage::Capabilities
                }
                (Stage::Capabilities, Packet::Data(line)) => {
                    self.capabilities.add(line);
                    Stage::Capabilities
                }
                (Stage::Service | Stage::Capabilities, Packet::Flush) => Stage::BeforeReferences,
                (Stage::References, Packet::Data(line)) if line.starts_with(b"shallow ") => {
                    self.capabilities.is_shallow = true;
                    Stage::References
                }
                (Stage::BeforeReferences | Stage::References, Packet::Data(line)) => {
                    if self.stage == Stage::BeforeReferences
                        && let Some((_, names)) = split_once(line, 0)
                    {
                        self.capabilities.add(names);
                    }
                    translate(line.trim_ascii_end(), &mut emit).ok_or(Malformed)?;
                    Stage::References
                }
                (Stage::BeforeReferences | Stage::References, Packet::Flush) => Stage::Complete,
                _ => return Err(Malformed),
            };
        }
        self.incomplete = rest.to_vec();
        if self.incomplete.len() > PACKET_BYTES_MAX { Err(Malformed) } else { Ok(self.stage) }
    }
}

fn translate(line: &[u8], emit: &mut impl FnMut(&[u8])) -> Option<()> {
    let mut words = line.split(|byte| matches!(byte, b' ' | 0));
    let id = words.next().filter(|id| is_object_id(id))?;
    let name = words.next()?;
    let attribute = |label: &[u8]| words.clone().find_map(|word| word.strip_prefix(label));
    if name == b"HEAD"
        && let Some(target) = attribute(b"symref=HEAD:").or_else(|| attribute(b"symref-target:"))
    {
        emit(&[b"ref: ", target, b"\tHEAD\n"].concat());
    }
    if name != b"capabilities^{}" {
        emit(&[id, b"\t", name, b"\n"].concat());
    }
    if let Some(peeled) = attribute(b"peeled:") {
        emit(&[peeled, b"\t", name, b"^{}\n"].concat());
    }
    Some(())
}

/// Returns whether `body` starts like the static `info/refs` file of a dumb server.
pub(crate) fn is_dumb_advertisement(body: &[u8]) -> bool {
    split_once(body, b'\t').is_some_and(|(id, name)| is_object_id(id) && name.starts_with(b"refs/"))
}

fn is_object_id(bytes: &[u8]) -> bool {
    std::str::from_utf8(bytes).is_ok_and(|id| Format::of(id).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::providers::git::protocol::packets::packet;

    const ID: &str = "0123456789012345678901234567890123456789";

    fn body(lines: &[&str]) -> Vec<u8> {
        let lines: Vec<u8> = lines.iter().flat_map(|line| packet(line.replace("ID", ID).as_bytes())).collect();
        [b"001e# service=git-upload-pack\n0000", &lines[..], b"0000"].concat()
    }

    fn parse(body: &[u8], chunk_bytes: usize) -> Option<String> {
        let mut parser = AdvertisementParser::default();
        let mut text = Vec::new();
        let mut stage = Stage::Start;
        for chunk in body.chunks(chunk_bytes) {
            stage = parser.push(chunk, |line| text.extend_from_slice(line)).ok()?;
        }
        (stage == Stage::Complete).then(|| String::from_utf8(text).unwrap().replace(ID, "ID"))
    }

    #[test]
    fn chunk_boundaries_do_not_matter_but_truncation_does() {
        let body = body(&["ID HEAD\0thin-pack symref=HEAD:refs/a\n", "ID refs/a", "ID refs/a^{}\n", "shallow ID\n"]);
        for length in 1..body.len() {
            assert_eq!(parse(&body, length).unwrap(), "ref: refs/a\tHEAD\nID\tHEAD\nID\trefs/a\nID\trefs/a^{}\n");
            assert_eq!(parse(&body[..length], 7), None);
        }
    }

    #[test]
    fn an_empty_repository_is_not_confused_with_an_error() {
        for empty in [body(&[]), body(&["ID capabilities^{}\0thin-pack\n"])] {
            assert_eq!(parse(&empty, 9).as_deref(), Some(""));
        }
        for other in [body(&["ERR access denied\n"]), b"<html>Sign in</html>".to_vec(), b"0000".to_vec(), Vec::new()] {
            assert_eq!(parse(&other, 9), None);
        }
    }
}
