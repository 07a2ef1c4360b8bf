//! While the origin fails, and offline, a mirror leads clients to what the cluster holds.
//!
//! ```text
//!   decide (pure)  <-- facts --  driver  -- steps -->  a fallback: cold, pointers, generations, gate/steered
//! ```

pub(super) mod cold;
pub(super) mod decide;
pub(super) mod driver;
pub(super) mod generations;
pub(super) mod pointers;
