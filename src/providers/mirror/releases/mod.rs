//! How each ecosystem names versions, lists them, and withdraws them from an index. Pure.

pub(super) mod cargo;
pub(super) mod go;
pub(super) mod maven;
pub(super) mod npm;
pub(super) mod paths;
pub(super) mod pypi;
mod scheme;

pub(super) use self::scheme::{IndexFormat, NOT_HELD, Rank, Refusal, Refused, Release, Versions, normalize_rule};
