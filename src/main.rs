//! The `datad-gossip` program; everything it does is in [`cli`].

mod cli;

use std::process::ExitCode;

/// jemalloc's background threads return freed memory to the system even while the node is idle. After a burst of
/// stalled clients, the system allocator would retain gigabytes. Only builds with glibc have those threads.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    cli::main()
}
