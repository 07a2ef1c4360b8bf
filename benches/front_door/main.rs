//! Compares a three-node cluster with the usual alternatives from Debian's packages.
//!
//! | row | a cluster of three nodes | baseline |
//! | --- | --- | --- |
//! | `cold` | 600 uncached files, 16 clients, one node | nginx with `proxy_cache` |
//! | `holder` | cached files of 4 KiB, drawn by Zipf's law, at their holder | the same |
//! | `any` | the same at all nodes | HAProxy, which picks one of three TLS ports of that nginx by the URL |
//! | `large` | 200 MiB from its holder, also over TLS, and from another node | both |
//! | `store` | one node with `--files` small files: start time, memory, disk, eviction | none |
//! | `validation` | `git ls-remote` with its check, and the origin's load under 200 concurrent listings | the origin, 50 ms away |
//! | `blocks` | a cold large file, and its last 64 KiB | the origin, at 10 MiB/s per connection |
//! | `herd` | 64 clients request one cold file at all three nodes | HAProxy and nginx, with `proxy_cache_lock on` |
//! | `clone` | `git clone` from a node with the repository | nginx, fcgiwrap and git's own `http-backend` |
//! | `crowd` | a clone while another client makes 500 | the same without the other client |
//!
//! Servers and clients share this machine, so absolute numbers mostly describe the hardware. The two sides therefore
//! alternate, and the result is the median ratio of adjacent turns.
//!
//! ```sh
//! apt-get install nginx haproxy wrk fcgiwrap git                   # as root, on Debian
//! cargo bench --bench front_door                                   # all rows: some five minutes
//! cargo bench --bench front_door -- --rounds 9 --seconds 5 holder  # one row, with less noise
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
mod origin;
mod process;
mod rivals;
mod store;
mod turns;
mod validation;

use std::path::PathBuf;

use clap::Parser;

/// Starts both sides, prints their rows, and stops them.
type Measure = fn(&Options);

const ROWS: [(&str, Measure); 10] = [
    ("cold", files::cold),
    ("holder", files::at_holder),
    ("any", files::at_any_node),
    ("large", files::large),
    ("store", store::measure),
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
    /// Number of files for the row `store`
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(10_000..))]
    files: u32,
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
