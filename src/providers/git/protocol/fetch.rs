//! A request for a pack, in protocol version 0 (gitprotocol-pack(5)) or 2 (gitprotocol-v2(5)). Pure.
//!
//! A mirror may be behind on the references that a fetch has not listed. These arguments read them:
//!
//! | argument | what git reads | how the answer stays the origin's |
//! | --- | --- | --- |
//! | `deepen-not`, `want-ref` | the named reference | it is [checked](checked_scope) first |
//! | `filter sparse:oid=REVISION` | any reference | all are checked first |
//! | `wait-for-done` | which of the `have`s the server has | all are checked first |
//! | `deepen-relative`, or the depth of `--unshallow` | whether it has each `shallow` commit | all are checked if one is [in doubt](Deepening) |
//! | `include-tag` | the tags on the commits that it sends | the mirror stores listed tags with their commits |
//!
//! All other arguments depend only on objects.

use bytes::Bytes;
use http::request::Parts;

use super::{
    capabilities::{Capabilities, Protocol},
    ls_refs::listable,
    object::ObjectId,
    outline::REPEATED,
    packets::{FLUSH, NAK, PACKFILE, PARSED_BYTES_MAX, Packet, TEXT_BYTES_MAX, decode, first, has_line, packet},
    references::{BRANCHES, HEAD, TAGS},
};
use crate::provider::Scope;

/// The depth that `--unshallow` sends.
const INFINITE_DEPTH: u32 = 0x7fff_ffff;
/// The arguments whose effect is known.
const ARGUMENTS: [&str; 17] = [
    "",
    "want",
    "want-ref",
    "have",
    "done",
    "shallow",
    "deepen",
    "deepen-since",
    "deepen-not",
    "deepen-relative",
    "filter",
    "thin-pack",
    "no-progress",
    "include-tag",
    "ofs-delta",
    "packfile-uris",
    "wait-for-done",
];
/// Capabilities that a client only offers to use. A response without them is just as valid.
const HINTS: [&str; 7] =
    ["thin-pack", "ofs-delta", "no-progress", "shallow", "deepen-since", "deepen-not", "object-format=sha1"];
/// Where git looks for the name in `deepen-not`; see gitrevisions(7).
const NAME_PREFIXES: [&str; 5] = ["", "refs/", TAGS, BRANCHES, "refs/remotes/"];

/// How a client asks for the parents of its shallow commits. git silently skips the commits that it cannot deepen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Deepening {
    /// `--deepen` deepens those that some reference reaches. A check of all references settles a doubt.
    Relative,
    /// `--unshallow` deepens those that the server has. Those that the mirror lacks after a check are fetched by id.
    Complete,
}

/// Returns the references that must be current before git answers a fetch, if there are any.
pub(crate) fn checked_scope(request: &Parts, body: &[u8]) -> Option<Scope> {
    match FetchRequest::read(request, body) {
        Some(fetch) => fetch.named(),
        None => has_line(request, body, b"deepen-not ").then(Scope::all),
    }
}

/// A fetch, or the [outline](super::outline) of a long one. So it tells what kinds of objects are named, but not which.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FetchRequest {
    pub(crate) protocol: Protocol,
    /// Without `agent` and `session-id`, which never change the response.
    capabilities: Vec<String>,
    /// An empty one is a flush packet.
    lines: Vec<String>,
}

impl FetchRequest {
    /// Returns `None` for other requests, and for long or unusual ones.
    pub(crate) fn read(request: &Parts, body: &[u8]) -> Option<Self> {
        Self::read_within(request, body, PARSED_BYTES_MAX)
    }

    pub(crate) fn read_within(request: &Parts, body: &[u8], bytes_max: u64) -> Option<Self> {
        let body = decode(request, body, bytes_max + 1).filter(|body| body.len() as u64 <= bytes_max)?;
        Self::parse(Protocol::of(request), &body)
    }

    fn parse(protocol: Protocol, mut bytes: &[u8]) -> Option<Self> {
        let mut lines = Vec::new();
        let mut capabilities = None;
        while !bytes.is_empty() {
            let (packet, rest) = first(bytes)?;
            bytes = rest;
            match packet {
                Packet::Data(text) => {
                    let text = str::from_utf8(text.strip_suffix(b"\n").unwrap_or(text)).ok()?;
                    let is_plain = (1..TEXT_BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control);
                    lines.push(is_plain.then(|| text.to_owned())?);
                }
                Packet::Flush => lines.push(String::new()),
                Packet::Delimiter if protocol == Protocol::V2 && capabilities.is_none() => {
                    capabilities = Some(std::mem::take(&mut lines))
                }
                Packet::Delimiter | Packet::End => return None,
            }
        }
        let mut capabilities = match protocol {
            Protocol::V0 => split_capabilities(lines.first_mut()?)?,
            Protocol::V2 => {
                let mut named = capabilities?;
                named.remove(named.iter().position(|name| name == "command=fetch")?);
                named
            }
        };
        capabilities.retain(|name| !name.starts_with("agent=") && !name.starts_with("session-id="));
        let fetch = Self { protocol, capabilities, lines };
        let has_valid_wants = fetch.values("want").all(|id| ObjectId::parse(id.as_bytes()).is_some());
        (has_valid_wants && fetch.lines.iter().all(|line| ARGUMENTS.contains(&name_of(line)))).then_some(fetch)
    }

    /// Returns the same bytes for all clients that ask for the same.
    pub(crate) fn encode(&self) -> Bytes {
        self.encode_with([])
    }

    /// Like [`Self::encode`], but inserts the next of `runs` after each repeated argument. These are the lines that an outline omits.
    pub(crate) fn encode_with<'r>(&self, runs: impl IntoIterator<Item = &'r [u8]>) -> Bytes {
        let mut runs = runs.into_iter();
        let encode = |line: &str| if line.is_empty() { FLUSH.to_vec() } else { packet(format!("{line}\n").as_bytes()) };
        let mut lines = self.lines.iter();
        let mut bytes = Vec::new();
        if self.protocol == Protocol::V2 {
            bytes.extend(encode("command=fetch"));
            bytes.extend(self.capabilities.iter().flat_map(|name| encode(name)));
            bytes.extend(b"0001");
        } else if let Some(want) = lines.next() {
            bytes.extend(encode(format!("{want} {}", self.capabilities.join(" ")).trim_end()));
            bytes.extend(runs.next().unwrap_or_default());
        }
        for line in lines {
            bytes.extend(encode(line));
            if REPEATED.contains(&name_of(line)) {
                bytes.extend(runs.next().unwrap_or_default());
            }
        }
        bytes.into()
    }

    /// Returns the references that the response depends on.
    pub(crate) fn scope(&self) -> Scope {
        let named = self.named().unwrap_or_else(Scope::none);
        if self.has_flag("deepen-relative") || named.covers(HEAD.as_bytes()) {
            return Scope::all();
        }
        named.prefixes().chain(self.has_flag("include-tag").then_some(TAGS)).collect()
    }

    /// Returns the references that its arguments refer to, if there are any.
    pub(crate) fn named(&self) -> Option<Scope> {
        // A sparse filter may be escaped within another one.
        let is_sparse = self.values("filter").any(|filter| filter.contains("sparse") || filter.contains('%'));
        if is_sparse || self.has("wait-for-done") {
            return Some(Scope::all());
        }
        let mut names = self.values("deepen-not").chain(self.values("want-ref")).peekable();
        names.peek()?;
        Some(listable(names.flat_map(|name| NAME_PREFIXES.map(|prefix| format!("{prefix}{name}"))).collect()))
    }

    /// Returns `None` unless the response depends on shallow commits that the wants need not reach.
    pub(crate) fn deepening(&self) -> Option<Deepening> {
        if !self.has("shallow") {
            None
        } else if self.unshallows() {
            Some(Deepening::Complete)
        } else {
            self.has_flag("deepen-relative").then_some(Deepening::Relative)
        }
    }

    /// Returns whether it needs less than a whole history with all its files.
    pub(crate) fn is_limited(&self) -> bool {
        self.is_filtered() || self.has("have") || (self.is_shallow() && !self.unshallows())
    }

    pub(crate) fn is_filtered(&self) -> bool {
        self.has("filter")
    }

    /// Returns whether the response has only what the wants and the tags reach.
    pub(crate) fn stays_within_wants(&self) -> bool {
        self.scope().prefixes().all(|prefix| prefix == TAGS) && !self.unshallows()
    }

    /// Returns whether the response in version 0 is always `NAK`, followed by a pack on the sideband.
    pub(crate) fn begins_with_nak(&self) -> bool {
        self.protocol == Protocol::V0
            && self.has_sideband()
            && self.has("done")
            && !self.has("have")
            && !self.is_shallow()
    }

    /// Returns the packet before the pack, if this asks for whole histories and can read any such pack of version 2.
    pub(crate) fn opening_of_whole_pack(&self) -> Option<&'static [u8]> {
        let is_plain = !self.is_limited() && !self.is_shallow() && !self.has("want-ref");
        if !is_plain || !self.has("done") || !self.has_flag("ofs-delta") {
            return None;
        }
        match self.protocol {
            Protocol::V0 => self.has_flag("side-band-64k").then_some(NAK),
            Protocol::V2 => Some(PACKFILE),
        }
    }

    /// Returns whether a complete response can end with these bytes.
    pub(crate) fn may_end_with(&self, end: &[u8]) -> bool {
        let may_only_acknowledge = self.protocol == Protocol::V0 && !self.has("done");
        end.ends_with(FLUSH) || !self.has_sideband() || (may_only_acknowledge && end.ends_with(b"\n"))
    }

    /// Returns the request for an origin, or `None` if it needs something that the origin does not advertise.
    pub(crate) fn for_origin(mut self, origin: &Capabilities) -> Option<Self> {
        // The client would bypass the cluster with links that were made for the node's credentials.
        self.remove("packfile-uris");
        // A mirror ignores server options.
        self.capabilities.retain(|name| {
            !name.starts_with("server-option=") && (origin.has(name) || !HINTS.contains(&name.as_str()))
        });
        let is_supported = |line: &String| match name_of(line) {
            "want-ref" => false,
            name @ ("filter" | "wait-for-done") => origin.has(name),
            name @ ("deepen-since" | "deepen-not") if self.protocol == Protocol::V0 => origin.has(name),
            "shallow" | "deepen" | "deepen-since" | "deepen-not" | "deepen-relative" => origin.has("shallow"),
            _ => true,
        };
        let is_advertised =
            self.lines.iter().all(is_supported) && self.capabilities.iter().all(|name| origin.has(name));
        (origin.protocol == self.protocol && is_advertised).then_some(self)
    }

    /// Removes an argument or a capability.
    pub(crate) fn remove(&mut self, name: &str) {
        self.capabilities.retain(|given| given != name);
        self.lines.retain(|line| name_of(line) != name);
    }

    /// Returns whether it has an option that is a capability in version 0, and an argument in version 2.
    pub(crate) fn has_flag(&self, name: &str) -> bool {
        self.has(name) || self.capabilities.iter().any(|given| given == name)
    }

    pub(crate) fn has_sideband(&self) -> bool {
        self.protocol == Protocol::V2 || self.has_flag("side-band-64k") || self.has_flag("side-band")
    }

    fn is_shallow(&self) -> bool {
        ["shallow", "deepen", "deepen-since", "deepen-not"].iter().any(|name| self.has(name))
    }

    fn unshallows(&self) -> bool {
        // git also reads octal and hexadecimal numbers.
        self.values("deepen").any(|depth| !depth.parse().is_ok_and(|depth: u32| depth < INFINITE_DEPTH))
    }

    fn has(&self, name: &str) -> bool {
        self.lines.iter().any(|line| name_of(line) == name)
    }

    fn values<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.lines.iter().filter_map(move |line| line.strip_prefix(name)?.strip_prefix(' '))
    }
}

fn name_of(line: &str) -> &str {
    line.split_once(' ').map_or(line, |(name, _)| name)
}

/// Takes the capabilities from the first line of version 0.
fn split_capabilities(line: &mut String) -> Option<Vec<String>> {
    let mut words = line.strip_prefix("want ")?.split_ascii_whitespace();
    let want = format!("want {}", words.next()?);
    let capabilities = words.map(str::to_owned).collect();
    *line = want;
    Some(capabilities)
}

#[cfg(test)]
mod tests {
    use super::*;

    const WANT: &str = "want 1111111111111111111111111111111111111111";

    fn encoded(lines: &[&str]) -> Vec<u8> {
        let encode = |line: &&str| {
            if line.starts_with('0') { line.as_bytes().to_vec() } else { packet(format!("{line}\n").as_bytes()) }
        };
        lines.iter().flat_map(encode).collect()
    }

    fn v2(capabilities: &[&str], arguments: &[&str]) -> FetchRequest {
        let lines = [&["command=fetch"], capabilities, &["0001", WANT], arguments, &["done", "0000"]].concat();
        FetchRequest::parse(Protocol::V2, &encoded(&lines)).unwrap()
    }

    fn v0(capabilities: &str, arguments: &[&str]) -> FetchRequest {
        let want = format!("{WANT} {capabilities}");
        FetchRequest::parse(Protocol::V0, &encoded(&[&[&*want], arguments, &["0000", "done"]].concat())).unwrap()
    }

    fn origin(protocol: Protocol, names: &str) -> Capabilities {
        let mut origin = Capabilities::default();
        origin.protocol = protocol;
        origin.add(names.as_bytes());
        origin
    }

    #[test]
    fn only_the_agent_and_the_session_are_ignored() {
        assert_eq!(v2(&["agent=git/2.39", "session-id=1"], &[]).encode(), v2(&[], &[]).encode());
        assert_ne!(v2(&["server-option=x"], &[]).encode(), v2(&[], &[]).encode());
        assert_eq!(
            v0("ofs-delta agent=git/2.39 ", &[]).encode(),
            encoded(&[&format!("{WANT} ofs-delta"), "0000", "done"])
        );
        assert_ne!(v0("ofs-delta", &[]).encode(), v0("", &[]).encode());
    }

    #[test]
    fn a_response_depends_on_the_references_that_git_reads_for_it() {
        assert_eq!(v2(&[], &["deepen 1"]).scope(), Scope::none());
        assert_eq!(v0("include-tag", &[]).scope(), Scope::from_iter([TAGS]));
        let scope = v2(&[], &["deepen-not old", "want-ref refs/heads/new"]).scope();
        assert!(["refs/tags/old", "refs/heads/old", "refs/heads/new"].iter().all(|name| scope.covers(name.as_bytes())));
        assert!(!scope.covers(b"refs/heads/main"));
        for argument in
            ["deepen-relative", "deepen-not HEAD", "filter sparse:oid=main:x", "filter combine:%73parse:oid=main:x"]
        {
            assert!(v2(&[], &[argument]).scope().is_all(), "{argument}");
        }
    }

    #[test]
    fn only_arguments_that_name_references_need_a_check() {
        for argument in ["include-tag", "deepen-relative", "deepen-since 5", "deepen 2147483647", "filter blob:none"] {
            assert_eq!(v2(&[], &[argument]).named(), None, "{argument}");
        }
        for fetch in [v2(&[], &["deepen-not main", "include-tag"]), v0("include-tag", &["deepen-not main"])] {
            let named = fetch.named().unwrap();
            assert!(
                named.covers(b"refs/heads/main") && named.covers(b"refs/tags/main") && !named.covers(b"refs/tags/v1")
            );
        }
        for argument in ["filter sparse:oid=main:x", "wait-for-done", "deepen-not refs/"] {
            assert_eq!(v2(&[], &[argument]).named(), Some(Scope::all()), "{argument}");
        }
        let (request, ()) = http::Request::new(()).into_parts();
        let not_utf8 = [encoded(&[WANT]), packet(b"deepen-not caf\xe9\n"), FLUSH.to_vec()].concat();
        assert_eq!(checked_scope(&request, &not_utf8), Some(Scope::all()));
    }

    #[test]
    fn only_relative_and_infinite_depths_deepen_unwanted_commits() {
        let shallow = WANT.replace("want", "shallow");
        assert_eq!(v2(&[], &[&shallow, "deepen 3"]).deepening(), None);
        assert!(matches!(v0("deepen-relative", &[&shallow, "deepen 3"]).deepening(), Some(Deepening::Relative)));
        assert!(matches!(v2(&[], &[&shallow, "deepen 2147483647"]).deepening(), Some(Deepening::Complete)));
    }

    #[test]
    fn the_origin_gets_only_what_it_advertises() {
        let shallow = origin(Protocol::V2, "fetch=shallow packfile-uris ref-in-want");
        let relayed = v2(&["object-format=sha1"], &["deepen 1", "packfile-uris https"]).for_origin(&shallow);
        assert_eq!(relayed, Some(v2(&[], &["deepen 1"])));
        for argument in ["filter blob:none", "want-ref refs/pull/1/head"] {
            assert_eq!(v2(&[], &[argument]).for_origin(&shallow), None, "{argument}");
        }
        let old = origin(Protocol::V0, "shallow side-band");
        assert_eq!(v2(&[], &["deepen 1"]).for_origin(&old), None);
        assert_eq!(v0("side-band deepen-not", &["deepen 1"]).for_origin(&old), Some(v0("side-band", &["deepen 1"])));
        assert_eq!(v0("side-band deepen-not", &["deepen-not x"]).for_origin(&old), None);
    }

    #[test]
    fn whole_histories_wait_for_the_mirror() {
        assert!(v0("", &["deepen 1"]).is_limited() && v2(&[], &["filter blob:none"]).is_limited());
        assert!(!v0("shallow filter", &[]).is_limited());
        assert!(!v2(&[], &["deepen 2147483647"]).is_limited() && !v2(&[], &["deepen 0x7fffffff"]).stays_within_wants());
    }
}
