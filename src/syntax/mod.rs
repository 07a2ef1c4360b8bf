//! The syntax that all hand-written input shares: text encodings, line-based files and durations.
//! `printable` escapes output.

pub(crate) mod der;
mod duration;
mod encoding;
pub(crate) mod lines;
pub(crate) mod printable;

#[cfg(feature = "gateway")]
pub(crate) use self::encoding::decode_valid_lines;
pub(crate) use self::encoding::{decode_pem, read_pem};
pub use self::{
    duration::{DurationError, parse_duration},
    encoding::{decode, read_text},
    lines::{Line, lines},
};
