//! While the origin fails, and offline, a mirror serves the origin's last answer. Only offline or with `fallback=held` does it
//! serve an earlier target of a tag or a branch, or make up an index that leads to held versions. apt always gets a complete generation.
//!
//! ```text
//!   decide (pure)  <-- facts --  driver  -- steps -->  a fallback: cold, pointers, generations, gate/steered
//! ```

pub(super) mod cold;
pub(super) mod decide;
pub(super) mod driver;
pub(super) mod generations;
pub(super) mod pointers;
