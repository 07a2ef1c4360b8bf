//! The layer below a simulated node: a runtime, a clock, a disk, a socket.

mod addresses;
mod blocking;
pub mod decisions;
pub mod disk;
pub mod entropy;
pub mod etcd;
pub mod fabric;
pub mod panics;
pub mod plaintext;
pub mod process;
pub mod running;
pub mod socket;
pub mod trap;
pub(crate) mod wall_clock;
pub mod world;
