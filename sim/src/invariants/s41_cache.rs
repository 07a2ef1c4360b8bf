//! 41 to 47: the guarantees of the typed cache. `apps/cache/` decides when their conditions hold.

use std::time::Duration;

use datad_gossip::CacheError;

use crate::model::Violation;

/// Checks a read that began after the invalidation of all versions before `required`.
pub(crate) fn check_invalidation(key: u8, required: u64, got: u64) -> Result<(), Violation> {
    Violation::unless(got >= required, 41, || {
        format!("a read of row {key} got version {got}, after an invalidation for {required}")
    })
}

/// Checks how many loads of a key run in an undisturbed cluster.
pub(crate) fn check_one_load(key: u8, running: usize) -> Result<(), Violation> {
    Violation::unless(running <= 1, 42, || format!("{running} loads of row {key} run at once"))
}

/// Checks a load of a value that never expires.
pub(crate) fn check_replicated(key: u8, has_replica: bool) -> Result<(), Violation> {
    Violation::unless(!has_replica, 43, || {
        format!("constant {key} is loaded again, although a replica should have survived")
    })
}

/// Checks a call that has failed.
pub(crate) fn check_failure(error: &CacheError, is_excused: bool) -> Result<(), Violation> {
    Violation::unless(is_excused, 44, || format!("a call failed, although the faults do not explain that: {error}"))
}

pub(crate) fn check_capacity(bytes: u64, capacity: u64) -> Result<(), Violation> {
    Violation::unless(bytes <= capacity, 44, || format!("a cache has {bytes} bytes, but a capacity of {capacity}"))
}

/// Checks the age that a value had when its read began.
pub(crate) fn check_age(key: u8, age: Duration, allowed: Duration) -> Result<(), Violation> {
    Violation::unless(age <= allowed, 45, || {
        format!("row {key} was served at an age of {age:?}, but only {allowed:?} is allowed")
    })
}

/// Checks a read at a node that holds a usable value.
pub(crate) fn check_stale_read(key: u8, is_ok: bool, took: Duration, allowed: Duration) -> Result<(), Violation> {
    Violation::unless(is_ok && took <= allowed, 46, || {
        format!("a read of the stale row {key} took {took:?}; success: {is_ok}")
    })
}

pub(crate) fn check_type<T: PartialEq + std::fmt::Debug>(
    expected: Option<&T>,
    got: Option<&T>,
) -> Result<(), Violation> {
    Violation::unless(got == expected, 47, || format!("a read got {got:?}, but this node's loader gives {expected:?}"))
}
