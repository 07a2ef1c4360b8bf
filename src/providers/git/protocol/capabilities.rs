//! The capabilities of a server (gitprotocol-capabilities(5)), and the advertisements that the node writes itself. Pure.

use std::collections::BTreeSet;

use bytes::Bytes;
use http::request::Parts;

use super::{
    object::Format,
    packets::{FLUSH, packet, speaks_version_2},
    references::References,
};

/// What every supported git advertises for a mirror in version 0.
const OWN: &str = "multi_ack thin-pack side-band side-band-64k ofs-delta shallow deepen-since deepen-not deepen-relative \
                   no-progress include-tag multi_ack_detailed allow-tip-sha1-in-want allow-reachable-sha1-in-want no-done filter";
const CHUNK_REFERENCES: usize = 1_000;

/// A version of git's protocol. A client of version 1 also accepts version 0.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Protocol {
    #[default]
    V0,
    V2,
}

impl Protocol {
    pub(crate) fn of(request: &Parts) -> Self {
        if speaks_version_2(request) { Self::V2 } else { Self::V0 }
    }
}

/// What an origin has advertised.
#[derive(Debug, Clone, Default)]
pub(crate) struct Capabilities {
    pub(crate) protocol: Protocol,
    /// In version 2, the features of `fetch` count as capabilities.
    names: BTreeSet<String>,
    /// Whether its own history is cut off. Only the end of an advertisement in version 0 tells that.
    pub(crate) is_shallow: bool,
}

impl Capabilities {
    /// Adds a line of version 2, or the list of version 0.
    pub(super) fn add(&mut self, line: &[u8]) {
        let line = String::from_utf8_lossy(line);
        let words = line.strip_prefix("fetch=").unwrap_or(&line).split_ascii_whitespace();
        let is_known = |word: &&str| {
            OWN.split(' ')
                .chain(["wait-for-done", "object-format=sha1", "object-format=sha256"])
                .any(|own| own == *word)
        };
        self.names.extend(words.filter(is_known).map(str::to_owned));
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.names.contains(name)
    }

    pub(crate) fn format(&self) -> Format {
        if self.has("object-format=sha256") { Format::Sha256 } else { Format::Sha1 }
    }
}

/// Encodes the response to `GET info/refs` in version 2, with those of a mirror's features that `is_offered` accepts.
pub(crate) fn handshake(format: Format, is_offered: &dyn Fn(&str) -> bool) -> Bytes {
    let features = Vec::from_iter(["shallow", "wait-for-done", "filter"].into_iter().filter(|name| is_offered(name)));
    let fetch = format!("fetch={}", features.join(" "));
    let format = format!("object-format={}", format.name());
    let lines = ["version 2", "ls-refs=unborn", fetch.trim_end_matches('='), "server-option", &format];
    lines.iter().flat_map(|line| packet(format!("{line}\n").as_bytes())).chain(FLUSH.iter().copied()).collect()
}

/// Encodes the response to `GET info/refs` in version 0, with those of a mirror's capabilities that `is_offered` accepts.
pub(crate) fn advertisement(
    references: References,
    is_offered: &dyn Fn(&str) -> bool,
) -> impl Iterator<Item = Bytes> + use<> {
    let format = references.format().unwrap_or(Format::Sha1).name();
    let names = Vec::from_iter(OWN.split(' ').filter(|name| is_offered(name))).join(" ");
    let mut capabilities = format!("\0{names} object-format={format}").into_bytes();
    if let Some(branch) = references.default_branch() {
        capabilities.extend([b" symref=HEAD:", branch].concat());
    }
    // The first line has the capabilities.
    let mut line =
        move |id: &[u8], name: &[u8]| packet(&[id, b" ", name, &std::mem::take(&mut capabilities), b"\n"].concat());
    let mut start = [&packet(b"# service=git-upload-pack\n"), FLUSH].concat();
    if let Some(id) = references.head_id() {
        start.extend(line(id.to_string().as_bytes(), b"HEAD"));
    }
    let mut next = Some(Vec::new());
    let chunks = std::iter::from_fn(move || {
        let mut rest = references.starting_at(&next.take()?);
        let mut chunk = Vec::new();
        for one in rest.by_ref().take(CHUNK_REFERENCES) {
            chunk.extend(line(one.id, one.name));
            if let Some(peeled) = one.peeled {
                chunk.extend(line(peeled, &[one.name, b"^{}"].concat()));
            }
        }
        next = rest.next().map(|one| one.name.to_vec());
        Some(chunk)
    });
    [start].into_iter().chain(chunks).chain([FLUSH.to_vec()]).map(Bytes::from)
}
