//! A provider that delegates fetching and storage to an external program, written in any language.
//!
//! ```text
//!   PROGRAM has KEY        exits with 0 if the key is held, otherwise with 1
//!   PROGRAM keys           prints the held keys, one per line
//!   PROGRAM update KEY     fetches or refreshes it
//!   PROGRAM remove KEY     deletes it
//!   PROGRAM describe KEY   prints `version TEXT` and `bytes N`, or ends with status 64
//! ```
//!
//! Data is served from the program's folder or from its HTTP server. `docs/exec.md` specifies the protocol.
//!
//! | file | concern |
//! | --- | --- |
//! | `config` | settings |
//! | `program` | calling the program |
//! | `data` | where the data is served from |
//! | `provider` | the `Provider` interface |

mod config;
mod data;
mod program;
mod provider;
#[cfg(test)]
mod tests;

pub use self::{
    config::{ExecConfig, ExecError},
    provider::Exec,
};
