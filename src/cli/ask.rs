//! Options and output handling shared by the commands that query a node.

use anyhow::Context;
use clap::Args;
use datad_gossip::{internal::printable, key::Key};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{endpoint::Endpoint, failure::Failure, output};

#[derive(Args)]
#[command(after_help = "Example:\n  datad-gossip status --at http://10.0.0.1:8400 --json")]
pub(crate) struct Ask {
    #[command(flatten)]
    pub(super) endpoint: Endpoint,
    /// Print JSON
    #[arg(long, env = "DATAD_JSON")]
    pub(super) json: bool,
}

/// Parses a key, ignoring leading and trailing slashes, since keys are often copied from URLs.
pub(super) fn parse_key(text: &str) -> Result<Key, String> {
    let bare = text.strip_prefix('/').unwrap_or(text);
    Key::new(bare.trim_end_matches('/')).map_err(|error| error.to_string())
}

/// Deserializes `document`.
pub(super) fn typed<T: DeserializeOwned>(document: Value) -> anyhow::Result<T> {
    serde_json::from_value(document).context("cannot parse the node's response; it may run an incompatible version")
}

/// Prints `document` as JSON, or as the text that `shown` renders.
pub(super) fn print<T: DeserializeOwned>(
    document: Value,
    json: bool,
    shown: impl Fn(&T) -> String,
) -> Result<(), Failure> {
    if json {
        return Ok(output::line(&printable(&document.to_string()))?);
    }
    Ok(output::line(&shown(&typed(document)?))?)
}
