//! Compares a three-node cluster with the usual alternatives from Debian's packages.
//!
//! | row | a cluster of three nodes | baseline |
//! | --- | --- | --- |
//! | a size | a file from its holder | nginx |
//! | a size | a file from another node | HAProxy, which picks one of three TLS ports of nginx by the URL |
//! | `SIZE-distinct` | the same two rows for some 400 files, where no response can be reused | the same |
//! | `validation` | `git ls-remote` with its check, and the origin's load under 200 concurrent listings | the origin, 50 ms away |
//! | `blocks` | a cold large file, and its last 64 KiB | the origin, at 10 MiB/s per connection |
//! | `herd` | 64 clients request one cold file at all three nodes | the same, with `proxy_cache_lock on` |
//! | `clone` | `git clone` from a node with the repository | nginx, fcgiwrap and git's own `http-backend` |
//! | `crowd` | a clone while another client makes 500 | the same without the other client |
//!
//! Servers and clients share this machine, so absolute numbers mostly describe the hardware. The two sides therefore
//! alternate, and the result is the median ratio of adjacent turns.
//!
//! ```sh
//! apt-get install nginx haproxy wrk fcgiwrap git                   # as root, on Debian
//! cargo bench --bench front_door                                   # all rows: some five minutes
//! cargo bench --bench front_door -- --rounds 9 --seconds 5 4KiB    # one row, with less noise
//! ```

#![allow(clippy::disallowed_methods, missing_docs, reason = "benchmarks measure real time")]

mod blocks;
mod client;
mod clones;
mod cluster;
mod crowd;
mod files;
mod herd;
mod latency;
mod process;
mod rivals;
mod turns;
mod validation;

use std::path::PathBuf;

use clap::Parser;

use crate::files::Workload::{Distinct, Repeated};

/// Starts both sides, prints their rows, and stops them.
type Measure = fn(&Options);

const ROWS: [(&str, Measure); 11] = [
    ("4KiB", |options| files::measure("4KiB", 4 << 10, Repeated, options)),
    ("64KiB", |options| files::measure("64KiB", 64 << 10, Repeated, options)),
    ("1MiB", |options| files::measure("1MiB", 1 << 20, Repeated, options)),
    ("100MiB", |options| files::measure("100MiB", 100 << 20, Repeated, options)),
    ("4KiB-distinct", |options| files::measure("4KiB-distinct", 4 << 10, Distinct, options)),
    ("64KiB-distinct", |options| files::measure("64KiB-distinct", 64 << 10, Distinct, options)),
    ("validation", validation::measure),
    ("blocks", blocks::measure),
    ("herd", herd::measure),
    ("clone", clones::measure),
    ("crowd", crowd::measure),
];

/// Compares a cluster with nginx, HAProxy and git's http-backend.
#[derive(Parser)]
struct Options {
    /// The rows to measure [default: all]
    #[arg(value_parser = ROWS.map(|(name, _)| name))]
    rows: Vec<String>,
    /// Turns for each side
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Duration of a turn, for rows that use wrk
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// The program to measure
    #[arg(long, env = "DATAD_TEST_PROGRAM", default_value = env!("CARGO_BIN_EXE_datad-gossip"))]
    program: PathBuf,
    /// Cargo passes this to every benchmark.
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() {
    let options = Options::parse();
    process::require_programs();
    turns::print_head();
    for (name, measure) in ROWS {
        if options.rows.is_empty() || options.rows.iter().any(|wanted| wanted == name) {
            measure(&options);
        }
    }
}
