//! Typed calls between two processes: with datad-gossip, with `ractor_cluster`, and with `kameo`.
//!
//! ```sh
//! cargo run --release --manifest-path benches/calls/Cargo.toml                    # about three minutes
//! cargo run --release --manifest-path benches/calls/Cargo.toml -- datad-gossip    # it alone, for a profile
//! cargo run --release --manifest-path benches/calls/Cargo.toml -- join            # see join.rs
//! ```
//!
//! For each system, a second process echoes the calls. The systems run in turn, and the table shows the median of all
//! rounds.
//!
//! The systems differ in these ways:
//!
//! - **Encryption.** Calls of datad-gossip are encrypted, and both ends prove who they are (QUIC with TLS 1.3). Those of
//!   `kameo` are too (libp2p: Noise over TCP, as its own `bootstrap` has it). Those of `ractor_cluster` are plain TCP, its
//!   default; it can use TLS.
//! - **Lookup and failover.** Each call of datad-gossip looks up which node has the key, and may go on at another one if that
//!   fails. The other two send to an actor that was looked up once, and report an error if its node fails.
//! - **Order.** An actor answers one call after the other. `Client::call` has each one answered on its own.
//! - **Encoding.** datad-gossip sends JSON, `kameo` MessagePack, and `ractor_cluster` the bytes as they are. The 4 KiB are
//!   text, which is about as long in all of them; bytes would be several times as long in JSON.

mod join;
mod table;
mod through_datad;
mod through_kameo;
mod through_ractor;
mod turn;

use std::{process::Stdio, sync::Arc, time::Duration};

use anyhow::{Context, bail};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, Command},
};

const SYSTEMS: [&str; 3] = ["datad-gossip", "ractor_cluster", "kameo"];
const ROUNDS: usize = 5;
const TURN: Duration = Duration::from_secs(2);
/// The levels of concurrency.
const AT_ONCE: [usize; 2] = [1, 64];
/// The timeout for the two processes to find each other.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The polling interval until then.
const PAUSE: Duration = Duration::from_millis(50);

/// The payload of a call.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, kameo::Reply)]
enum Load {
    Number(u64),
    Text(String),
}

/// Sends a load to the other process, and returns its reply.
type Call = Arc<dyn Fn(Load) -> BoxFuture<'static, anyhow::Result<Load>> + Send + Sync>;

/// A system under test, with its name in the table.
struct Way {
    name: &'static str,
    call: Call,
}

/// Prints this process's address, and serves until its parent exits.
async fn answer_at(address: String) -> anyhow::Result<()> {
    println!("{address}");
    tokio::task::spawn_blocking(|| std::io::copy(&mut std::io::stdin(), &mut std::io::sink())).await??;
    Ok(())
}

/// Starts a system's server process, and returns its address.
async fn start(system: &str) -> anyhow::Result<(Child, String)> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["answer", system]).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
    let mut process = command.spawn()?;
    let output = process.stdout.take().context("its output is piped")?;
    let address = BufReader::new(output).lines().next_line().await?;
    Ok((process, address.with_context(|| format!("{system} does not start"))?))
}

/// Retries until the processes have found each other.
async fn found<T>(look: impl AsyncFn() -> Option<T>) -> anyhow::Result<T> {
    let looking = async {
        loop {
            match look().await {
                Some(found) => return found,
                None => tokio::time::sleep(PAUSE).await,
            }
        }
    };
    tokio::time::timeout(TIMEOUT, looking).await.context("the processes do not find each other")
}

async fn compare(only: Option<&str>) -> anyhow::Result<()> {
    let (mut processes, mut ways) = (Vec::new(), Vec::new());
    for system in SYSTEMS.into_iter().filter(|system| only.is_none_or(|only| only == *system)) {
        let (process, address) = start(system).await?;
        processes.push(process);
        ways.extend(match system {
            "datad-gossip" => through_datad::connect(&address).await?,
            "ractor_cluster" => vec![through_ractor::connect(&address).await?],
            _ => vec![through_kameo::connect(&address).await?],
        });
    }
    for way in &ways {
        found(async || (way.call)(Load::Number(0)).await.ok()).await?;
    }
    println!("{}", table::HEAD);
    for (sent, load) in [("a number", Load::Number(u64::MAX)), ("4 KiB", Load::Text("x".repeat(4096)))] {
        for at_once in AT_ONCE {
            let mut rounds = Vec::new();
            for _ in 0..ROUNDS {
                let mut round = Vec::new();
                for way in &ways {
                    round.push(turn::take(way, &load, at_once, TURN).await?);
                }
                rounds.push(round);
            }
            table::print(&format!("{sent}, {at_once} at once"), &ways, &rounds);
        }
    }
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match arguments[..] {
        ["answer", "datad-gossip"] => through_datad::answer().await,
        ["answer", "ractor_cluster"] => through_ractor::answer().await,
        ["answer", "kameo"] => through_kameo::answer().await,
        ["join"] => join::measure().await,
        [] => compare(None).await,
        [only] if SYSTEMS.contains(&only) => compare(Some(only)).await,
        _ => bail!("it takes no argument, `join`, or one of {SYSTEMS:?}"),
    }
}
