//! The syntax that all hand-written input shares: text encodings, line-based files, durations and variables.
//! `printable` escapes output.

mod duration;
mod encoding;
pub(crate) mod lines;
pub(crate) mod printable;
mod variables;
pub(crate) mod x509;

#[cfg(feature = "gateway")]
pub(crate) use self::encoding::decode_valid_lines;
pub use self::{
    duration::{DurationError, parse_duration},
    encoding::{decode, read_text},
    lines::{Line, lines},
    variables::unknown_variables,
};
pub(crate) use self::{
    encoding::{decode_pem, read_pem},
    variables::mistyped_variable,
};
