//! The two formats of an application's values. The first byte of an encoded value names its format.

use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

/// The size limit of an encoded value. Nodes buffer it whole.
pub(crate) const BYTES_MAX: usize = 16 << 20;

/// The maximum nesting depth of a value's structs, enums, lists and maps.
pub(super) const DEPTH_MAX: u16 = 512;
/// The same for a value within the envelope of a request or a reply.
pub(super) const ENVELOPED_DEPTH_MAX: u16 = DEPTH_MAX + 8;
/// The nesting depth that serde_json accepts by default, which is the limit of release 0.7.0.
pub(super) const USUAL_JSON_DEPTH_MAX: u16 = 127;
/// The nesting depth that the decoders accept. CBOR adds a level for a large number.
pub(super) const DECODED_DEPTH_MAX: usize = ENVELOPED_DEPTH_MAX as usize + 8;
/// Without optimization, a decoder takes several KiB for each level, and a thread of tokio has 2 MiB.
const LARGE_STACK_BYTES: usize = 64 << 20;
/// The capacity with which an encoding starts.
pub(super) const USUAL_BYTES: usize = 32;
/// Ends a list or a map of unknown length. A type need not read it.
const CBOR_BREAK: u8 = 0xff;

/// The format of an encoded value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Cbor = 0,
    Json = 1,
}

impl Format {
    pub(crate) fn of(encoded: &[u8]) -> Option<Self> {
        [Self::Cbor, Self::Json].into_iter().find(|format| encoded.first() == Some(&(*format as u8)))
    }

    /// Encodes `value` without checking that it can be decoded.
    pub(crate) fn encode<T: Serialize>(self, value: &T) -> Result<Bytes, String> {
        self.encode_with_capacity(value, USUAL_BYTES).map(Bytes::from)
    }

    pub(super) fn encode_with_capacity<T: Serialize>(self, value: &T, capacity: usize) -> Result<Vec<u8>, String> {
        let mut bytes = Vec::with_capacity(capacity);
        bytes.push(self as u8);
        without_panic(|| match self {
            Self::Cbor => ciborium::into_writer(value, &mut bytes).map_err(|error| error.to_string()),
            Self::Json => serde_json::to_writer(&mut bytes, value).map_err(|error| error.to_string()),
        })?;
        within_limit(bytes)
    }

    /// Decodes `body`, which lacks the byte that names the format.
    pub(crate) fn decode<T: DeserializeOwned + Send>(self, body: &[u8]) -> Result<T, String> {
        let mut decoded = self.decode_on(Stack::Usual, body);
        if let Err(error) = &decoded
            && self.is_usual_depth_exceeded(error, body)
        {
            on_large_stack(&mut || decoded = self.decode_on(Stack::Large, body))?;
        }
        decoded
    }

    fn decode_on<T: DeserializeOwned>(self, stack: Stack, body: &[u8]) -> Result<T, String> {
        without_panic(|| match (self, stack) {
            (Self::Cbor, _) => {
                let mut rest = body;
                let value = match stack {
                    Stack::Usual => ciborium::from_reader(&mut rest),
                    Stack::Large => ciborium::de::from_reader_with_recursion_limit(&mut rest, DECODED_DEPTH_MAX),
                };
                let value = value.map_err(describe_cbor_error)?;
                // The decoder reads the surplus elements of a tuple as the values that follow it, so some input is left over at the end.
                if rest.iter().any(|byte| *byte != CBOR_BREAK) {
                    return Err("a tuple or an array has more elements than its type".to_owned());
                }
                Ok(value)
            }
            (Self::Json, _) => {
                let mut decoder = serde_json::Deserializer::from_slice(body);
                if stack == Stack::Large {
                    decoder.disable_recursion_limit();
                }
                let value = T::deserialize(&mut decoder).map_err(|error| error.to_string())?;
                decoder.end().map_err(|error| error.to_string())?;
                Ok(value)
            }
        })
    }

    /// Returns whether a decoder has failed at its own limit of depth, and a large stack can help.
    fn is_usual_depth_exceeded(self, error: &str, body: &[u8]) -> bool {
        match self {
            Self::Cbor => error == "RecursionLimitExceeded",
            // serde_json has no other limit than its default.
            Self::Json => error.starts_with("recursion limit exceeded") && json_depth(body) <= DECODED_DEPTH_MAX,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stack {
    Usual,
    Large,
}

/// Returns the nesting depth of the arrays and objects in `json`.
fn json_depth(json: &[u8]) -> usize {
    let mut bytes = json.iter();
    let mut is_in_text = false;
    let mut depth: usize = 0;
    let mut deepest = 0;
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_text = !is_in_text,
            b'\\' => drop(bytes.next()),
            b'[' | b'{' if !is_in_text => depth += 1,
            b']' | b'}' if !is_in_text => depth = depth.saturating_sub(1),
            _ => {}
        }
        deepest = deepest.max(depth);
    }
    deepest
}

fn describe_cbor_error(error: ciborium::de::Error<std::io::Error>) -> String {
    match error {
        ciborium::de::Error::Semantic(_, message) => message,
        other => other.to_string(),
    }
}

fn on_large_stack(work: &mut (dyn FnMut() + Send)) -> Result<(), String> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(LARGE_STACK_BYTES).spawn_scoped(scope, work);
        thread.map(drop).map_err(|error| format!("it is nested deeply, and no thread can be started for that: {error}"))
    })
}

fn within_limit(bytes: Vec<u8>) -> Result<Vec<u8>, String> {
    if bytes.len() > BYTES_MAX {
        return Err(format!("it has {} bytes, but the limit is {BYTES_MAX}", bytes.len()));
    }
    Ok(bytes)
}

pub(crate) fn decode<T: DeserializeOwned + Send>(encoded: &[u8]) -> Result<T, String> {
    let (format, body) = split(encoded)?;
    format.decode(body)
}

/// Returns the format of an encoded value, and the bytes that follow its name.
pub(super) fn split(encoded: &[u8]) -> Result<(Format, &[u8]), String> {
    let format = Format::of(encoded).ok_or("its format is unknown")?;
    Ok((format, &encoded[1..]))
}

/// Turns a panic in the application's serde code into an error.
pub(super) fn without_panic<T>(work: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| Err("its serde implementation panicked".to_owned()))
}
