//! While the origin fails, and offline, a mirror serves answers that the origin has given before. Only offline or with
//! `fallback=held` does it make up an index that leads to held versions.
//!
//! ```text
//!   decide (pure)  <-- facts --  driver  -- steps -->  a fallback: cold, pointers, generations, gate/steered
//! ```

pub(super) mod cold;
pub(super) mod decide;
pub(super) mod driver;
pub(super) mod generations;
pub(super) mod pointers;
