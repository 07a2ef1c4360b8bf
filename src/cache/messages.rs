//! The calls between the nodes of a cache. In each, `id` identifies a key, and `group` is the digest of the sender's group.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{core::services::Participant, key::NodeName, services::calls::Call};

/// Asks a node for a fresh value, which it loads if necessary.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Get {
    pub(super) id: Bytes,
    /// The loader's argument.
    pub(super) key: Bytes,
}

/// Asks a node for the value that it holds, even if that has expired.
#[derive(Serialize, Deserialize)]
pub(super) struct Peek {
    pub(super) id: Bytes,
}

/// The reply to [`Get`] and [`Peek`].
#[derive(Serialize, Deserialize)]
pub(super) enum Found {
    /// A value or an absence. It has an age instead of a time, so that clocks need not agree.
    Entry {
        value: Option<Bytes>,
        age: Duration,
        group: u64,
    },
    /// The loader has failed.
    Failed {
        node: NodeName,
        reason: String,
    },
    /// The loader is running on that node.
    Loading,
    Nothing,
}

/// Asks an owner to copy a value from the sender.
#[derive(Serialize, Deserialize)]
pub(super) struct Replicate {
    pub(super) id: Bytes,
    pub(super) from: NodeName,
}

/// One round of an invalidation. The reply says whether it counts.
#[derive(Serialize, Deserialize)]
pub(super) struct Invalidate {
    pub(super) id: Bytes,
    /// Tells concurrent invalidations of a key apart.
    pub(super) nonce: u64,
    pub(super) round: Round,
    pub(super) group: u64,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Round {
    Block,
    Unblock,
}

/// Exchanges the numbers of [missed invalidations](crate::core::services::Coherence). The reply is `None` while the
/// groups differ.
#[derive(Serialize, Deserialize)]
pub(super) struct Compare {
    pub(super) from: Participant,
    pub(super) missed: u64,
    pub(super) group: u64,
}

impl Call for Get {
    type Reply = Found;
    const METHOD: &'static str = "get";
}

impl Call for Peek {
    type Reply = Found;
    const METHOD: &'static str = "peek";
}

impl Call for Replicate {
    type Reply = ();
    const METHOD: &'static str = "replicate";
}

impl Call for Invalidate {
    type Reply = bool;
    const METHOD: &'static str = "invalidate";
}

impl Call for Compare {
    type Reply = Option<u64>;
    const METHOD: &'static str = "compare";
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::services::calls::encode;

    #[test]
    fn the_wire_form_is_pinned() {
        let id = || Bytes::from("k");
        let node = || NodeName::new("n").unwrap();
        let from = Participant { node: node(), incarnation: 1, version: 2 };
        let pinned: [(Bytes, &[u8]); 8] = [
            (encode(&Get { id: id(), key: id() }), b"\xa2bidAkckeyAk"),
            (encode(&Peek { id: id() }), b"\xa1bidAk"),
            (encode(&Replicate { id: id(), from: node() }), b"\xa2bidAkdfroman"),
            (encode(&(Found::Loading, Found::Nothing, Round::Unblock)), b"\x83gLoadinggNothinggUnblock"),
            (encode(&Found::Failed { node: node(), reason: "r".into() }), b"\xa1fFailed\xa2dnodeanfreasonar"),
            (
                encode(&Found::Entry { value: None, age: Duration::new(1, 2), group: 3 }),
                b"\xa1eEntry\xa3evalue\xf6cage\xa2dsecs\x01enanos\x02egroup\x03",
            ),
            (
                encode(&Invalidate { id: id(), nonce: 1, round: Round::Block, group: 2 }),
                b"\xa4bidAkenonce\x01eroundeBlockegroup\x02",
            ),
            (
                encode(&Compare { from, missed: 3, group: 4 }),
                b"\xa3dfrom\xa3dnodeankincarnation\x01gversion\x02fmissed\x03egroup\x04",
            ),
        ];
        for (encoded, expected) in pinned.iter() {
            assert_eq!(encoded, expected);
        }
    }
}
