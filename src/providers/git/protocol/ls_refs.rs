//! The `ls-refs` command (gitprotocol-v2(5)). Pure.

use bytes::Bytes;

use super::{
    object::Format,
    packets::{Command, FLUSH, packet},
    references::{HEAD, References},
};
use crate::provider::Scope;

/// With longer prefixes, all references are checked.
const PREFIXES_BYTES_MAX: usize = 32 << 10;
const CHUNK_REFERENCES: usize = 1_000;

/// Returns the references that `command` lists.
pub(crate) fn scope(command: &Command) -> Scope {
    listable(command.values("ref-prefix").collect())
}

/// Returns `scope` if the origin can be asked for just that, and otherwise all references.
pub(super) fn listable(scope: Scope) -> Scope {
    let is_bounded = (1..=PREFIXES_BYTES_MAX).contains(&scope.prefixes().map(str::len).sum());
    let is_plain = scope.prefixes().all(|prefix| !prefix.contains(char::is_control));
    if is_bounded && is_plain && !scope.covers(b"refs/") { scope } else { Scope::all() }
}

/// Encodes a request for `scope` and HEAD.
pub(crate) fn request(scope: &Scope, format: Format) -> Bytes {
    let mut body = packet(b"command=ls-refs\n");
    if format != Format::Sha1 {
        body.extend(packet(format!("object-format={}\n", format.name()).as_bytes()));
    }
    body.extend([&b"0001"[..], &packet(b"peel\n"), &packet(b"symrefs\n")].concat());
    for prefix in Scope::from_iter(scope.prefixes().chain([HEAD])).prefixes() {
        body.extend(packet(format!("ref-prefix {prefix}\n").as_bytes()));
    }
    [&body, FLUSH].concat().into()
}

/// Encodes the response to `command` in chunks.
pub(crate) fn response(references: References, command: &Command) -> impl Iterator<Item = Bytes> + use<> {
    let line = |id: &[u8], name: &[u8], label: &[u8], value: Option<&[u8]>| {
        packet(&[id, b" ", name, value.map_or(&[], |_| label), value.unwrap_or_default(), b"\n"].concat())
    };
    let target = references.default_branch().filter(|_| command.has("symrefs"));
    let peels = command.has("peel");
    let mut asked = Scope::from_iter(command.values("ref-prefix"));
    if asked.prefixes().next().is_none() {
        asked = Scope::all();
    }
    let head = references.head_id().filter(|_| asked.covers(HEAD.as_bytes()));
    let head = head.map(|id| line(id.to_string().as_bytes(), b"HEAD", b" symref-target:", target));
    let mut next = Some(Vec::new());
    let chunks = std::iter::from_fn(move || {
        let mut rest = references.starting_at(&next.take()?);
        let lines = rest.by_ref().take(CHUNK_REFERENCES).filter(|one| asked.covers(one.name));
        let chunk: Vec<u8> =
            lines.flat_map(|one| line(one.id, one.name, b" peeled:", one.peeled.filter(|_| peels))).collect();
        next = rest.next().map(|one| one.name.to_vec());
        Some(chunk)
    });
    head.into_iter().chain(chunks.filter(|chunk| !chunk.is_empty())).chain([FLUSH.to_vec()]).map(Bytes::from)
}

#[cfg(test)]
mod tests {
    use super::{
        super::{
            advertisement::{AdvertisementParser, Stage},
            listing::ListingBuilder,
            references::Head,
        },
        *,
    };

    #[test]
    fn a_long_response_parses_to_the_same_references() {
        let records: String = (0..2_500).map(|n| format!("{n:040} refs/{n:04}\n^{:040}\n", n + 1)).collect();
        let references = References::new(Head::parse(b"ref: refs/0007"), records.into());
        let all = Scope::all();
        let command = Command { name: "ls-refs".into(), arguments: vec!["peel".into(), "symrefs".into()] };
        let mut parser = AdvertisementParser::without_preface();
        let mut builder = ListingBuilder::new(&all, None);
        let stages = response(references.clone(), &command).map(|chunk| {
            parser
                .push(&chunk, |line| {
                    builder.push(line);
                })
                .unwrap()
        });
        assert_eq!(Vec::from_iter(stages)[3..], [Stage::References, Stage::Complete]);
        assert_eq!(builder.finish(), references);
    }
}
