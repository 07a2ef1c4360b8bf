//! The node's own `fetch` command, and the start of its response (gitprotocol-v2(5)). Pure.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{
    object::{Format, ObjectId},
    packets::{FLUSH, Packet, packet},
};

/// Whether a server that finds no common history may send all of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Negotiation {
    /// It sends a pack in any case.
    Done,
    /// It sends a pack only if the haves suffice.
    OneRound,
}

/// Encodes a request for a thin pack with `wants`, which must not be empty.
pub(crate) fn encode(wants: &[ObjectId], haves: &BTreeSet<ObjectId>, negotiation: Negotiation) -> Bytes {
    let line = |text: &str| packet(format!("{text}\n").as_bytes());
    let mut body = line("command=fetch");
    let format = wants[0].format();
    if format != Format::Sha1 {
        body.extend(line(&format!("object-format={}", format.name())));
    }
    body.extend(b"0001");
    body.extend(["thin-pack", "no-progress", "ofs-delta"].into_iter().flat_map(line));
    body.extend(wants.iter().flat_map(|id| line(&format!("want {id}"))));
    body.extend(haves.iter().flat_map(|id| line(&format!("have {id}"))));
    if negotiation == Negotiation::Done {
        body.extend(line("done"));
    }
    body.extend(FLUSH);
    body.into()
}

/// What a packet before the first byte of the pack means.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Preface<'a> {
    Continues,
    /// These are the first bytes of the pack.
    Pack(&'a [u8]),
    /// The server's error message.
    Refused(&'a [u8]),
    /// There is no pack, or it needs more than the node handles, such as a shallow history.
    Unusual,
}

pub(crate) fn preface(packet: Packet<'_>) -> Preface<'_> {
    match packet {
        Packet::Delimiter | Packet::Data([1] | [2, ..]) => Preface::Continues,
        Packet::Data([1, data @ ..]) => Preface::Pack(data),
        Packet::Data(line) => match line.trim_ascii_end() {
            b"acknowledgments" | b"ready" | b"packfile" | [b'A', b'C', b'K', b' ', ..] => Preface::Continues,
            [b'E', b'R', b'R', b' ', message @ ..] => Preface::Refused(message),
            _ => Preface::Unusual,
        },
        Packet::Flush | Packet::End => Preface::Unusual,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plain_pack_is_read_without_git() {
        for (line, expected) in [
            (&b"ACK 1\n"[..], Preface::Continues),
            (b"\x01", Preface::Continues),
            (b"\x01PACK", Preface::Pack(b"PACK")),
            (b"ERR not our ref\n", Preface::Refused(b"not our ref")),
            (b"NAK\n", Preface::Unusual),
            (b"shallow-info\n", Preface::Unusual),
            (b"\x03bad object", Preface::Unusual),
        ] {
            assert_eq!(preface(Packet::Data(line)), expected);
        }
        assert_eq!(preface(Packet::Flush), Preface::Unusual);
    }
}
