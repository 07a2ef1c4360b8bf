//! Shortens a long request to what decides how it is served. Pure.
//!
//! A request is long because it repeats one argument. Its *outline* is the request without the repetitions. It is a valid request too,
//! so code that only needs the kind of a request reads the outline. A *run* is a sequence of lines with the same argument.
//!
//! | argument | in the outline |
//! | --- | --- |
//! | `want`, `have`, `shallow` | the first line of each run |
//! | `ref-prefix` | none, since a server may list more than was asked for |
//! | any other | all |

use std::ops::Range;

use bytes::Bytes;
use sha2::{Digest, Sha256};

use super::{
    object::ObjectId,
    packets::{self, Packet},
};

/// The arguments that name one object each.
pub(super) const REPEATED: [&str; 3] = ["want", "have", "shallow"];
/// The size limit of an outline. Real clients need a few hundred bytes.
const OUTLINE_BYTES_MAX: usize = 64 << 10;
/// The largest length that a packet's four hex digits can express.
const PACKET_BYTES_MAX: usize = 0xffff;

#[derive(Debug, Default)]
pub(crate) struct Outline {
    /// Empty if the request is malformed, or long for another reason.
    pub(crate) bytes: Bytes,
    /// For each repeated argument in `bytes`, the range of the original request that has the omitted repetitions.
    pub(crate) omitted: Vec<Range<usize>>,
    /// Identifies the request, together with `bytes`.
    pub(crate) digest: [u8; 32],
}

/// Builds an [`Outline`] while the request arrives.
#[derive(Default)]
pub(crate) struct Outliner {
    /// The start of a packet that is still arriving.
    incomplete: Vec<u8>,
    /// The end of the last complete packet.
    offset: usize,
    kept: Vec<u8>,
    omitted: Vec<Range<usize>>,
    /// The name of the last line, if that may begin or continue a run.
    run: Option<&'static str>,
    digest: Sha256,
}

impl Outliner {
    pub(crate) fn feed(&mut self, chunk: &[u8]) {
        if self.has_given_up() {
            return;
        }
        let mut buffer = std::mem::take(&mut self.incomplete);
        buffer.extend_from_slice(chunk);
        let mut rest = &buffer[..];
        while let Some((packet, after)) = packets::first(rest) {
            let line = if let Packet::Data(line) = packet { line } else { &[] };
            self.add(line, &rest[..rest.len() - after.len()]);
            rest = after;
        }
        self.incomplete = rest.to_vec();
    }

    pub(crate) fn finish(self) -> Outline {
        if self.has_given_up() || !self.incomplete.is_empty() {
            return Outline::default();
        }
        Outline { bytes: self.kept.into(), omitted: self.omitted, digest: self.digest.finalize().into() }
    }

    fn has_given_up(&self) -> bool {
        self.kept.len() > OUTLINE_BYTES_MAX || self.incomplete.len() > PACKET_BYTES_MAX
    }

    fn add(&mut self, line: &[u8], packet: &[u8]) {
        self.offset += packet.len();
        let line = line.strip_suffix(b"\n").unwrap_or(line);
        let mut words = line.splitn(2, |byte| *byte == b' ');
        let name = words.next().unwrap_or_default();
        let repeated = REPEATED.into_iter().find(|repeated| repeated.as_bytes() == name);
        let continues_run =
            repeated.is_some() && repeated == self.run && words.next().and_then(ObjectId::parse).is_some();
        self.run = repeated;
        if continues_run && let Some(run) = self.omitted.last_mut() {
            run.end = self.offset;
            self.digest.update(packet);
        } else if name == b"ref-prefix" {
            self.digest.update(packet);
        } else {
            self.kept.extend_from_slice(packet);
            self.omitted.extend(repeated.map(|_| self.offset..self.offset));
            self.digest.update(packets::FLUSH);
        }
    }
}

#[cfg(test)]
mod tests {
    use http::Request;
    use proptest::prelude::*;

    use super::*;
    use crate::providers::git::protocol::fetch::FetchRequest;

    fn encoded(lines: &[String]) -> Vec<u8> {
        let encode = |line: &String| {
            if line.starts_with('0') {
                line.as_bytes().to_vec()
            } else {
                packets::packet(format!("{line}\n").as_bytes())
            }
        };
        lines.iter().flat_map(encode).collect()
    }

    fn outline(request: &[u8], chunk_bytes: usize) -> Outline {
        let mut outliner = Outliner::default();
        request.chunks(chunk_bytes).for_each(|chunk| outliner.feed(chunk));
        outliner.finish()
    }

    fn run(name: &str, ids: Range<usize>) -> Vec<String> {
        ids.map(|id| format!("{name} {id:040x}")).collect()
    }

    fn lines(lines: &[&str]) -> Vec<String> {
        lines.iter().map(ToString::to_string).collect()
    }

    proptest! {
        #[test]
        fn an_outline_and_its_runs_are_the_request(
            wants in 1..40_usize, shallows in 0..4_usize, haves in 0..40_usize, chunk_bytes in 1..300_usize, version in 0..3,
        ) {
            let arguments = [run("want", 1..wants), run("shallow", 0..shallows), lines(&["filter blob:none"])].concat();
            let first = format!("want {:040x}", 0);
            let request = encoded(&match version {
                2 => [lines(&["command=fetch", "0001", &first]), arguments, run("have", 0..haves), lines(&["done", "0000"])],
                _ => [vec![first + " ofs-delta"], arguments, [lines(&["0000"]), run("have", 0..haves)].concat(), lines(&["done"])],
            }.concat());
            let head = Request::builder().header("git-protocol", format!("version={version}"));
            let (head, ()) = head.body(()).unwrap().into_parts();
            let outline = outline(&request, chunk_bytes);
            prop_assert!(outline.bytes.len() < 250);
            let fetch = FetchRequest::read(&head, &outline.bytes).unwrap();
            prop_assert_eq!(fetch.encode_with(outline.omitted.iter().map(|run| &request[run.clone()])), request);
        }
    }

    #[test]
    fn the_digest_covers_what_is_omitted_and_where() {
        let digest = |lines: Vec<String>| outline(&encoded(&lines), 100).digest;
        assert_eq!(digest(run("want", 0..9)), digest(run("want", 0..9)));
        assert_ne!(digest(run("want", 0..9)), digest(run("want", 0..8)));
        let [want, other, done] = [run("want", 0..1), run("want", 1..2), lines(&["done"])];
        let early = [&want[..], &other, &done, &want].concat();
        assert_ne!(digest(early), digest([&want[..], &done, &want, &other].concat()));
    }

    #[test]
    fn a_long_listing_lists_everything() {
        let request = encoded(&lines(&["command=ls-refs", "0001", "ref-prefix a", "peel", "ref-prefix b", "0000"]));
        assert_eq!(outline(&request, 7).bytes, encoded(&lines(&["command=ls-refs", "0001", "peel", "0000"])));
    }

    #[test]
    fn an_unusual_request_has_no_outline() {
        let cut = encoded(&run("want", 0..9));
        for request in [&encoded(&run("want-ref", 0..5_000)), &cut[..cut.len() - 1], &[b'x'; 100_000]] {
            assert!(outline(request, 1_000).bytes.is_empty());
        }
    }
}
