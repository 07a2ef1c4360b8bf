//! What a node reads from others, and from its own disk after an accident, as functions of bytes.
//!
//! Whatever the bytes are, no function panics, and what was read can be written and read again. `tests/fuzz` searches for bytes
//! that prove the contrary; the test below tries some at each build.

use std::{collections::BTreeSet, fmt::Debug, io::Read, net::SocketAddr};

use serde::{Serialize, de::DeserializeOwned};

use crate::{
    actors::membership,
    core::{
        catalog::frames,
        registry::{Change, ClaimState, Incarnation, LedgerOptions, Replica, Version},
    },
    gateway::auth::fuzz_targets as rights,
    key::{Key, NodeName},
    net::wire::{
        Delta, Hello, HelloReply, MemberNews, Position, Purpose, Reply, RequestHead, ResponseHead, StreamHeader,
    },
    provider::{AT_LEAST, AtLeast},
    providers::{files::fuzz_targets as files, git::fuzz_targets as git, mirror::fuzz_targets as mirror},
    util::codec,
};

/// One kind of bytes that come from outside.
#[derive(Debug)]
pub struct Input {
    /// Its name.
    pub name: &'static str,
    /// Reads them as a node does.
    pub read: fn(&[u8]),
    /// Some that are valid.
    pub samples: fn() -> Vec<Vec<u8>>,
}

/// All kinds.
pub const INPUTS: [Input; 11] = [
    Input { name: "messages", read: messages, samples: some_messages },
    Input { name: "ledger", read: ledger, samples: some_deltas },
    Input { name: "journal", read: journal, samples: some_journals },
    Input { name: "gossip", read: membership::read_gossip, samples: some_gossip },
    Input {
        name: "paths",
        read: paths,
        samples: || texts(&["/github.com/org/repo.git/info/refs", "/a/%C3%BC?x", "a//b/../c"]),
    },
    Input {
        name: "git-answers",
        read: git::read_answer,
        samples: || texts(&["Status: 404 Not Found\r\nContent-Type: a/b\r\n\r\nx"]),
    },
    Input {
        name: "git-requests",
        read: git::read_request,
        samples: || texts(&["0014command=ls-refs\n0001000apeel\n0000"]),
    },
    Input {
        name: "ranges",
        read: files::read_conditions,
        samples: || texts(&["range: bytes=0-5\nif-range: \"e\"", "if-match: *"]),
    },
    Input { name: "manifests", read: files::read_manifest, samples: || vec![files::some_manifest()] },
    Input { name: "mirrors", read: mirror::read, samples: || texts(mirror::SAMPLES) },
    Input {
        name: "rights",
        read: rights::read_files,
        samples: || texts(&["a read,pin docs/* x\n@g = b c\n@g update *", "{\"keys\":[]}"]),
    },
];

/// What searches have kept of this kind: one input for each way through the code that they have found.
#[must_use]
pub fn kept(name: &str) -> Vec<Vec<u8>> {
    let file = std::fs::File::open(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fuzz/corpus.gz")).expect("it is there");
    let mut lines = String::new();
    flate2::read::GzDecoder::new(file).read_to_string(&mut lines).expect("lines of a kind and its bytes");
    let of_kind = lines.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    of_kind.map(|bytes| hex::decode(bytes).expect("hexadecimal digits")).collect()
}

fn texts(texts: &[&str]) -> Vec<Vec<u8>> {
    texts.iter().map(|text| text.as_bytes().to_vec()).collect()
}

/// What is read can be written, and is the same when it is read again.
fn returns<T: Serialize + DeserializeOwned + PartialEq + Debug>(bytes: &[u8]) {
    if let Ok(value) = codec::decode::<T>(bytes) {
        let written = codec::encode(&value).expect("it was read");
        assert_eq!(codec::decode::<T>(&written).expect("it was written"), value);
    }
}

fn messages(bytes: &[u8]) {
    returns::<StreamHeader>(bytes);
    returns::<HelloReply>(bytes);
    returns::<Reply>(bytes);
    returns::<ResponseHead>(bytes);
    returns::<MemberNews>(bytes);
}

fn some_messages() -> Vec<Vec<u8>> {
    let key = Key::new("a/b").expect("valid");
    let name = NodeName::new("n1").expect("valid");
    let method = "GET".to_owned();
    let target = "/a".to_owned();
    let headers = vec![("x".to_owned(), b"y".to_vec())];
    let head = RequestHead { key, purpose: Purpose::Serve, method, target, headers };
    let hello = Hello { revision: 6, name, incarnation: 1, advertise: SocketAddr::from(([127, 0, 0, 1], 1)) };
    let headers =
        [StreamHeader::Exchange(head), StreamHeader::Hello(hello.clone()), StreamHeader::Feed(Position::default())];
    let mut messages: Vec<_> = headers.iter().map(codec::encode).collect();
    messages.push(codec::encode(&HelloReply::Welcome(hello)));
    messages.into_iter().map(|message| message.expect("valid")).collect()
}

/// The bytes are deltas of one node, one after the other. What stands between them is rare in them.
fn ledger(bytes: &[u8]) {
    let mut replica = Replica::new(LedgerOptions { tombstones_kept_min: 2, ..LedgerOptions::default() });
    for bytes in bytes.split(|byte| *byte == 0xee).take(16) {
        let Ok(delta) = codec::decode::<Delta>(bytes) else { continue };
        let _ = replica.apply(delta);
        let ledger = replica.ledger();
        let keys: BTreeSet<&Key> = ledger.claims().map(|(key, ..)| key).collect();
        assert_eq!(keys.len(), ledger.len());
        if let Some(rest) = ledger.delta_since(&Position::default(), 8) {
            returns::<Delta>(&codec::encode(&rest).expect("it can be passed on"));
        }
    }
}

fn some_deltas() -> Vec<Vec<u8>> {
    let change =
        |version, key: &str, state| Change { version: Version(version), key: Key::new(key).expect("valid"), state };
    let changes = vec![change(1, "a", Some(ClaimState::failed("x", 1))), change(2, "b", None)];
    let [none, one, two] = [0, 1, 2].map(Version);
    let delta = Delta {
        incarnation: Incarnation(1),
        from: none,
        to: two,
        reach: two,
        head: two,
        floor: none,
        scanned: Some(one),
        changes,
    };
    vec![codec::encode(&delta).expect("valid")]
}

/// A log that was read and written anew has the same entries.
fn journal(bytes: &[u8]) {
    let found = frames::read(bytes);
    let written = frames::write(&found.entries).expect("they were read");
    let again = frames::read(&written);
    assert!(again.damaged == 0 && again.torn == 0 && !again.is_coarse);
    assert!(found.entries.iter().all(|entry| again.entries.contains(entry)));
}

fn some_journals() -> Vec<Vec<u8>> {
    vec![frames::write(&[frames::Entry::Floor(crate::core::catalog::HlcTimestamp::default())]).expect("valid")]
}

fn some_gossip() -> Vec<Vec<u8>> {
    vec![[&[0, 0, 0, 0, 0, 0][..], &[0; 40]].concat(), vec![0, 0, 0, 3]]
}

/// Keys from paths and fields of requests, which clients choose.
fn paths(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    for key in [Key::new(text), Key::from_path(text)].into_iter().flatten() {
        assert_eq!(Key::new(key.as_str()).as_ref(), Ok(&key));
    }
    if let Ok(value) = http::HeaderValue::from_bytes(bytes) {
        let fields = [(AT_LEAST, value)].into_iter().collect();
        if let Ok(Some(wanted)) = AtLeast::demanded(&fields) {
            let again = [(AT_LEAST, wanted.to_value())].into_iter().collect();
            assert_eq!(AtLeast::demanded(&again).ok(), Some(Some(wanted)));
        }
    }
    git::read_path(text);
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rand::{RngExt, SeedableRng, rngs::StdRng};
    use tokio::time::Instant;

    use super::*;

    /// How long each kind is tried: half a minute in the tests of every change, and otherwise only for a moment.
    fn lasts() -> Duration {
        let is_every_change = std::env::var("NEXTEST_PROFILE").is_ok_and(|profile| profile == "ci");
        if is_every_change { Duration::from_secs(30) } else { Duration::from_millis(500) }
    }

    /// Shows the bytes with which a test has panicked.
    struct Shown<'b>(&'b str, &'b [u8]);

    impl Drop for Shown<'_> {
        fn drop(&mut self) {
            if std::thread::panicking() {
                eprintln!("for tests/fuzz/found/{}: {}", self.0, hex::encode(self.1));
            }
        }
    }

    /// One change to bytes, of the kinds that fuzzers make.
    fn change(rng: &mut StdRng, bytes: &mut Vec<u8>) {
        let at = rng.random_range(0..=bytes.len());
        match rng.random_range(0..6) {
            0 if at < bytes.len() => bytes[at] ^= 1 << rng.random_range(0..8),
            1 if at < bytes.len() => bytes[at] = [0, 1, 0x7f, 0x80, 0xfb, 0xfc, 0xfd, 0xff][rng.random_range(0..8)],
            2 => bytes.insert(at, rng.random()),
            3 if at < bytes.len() => {
                bytes.remove(at);
            }
            4 => bytes.truncate(at),
            _ => {
                let part = bytes[at..(at + rng.random_range(0..16)).min(bytes.len())].to_vec();
                bytes.extend(part);
            }
        }
    }

    fn try_out(name: &str) {
        // Other tests go first.
        let _ = rustix::process::nice(19);
        let mut rng = StdRng::seed_from_u64(1);
        let began = Instant::now();
        let input = INPUTS.iter().find(|input| input.name == name).unwrap();
        let read = |bytes: &[u8]| {
            let _shown = Shown(name, bytes);
            (input.read)(bytes);
        };
        let found = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fuzz/found/");
        let found = std::fs::read_dir(format!("{found}{name}")).into_iter().flatten();
        let found: Vec<Vec<u8>> = found.map(|file| std::fs::read(file.unwrap().path()).unwrap()).collect();
        let samples = [(input.samples)(), found, kept(name)].concat();
        assert!(samples.len() > 20, "nothing is kept of {name}");
        for bytes in samples.iter() {
            read(bytes);
        }
        while began.elapsed() < lasts() {
            for _ in 0..100 {
                let mut bytes = samples[rng.random_range(0..samples.len())].clone();
                for _ in 0..rng.random_range(0..6) {
                    change(&mut rng, &mut bytes);
                }
                read(&bytes);
            }
        }
    }

    macro_rules! each {
        ($($test:ident $name:literal)*) => {
            $(#[test]
            fn $test() {
                try_out($name);
            })*

            #[test]
            fn every_kind_is_tried() {
                assert_eq!(INPUTS.map(|input| input.name), [$($name),*]);
            }
        };
    }

    each! {
        messages_are_read_or_refused "messages"
        ledgers_are_read_or_refused "ledger"
        journals_are_read_or_refused "journal"
        gossip_is_read_or_refused "gossip"
        paths_are_read_or_refused "paths"
        answers_of_git_are_read_or_refused "git-answers"
        requests_of_git_are_read_or_refused "git-requests"
        ranges_are_read_or_refused "ranges"
        manifests_are_read_or_refused "manifests"
        inputs_of_mirrors_are_read_or_refused "mirrors"
        rights_are_read_or_refused "rights"
    }
}
