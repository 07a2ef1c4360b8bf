//! The pure filter before chitchat: which identities reach it, so that its messages stay small.
//!
//! chitchat sends every peer every identity (a name, an incarnation, an address) that it remembers,
//! in one message that must not exceed a datagram; beyond that it panics. It learns identities only
//! from the digests in messages that it receives. So this filter reads them first and leaves an
//! identity out
//!
//! 1. if a later incarnation of its name has been admitted: a restarted node counts once;
//! 2. until it has shown a heartbeat: its heartbeat grew between two messages, or it sends a message itself. Nodes that
//!    came after its death thus never learn it, and cannot pass it on to later ones;
//! 3. if it does not fit: all identities in chitchat's messages take [`DIGEST_BYTES_MAX`] at most.
//!
//! So the size of a message follows the number of live members, and those that died in the last
//! seconds. Dead members are remembered elsewhere ([`Roster`](crate::core::membership::Roster)).

use std::{cmp::Reverse, collections::BTreeMap, net::SocketAddr, time::Duration};

use chitchat::{ChitchatId, Deserializable, Serializable};

/// Bytes that all identities in a digest may take. chitchat's limit is 65,507 including their
/// changes; 300 members with names of 40 letters take 24 KiB.
/// A cluster thus has at most about 600 such members. Compression does not raise that, because the limit applies before it.
pub(super) const DIGEST_BYTES_MAX: usize = 52 << 10;
/// The most identities without a heartbeat that are remembered; more than can be admitted.
const WAITING_MAX: usize = 2_048;
/// Before the digest: magic number, version, kind of message.
const HEAD_BYTES: usize = 4;
const KIND_AT: usize = 3;
/// The kinds of messages that contain a digest.
const SYN: u8 = 0;
const SYN_ACK: u8 = 1;
/// Heartbeat and two versions, in a digest behind each identity.
const STANDING_BYTES: usize = 24;

/// The state of one identity.
#[derive(Debug, Clone, Copy)]
struct Seen {
    heartbeat: u64,
    /// When its heartbeat last grew, on the node's monotonic clock.
    grew: Duration,
    admitted: bool,
    /// The highest version of its state in any digest.
    version: u64,
}

/// The identities in recent digests.
#[derive(Debug)]
pub(super) struct Identities {
    /// How long after the last heartbeat chitchat still gossips an identity.
    gossip_ttl: Duration,
    seen: BTreeMap<ChitchatId, Seen>,
    /// Bytes that the admitted identities take in a digest.
    bytes: usize,
    waiting: usize,
}

impl Identities {
    /// Creates the filter. `gossip_ttl` is how long chitchat gossips an identity after its last heartbeat.
    pub(super) fn new(own: ChitchatId, gossip_ttl: Duration) -> Self {
        let bytes = own.serialized_len() + STANDING_BYTES;
        let itself = Seen { heartbeat: u64::MAX, grew: Duration::MAX, admitted: true, version: 0 };
        Self { gossip_ttl, seen: BTreeMap::from([(own, itself)]), bytes, waiting: 0 }
    }

    /// Returns `message`, which came from the node at `from` at `now`, without the identities that
    /// chitchat must not learn. `None` if it is malformed.
    pub(super) fn sift(&mut self, now: Duration, from: SocketAddr, message: &[u8]) -> Option<Vec<u8>> {
        let kind = *message.get(KIND_AT)?;
        if kind != SYN && kind != SYN_ACK {
            return Some(message.to_vec());
        }
        let (head, mut rest) = message.split_at_checked(HEAD_BYTES)?;
        let count = u16::deserialize(&mut rest).ok()?;
        let mut entries = Vec::with_capacity(usize::from(count).min(rest.len() / STANDING_BYTES));
        for _ in 0..count {
            let id = ChitchatId::deserialize(&mut rest).ok()?;
            let (standing, after) = rest.split_at_checked(STANDING_BYTES)?;
            rest = after;
            let heartbeat = u64::from_le_bytes(standing[..8].try_into().ok()?);
            entries.push((id, heartbeat, standing));
        }
        self.forget_silent(now);
        // The latest incarnation of a name first, so that it counts against the others.
        entries.sort_by_key(|(id, ..)| Reverse(id.generation_id));
        entries.retain(|(id, heartbeat, _)| self.lets_in(now, from, id, *heartbeat));
        let mut sifted = head.to_vec();
        u16::try_from(entries.len()).ok()?.serialize(&mut sifted);
        for (id, _, standing) in entries {
            self.note_version(&id, u64::from_le_bytes(*standing.last_chunk()?));
            id.serialize(&mut sifted);
            sifted.extend(standing);
        }
        sifted.extend(rest);
        Some(sifted)
    }

    /// Returns the highest version of the state of `id` that a digest has named.
    pub(super) fn reported_version(&self, id: &ChitchatId) -> u64 {
        self.seen.get(id).map_or(0, |seen| seen.version)
    }

    fn note_version(&mut self, id: &ChitchatId, version: u64) {
        if let Some(seen) = self.seen.get_mut(id) {
            seen.version = seen.version.max(version);
        }
    }

    /// Returns the names of the admitted identities with this address.
    pub(super) fn names_at(&self, address: SocketAddr) -> Vec<String> {
        let there = self.seen.iter().filter(|(id, seen)| seen.admitted && id.gossip_advertise_addr == address);
        there.map(|(id, _)| id.node_id.to_string()).collect()
    }

    /// Returns how many identities chitchat may be gossiping.
    #[cfg(test)]
    fn admitted(&self) -> usize {
        self.seen.values().filter(|seen| seen.admitted).count()
    }

    /// Drops identities that chitchat does not gossip any more.
    fn forget_silent(&mut self, now: Duration) {
        let gossip_ttl = self.gossip_ttl;
        let mut bytes = self.bytes;
        let mut waiting = self.waiting;
        self.seen.retain(|id, seen| {
            let keep = now < seen.grew.saturating_add(gossip_ttl);
            if !keep && seen.admitted {
                bytes -= size(id);
            } else if !keep {
                waiting -= 1;
            }
            keep
        });
        self.bytes = bytes;
        self.waiting = waiting;
    }

    fn lets_in(&mut self, now: Duration, from: SocketAddr, id: &ChitchatId, heartbeat: u64) -> bool {
        // Identities are sorted by name, then by incarnation: one search finds this one and all later ones.
        let mut of_name = self.seen.range_mut(id..).take_while(|(other, _)| other.node_id == id.node_id).peekable();
        let known = of_name.next_if(|(other, _)| *other == id);
        let is_superseded = of_name.any(|(other, seen)| other.generation_id > id.generation_id && seen.admitted);
        let room = DIGEST_BYTES_MAX.saturating_sub(self.bytes);
        match known {
            Some((_, seen)) => {
                let grew = heartbeat > seen.heartbeat;
                if grew {
                    seen.heartbeat = heartbeat;
                    seen.grew = now;
                }
                let speaks = id.gossip_advertise_addr == from;
                if !seen.admitted && !is_superseded && (grew || speaks) && size(id) <= room {
                    seen.admitted = true;
                    seen.grew = now;
                    self.bytes += size(id);
                    self.waiting -= 1;
                }
                seen.admitted && !is_superseded
            }
            None => {
                let admitted = id.gossip_advertise_addr == from && !is_superseded && size(id) <= room;
                if admitted {
                    self.bytes += size(id);
                } else if self.waiting < WAITING_MAX {
                    self.waiting += 1;
                } else {
                    return false;
                }
                self.seen.insert(id.clone(), Seen { heartbeat, grew: now, admitted, version: 0 });
                admitted
            }
        }
    }
}

fn size(id: &ChitchatId) -> usize {
    id.serialized_len() + STANDING_BYTES
}

#[cfg(test)]
mod tests {
    use chitchat::ChitchatMessage;
    use proptest::prelude::*;

    use super::*;

    const GOSSIP_TTL: Duration = Duration::from_secs(30);

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn id(name: &str, incarnation: u64) -> ChitchatId {
        ChitchatId::new(name, incarnation, address(name))
    }

    fn address(name: &str) -> SocketAddr {
        let port = name.bytes().fold(7u16, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into()));
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    fn identities() -> Identities {
        Identities::new(id("me", 1), GOSSIP_TTL)
    }

    /// A message with this digest, in the form that chitchat gives it.
    fn syn(entries: &[(ChitchatId, u64)]) -> Vec<u8> {
        let mut bytes = vec![0x53, 0xb0, 0, SYN];
        (entries.len() as u16).serialize(&mut bytes);
        for (id, heartbeat) in entries {
            id.serialize(&mut bytes);
            heartbeat.serialize(&mut bytes);
            0u64.serialize(&mut bytes);
            3u64.serialize(&mut bytes);
        }
        "datad".serialize(&mut bytes);
        bytes
    }

    #[test]
    fn the_version_in_a_digest_is_remembered() {
        let mut identities = identities();
        left(&mut identities, 0, "a", &[(id("a", 1), 7)]);
        assert_eq!([1, 2].map(|incarnation| identities.reported_version(&id("a", incarnation))), [3, 0]);
    }

    /// Returns the names and incarnations that the filter leaves in such a message.
    fn left(
        identities: &mut Identities,
        seconds: u64,
        from: &str,
        entries: &[(ChitchatId, u64)],
    ) -> Vec<(String, u64)> {
        let sifted = identities.sift(at(seconds), address(from), &syn(entries)).unwrap();
        ChitchatMessage::deserialize(&mut sifted.as_slice()).expect("chitchat can read what is left");
        let mut rest = &sifted[HEAD_BYTES..];
        let count = u16::deserialize(&mut rest).unwrap();
        let mut names = Vec::new();
        for _ in 0..count {
            let id = ChitchatId::deserialize(&mut rest).unwrap();
            rest = &rest[STANDING_BYTES..];
            names.push((id.node_id.to_string(), id.generation_id));
        }
        names.sort();
        names
    }

    #[test]
    fn messages_are_read_in_the_form_in_which_chitchat_writes_them() {
        let bytes = syn(&[(id("a", 1), 5), (id("b", 2), 6)]);
        let message = ChitchatMessage::deserialize(&mut bytes.as_slice()).unwrap();
        let mut again = Vec::new();
        message.serialize(&mut again);
        assert_eq!(again, bytes);
    }

    #[test]
    fn an_identity_is_admitted_after_a_message_or_another_sign_of_life() {
        let mut identities = identities();
        let seen = [(id("a", 1), 5), (id("b", 1), 5), (id("dead", 1), 9)];
        assert_eq!(left(&mut identities, 0, "a", &seen), [("a".to_owned(), 1)]);
        let later = [(id("a", 1), 6), (id("b", 1), 6), (id("dead", 1), 9)];
        assert_eq!(left(&mut identities, 1, "a", &later), [("a".to_owned(), 1), ("b".to_owned(), 1)]);
    }

    #[test]
    fn a_restarted_node_counts_once() {
        let mut identities = identities();
        assert_eq!(left(&mut identities, 0, "a", &[(id("a", 1), 5)]), [("a".to_owned(), 1)]);
        let both = [(id("a", 1), 6), (id("a", 2), 1)];
        assert_eq!(left(&mut identities, 1, "a", &both), [("a".to_owned(), 2)]);
    }

    #[test]
    fn a_thousand_restarts_and_observers_leave_nothing_behind() {
        let mut identities = identities();
        for start in 0..4_000u64 {
            let name = if start % 2 == 0 { "node".to_owned() } else { format!("observer-{start}-{}", "x".repeat(45)) };
            left(&mut identities, start, &name, &[(id(&name, start), 3)]);
            assert!(identities.admitted() < 40, "{}", identities.admitted());
        }
        left(&mut identities, 10_000, "a", &[(id("a", 1), 1)]);
        assert_eq!((identities.seen.len(), identities.waiting), (2, 0));
    }

    #[test]
    fn the_identities_that_chitchat_gossips_never_exceed_its_limit() {
        let mut identities = identities();
        for number in 0..3_000 {
            let name = format!("{number:063}");
            left(&mut identities, 1, &name, &[(id(&name, 1), 1)]);
        }
        assert!(identities.bytes <= DIGEST_BYTES_MAX);
        assert!(identities.admitted() > 400);
        // An admitted identity stays, and a live one is admitted when others have gone.
        let first = format!("{:063}", 0);
        assert_eq!(left(&mut identities, 20, &first, &[(id(&first, 1), 2)]).len(), 1);
        assert_eq!(left(&mut identities, 40, "new", &[(id("new", 1), 2)]).len(), 1);
    }

    proptest! {
        #[test]
        fn garbage_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            let mut bytes = bytes;
            for kind in 0..4 {
                if let Some(byte) = bytes.get_mut(KIND_AT) {
                    *byte = kind;
                }
                let _ = identities().sift(at(0), address("a"), &bytes);
            }
        }

        /// The byte count is that of the admitted identities, whatever messages arrive.
        #[test]
        fn the_count_is_right(script in proptest::collection::vec((0..60u64, 0..6u8, 1..4u64, 0..9u64, 0..6u8), 1..80)) {
            let mut identities = identities();
            let mut now = 0;
            for (later, name, incarnation, heartbeat, from) in script {
                now += later;
                let named = |number: u8| format!("n{number}");
                left(&mut identities, now, &named(from), &[(id(&named(name), incarnation), heartbeat)]);
                let admitted = identities.seen.iter().filter(|(_, seen)| seen.admitted).map(|(id, _)| size(id)).sum::<usize>();
                prop_assert_eq!(identities.bytes, admitted);
                prop_assert_eq!(identities.waiting, identities.seen.values().filter(|seen| !seen.admitted).count());
            }
        }
    }
}
