//! Fuzz targets for input from clients, peers and disks.

use std::{collections::BTreeMap, time::SystemTime};

use http::{HeaderMap, HeaderName, HeaderValue, Method};

use super::manifest::{Manifest, Object};
use crate::{
    key::Key,
    providers::parts::{Outcome, Validators, decide},
};

/// Parses conditional and range headers, one per line.
pub(crate) fn read_conditions(bytes: &[u8]) {
    let field = |line: &[u8]| {
        let colon = line.iter().position(|byte| *byte == b':')?;
        let name = HeaderName::from_bytes(&line[..colon]).ok()?;
        Some((name, HeaderValue::from_bytes(line[colon + 1..].trim_ascii()).ok()?))
    };
    let headers: HeaderMap = bytes.split(|byte| *byte == b'\n').filter_map(field).collect();
    for size in [0, 1, 10, u64::MAX] {
        let object = Validators { size, etag: "\"e\"".parse().expect("a tag"), modified: Some(SystemTime::UNIX_EPOCH) };
        if let Outcome::Part(part) = decide(&Method::GET, &headers, &object) {
            assert!(part.start < part.end && part.end <= size);
        }
    }
}

fn key() -> Key {
    Key::new("a/b").expect("valid")
}

/// Parses a manifest.
pub(crate) fn read_manifest(bytes: &[u8]) {
    if let Ok(manifest) = Manifest::parse(bytes, &key()) {
        assert_eq!(Manifest::parse(&manifest.to_bytes(), &key()).as_ref(), Ok(&manifest));
        for object in manifest.objects.values() {
            let _ = object.validators();
        }
    }
}

pub(crate) fn some_manifest() -> Vec<u8> {
    let sha256 = "0".repeat(64);
    let content_type = "text/plain".to_owned();
    let [validator, sums] = [(); 2].map(|()| String::new());
    let object = Object { size: 0, sha256, modified: 1, content_type, validator, sums, headers: BTreeMap::new() };
    let text = Manifest::new(key(), [("c".to_owned(), object)].into()).to_bytes();
    // Omit the checksum, which would reject every mutation.
    [b"{", &text[text.iter().position(|byte| *byte == b',').expect("a second field") + 1..]].concat()
}
