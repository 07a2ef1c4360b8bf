//! The calls between the nodes of a cache. In each, `id` identifies a key, and `group` is the digest of the sender's group.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::{
    app::common::calls::Call,
    core::app::{CopyRole, Participant, Replay, Stamp},
    encoding::fields::Fields,
    key::NodeName,
};

/// The most bytes of keys in one call, with their envelopes. A relayed call may have 256 KiB.
pub(super) const CALL_BYTES_MAX: usize = 200 << 10;
/// The task that reads a connection encodes or decodes up to this size inline, which is faster than spawning a task.
pub(super) const QUICK_BYTES_MAX: usize = 2 << 10;
/// Takes the place of a group's digest, so that the receiver does not store the value.
pub(super) const NO_GROUP: u64 = 0;
/// The size of a [`Found`] beside its value, fields or error.
const ENVELOPE_BYTES: usize = 160;

/// Asks a node for a fresh value, which it loads if necessary.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Get {
    pub(super) id: Bytes,
    /// The loader's argument.
    pub(super) key: Bytes,
    pub(super) purpose: Purpose,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Purpose {
    Read,
    /// Only a value below this age will do.
    Refresh(Duration),
    /// The sender's loader has failed. The receiver only runs its own.
    Retry,
}

/// Like [`Get`], for many keys. A reply is `None` if it does not fit beside the others.
#[derive(Serialize, Deserialize)]
pub(super) struct GetMany(pub(super) Vec<Get>);

/// Asks a node for the value that it holds, even if that has expired.
#[derive(Serialize, Deserialize)]
pub(super) struct Peek {
    pub(super) id: Bytes,
    /// Always true. Otherwise release 0.7.0 replies without [`Details`].
    pub(super) details: bool,
}

/// The reply to [`Get`] and [`Peek`].
#[derive(Serialize, Deserialize)]
pub(super) enum Found {
    /// A value or an absence. It has an age instead of a time, so that clocks need not agree.
    Entry {
        value: Option<Bytes>,
        age: Duration,
        group: u64,
        details: Details,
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

/// The rest of a [`Found::Entry`].
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Details {
    pub(super) fields: Option<Fields>,
    /// The lifetime, if the loader has set one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) ttl: Option<Duration>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_fallback: bool,
    /// How long the sender took to reply. The rest of the round trip adds to the age, so that no transfer makes a value younger.
    pub(super) took_us: Option<u64>,
}

/// Pushes new values to an owner, which pulls those that it cannot store directly. The reply is the owner's [`Stamp`].
#[derive(Serialize, Deserialize)]
pub(super) struct Push {
    pub(super) from: NodeName,
    pub(super) values: Vec<Pushed>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Pushed {
    pub(super) id: Bytes,
    /// The receiver's stamp from before the load, and the value. `None` if the value is large, or the sender has no stamp or no lease.
    pub(super) value: Option<(Stamp, Found)>,
}

/// Asks for the [digest of the owners](crate::core::app::Group::ownership) to which the receiver has given all its values.
#[derive(Serialize, Deserialize)]
pub(super) struct HandedOff;

/// Asks an owner to copy a value from the sender, if one of the two runs release 0.7.0.
#[derive(Serialize, Deserialize)]
pub(super) struct Replicate {
    pub(super) id: Bytes,
    pub(super) from: NodeName,
}

/// Asks an owner to copy the values that it lacks and has room for. The reply says whether it has copied them.
#[derive(Serialize, Deserialize)]
pub(super) struct ReplicateMany {
    pub(super) ids: Vec<Bytes>,
    pub(super) from: NodeName,
    /// The receiver's role for these values, which its own view may not show yet. Release 0.7.0 does not send it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) role: Option<CopyRole>,
    /// Whether the sender is about to stop, so that what the receiver leaves out is lost.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_leaving: bool,
}

/// Like [`Peek`]. The reply has the first values that fit, or is `None` while the groups differ.
#[derive(Serialize, Deserialize)]
pub(super) struct PeekMany {
    pub(super) ids: Vec<Bytes>,
    pub(super) group: u64,
    /// Set by a leader that is about to load. The receiver then reports running loads too, and replies even if it sees another group.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_search: bool,
}

/// One round of an invalidation. The reply says whether it counts.
#[derive(Serialize, Deserialize)]
pub(super) struct Invalidate {
    pub(super) id: Bytes,
    /// Further keys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) more: Vec<Bytes>,
    /// Tells concurrent invalidations of a key apart.
    pub(super) nonce: u64,
    pub(super) round: Round,
    pub(super) group: u64,
    pub(super) caller: Caller,
}

/// The node that runs an invalidation.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Caller {
    pub(super) node: NodeName,
    /// `None` for an observer, which is no participant.
    pub(super) incarnation: Option<u64>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Round {
    Block,
    Unblock,
}

/// Exchanges the numbers of missed invalidations (`core/app/coherence.rs`). The reply is `None` while the
/// groups differ.
#[derive(Serialize, Deserialize)]
pub(super) struct Compare {
    pub(super) from: Participant,
    pub(super) missed: u64,
    /// Asks the receiver to confirm no invalidation that skips the sender, for this long.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) promise: Option<Duration>,
    pub(super) group: u64,
}

/// Asks `of` for the keys that `from` has missed after the number `learned`. The reply is `None` if `of` has restarted.
#[derive(Serialize, Deserialize)]
pub(super) struct Missed {
    pub(super) from: Participant,
    pub(super) of: Participant,
    pub(super) learned: u64,
}

impl Found {
    /// Returns an upper bound of this reply's time in transit: the time since the request (`asked`), minus the time that the peer took.
    pub(super) fn in_transit(&self, asked: Instant) -> Duration {
        let Self::Entry { details: Details { took_us: Some(took_us), .. }, .. } = self else { return Duration::ZERO };
        asked.elapsed().saturating_sub(Duration::from_micros(*took_us))
    }

    /// Returns an upper bound of its encoded size.
    pub(super) fn size_bytes(&self) -> usize {
        let content = match self {
            Self::Entry { value: Some(value), details, .. } => {
                value.len() + details.fields.as_ref().map_or(0, Fields::size_bytes)
            }
            Self::Failed { reason, .. } => reason.len(),
            _ => 0,
        };
        content + ENVELOPE_BYTES
    }
}

impl Pushed {
    /// Returns an upper bound of its encoded size.
    pub(super) fn size_bytes(&self) -> usize {
        self.id.len() + ENVELOPE_BYTES + self.value.as_ref().map_or(0, |(_, found)| found.size_bytes())
    }
}

impl Call for Get {
    type Reply = Found;
    const METHOD: &'static str = "get";
}

impl Call for GetMany {
    type Reply = Vec<Option<Found>>;
    const METHOD: &'static str = "get-many";
}

impl Call for Peek {
    type Reply = Found;
    const METHOD: &'static str = "peek";
}

impl Call for Push {
    type Reply = Option<Stamp>;
    const METHOD: &'static str = "push";
}

impl Call for HandedOff {
    type Reply = Option<u64>;
    const METHOD: &'static str = "handed-off";
}

impl Call for Replicate {
    type Reply = ();
    const METHOD: &'static str = "replicate";
}

impl Call for ReplicateMany {
    type Reply = bool;
    const METHOD: &'static str = "replicate-many";
}

impl Call for PeekMany {
    type Reply = Option<Vec<Found>>;
    const METHOD: &'static str = "peek-many";
}

impl Call for Missed {
    type Reply = Option<Replay>;
    const METHOD: &'static str = "missed";
}

impl Call for Invalidate {
    type Reply = bool;
    const METHOD: &'static str = "invalidate";
}

impl Call for Compare {
    type Reply = Option<u64>;
    const METHOD: &'static str = "compare";
}

/// Splits `items` into lists that fit into a call. `size` returns the bytes of an item.
pub(super) fn into_calls<T>(items: impl IntoIterator<Item = T>, size: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    let mut calls: Vec<Vec<T>> = Vec::new();
    let mut bytes = 0;
    for item in items {
        bytes += size(&item);
        match calls.last_mut() {
            Some(call) if bytes <= CALL_BYTES_MAX => call.push(item),
            _ => {
                bytes = size(&item);
                calls.push(vec![item]);
            }
        }
    }
    calls
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{app::common::calls::encode, core::app::Invalidated};

    #[test]
    fn the_wire_form_is_pinned() {
        let id = || Bytes::from("k");
        let node = || NodeName::new("n").unwrap();
        let from = Participant { node: node(), incarnation: 1, version: 2 };
        let stamp = Stamp { incarnation: 1, invalidations: 2, uptime_us: 3 };
        let pinned: [(Bytes, &[u8]); 17] = [
            (encode(&HandedOff), b"\xf6"),
            (
                encode(&Push { from: node(), values: vec![Pushed { id: id(), value: Some((stamp, Found::Nothing)) }] }),
                b"\xa2dfromanfvalues\x81\xa2bidAkevalue\x82\xa3kincarnation\x01minvalidations\x02iuptime_us\x03gNothing",
            ),
            (encode(&PeekMany { ids: Vec::new(), group: 1, is_search: true }), b"\xa3cids\x80egroup\x01iis_search\xf5"),
            (encode(&ReplicateMany { ids: vec![id()], from: node(), role: Some(CopyRole::Leader), is_leaving: true }), b"\xa4cids\x81AkdfromandrolefLeaderjis_leaving\xf5"),
            (encode(&PeekMany { ids: vec![id()], group: 1, is_search: false }), b"\xa2cids\x81Akegroup\x01"),
            (encode(&Caller { node: node(), incarnation: Some(1) }), b"\xa2dnodeankincarnation\x01"),
            (
                encode(&Missed { from: from.clone(), of: from.clone(), learned: 3 }),
                b"\xa3dfrom\xa3dnodeankincarnation\x01gversion\x02bof\xa3dnodeankincarnation\x01gversion\x02glearned\x03",
            ),
            (
                encode(&(Replay { up_to: 1, keys: Invalidated::Keys(vec![id()]) }, Invalidated::All)),
                b"\x82\xa2eup_to\x01dkeys\xa1dKeys\x81AkcAll",
            ),
            (
                encode(&GetMany(vec![Get { id: id(), key: id(), purpose: Purpose::Retry }])),
                b"\x81\xa3bidAkckeyAkgpurposeeRetry",
            ),
            (
                encode(&Details { is_fallback: true, ..Details::default() }),
                b"\xa3ffields\xf6kis_fallback\xf5gtook_us\xf6",
            ),
            (encode(&Peek { id: id(), details: true }), b"\xa2bidAkgdetails\xf5"),
            (encode(&Replicate { id: id(), from: node() }), b"\xa2bidAkdfroman"),
            (encode(&(Found::Loading, Found::Nothing, Round::Unblock)), b"\x83gLoadinggNothinggUnblock"),
            (encode(&Found::Failed { node: node(), reason: "r".into() }), b"\xa1fFailed\xa2dnodeanfreasonar"),
            (
                encode(&Found::Entry { value: None, age: Duration::new(1, 2), group: 3, details: Details::default() }),
                b"\xa1eEntry\xa4evalue\xf6cage\xa2dsecs\x01enanos\x02egroup\x03gdetails\xa2ffields\xf6gtook_us\xf6",
            ),
            (
                encode(&Invalidate { id: id(), more: Vec::new(), nonce: 1, round: Round::Block, group: 2, caller: Caller { node: node(), incarnation: None } }),
                b"\xa5bidAkenonce\x01eroundeBlockegroup\x02fcaller\xa2dnodeankincarnation\xf6",
            ),
            (
                encode(&Compare { from, missed: 3, promise: None, group: 4 }),
                b"\xa3dfrom\xa3dnodeankincarnation\x01gversion\x02fmissed\x03egroup\x04",
            ),
        ];
        for (encoded, expected) in pinned.iter() {
            assert_eq!(encoded, expected);
        }
    }
}
