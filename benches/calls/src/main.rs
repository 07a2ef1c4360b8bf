//! Calls to 1,000 actors that echo them: with datad-gossip, with `ractor`, and with a [bare multiplexer](floor).
//!
//! ```sh
//! export RUSTFLAGS=  # without the instrumentation of tokio that the simulator needs
//! cargo run --release --manifest-path benches/calls/Cargo.toml -- remote    # between two processes
//! cargo run --release --manifest-path benches/calls/Cargo.toml -- local     # within one
//! cargo run --release --manifest-path benches/calls/Cargo.toml -- sizes     # text, bytes and structs of several sizes
//! cargo run --release --manifest-path benches/calls/Cargo.toml -- join      # see join.rs
//! ```
//!
//! The systems run in turn, and the table shows the median of all rounds. For a profile, a second argument keeps only the systems
//! whose names contain it, and a third does the same for the loads. The systems differ in these ways:
//!
//! - **Encryption.** Calls of datad-gossip and of the multiplexer are encrypted (QUIC with TLS 1.3). Those of `ractor_cluster` are
//!   plain TCP, its default.
//! - **Lookup and failover.** Each call of datad-gossip looks up which node has the actor, and follows it if it moves. `ractor` sends
//!   to an actor that was looked up once.
//! - **Encoding.** datad-gossip encodes local calls too, so that they have the same result as remote ones. `ractor` does not.
//! - **State.** A durable actor saves each call in a `MemoryStore`.

mod floor;
mod join;
mod table;
mod through_datad;
mod through_ractor;
mod turn;

use std::{process::Stdio, sync::Arc, time::Duration};

use anyhow::{Context, bail};
use bytes::Bytes;
use futures::{FutureExt, future::BoxFuture};
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, Command},
};

const ACTORS: usize = 1_000;
const LARGE_BYTES: usize = 1 << 20;
const ROUNDS: usize = 5;
const TURN: Duration = Duration::from_secs(1);
/// The levels of concurrency.
const AT_ONCE: [usize; 2] = [1, 64];
/// The timeout for the two processes to find each other.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The polling interval until then.
const PAUSE: Duration = Duration::from_millis(50);

/// The payload of a call.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum Load {
    Number(u64),
    Text(String),
    Bytes(Bytes),
    Items(Vec<Item>),
    /// Asks for a reply of [`LARGE_BYTES`], which is beyond the limit of a request.
    Large(Form),
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
enum Form {
    Text,
    Bytes,
    Structs,
}

/// Which rows of a table to measure.
struct Filter {
    system: String,
    load: String,
}

/// It has about 50 bytes in JSON.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Item {
    id: u64,
    name: String,
    price: f64,
}

/// Sends a payload to the actor with this number, and returns its reply.
type Call = Arc<dyn Fn(usize, Load) -> BoxFuture<'static, anyhow::Result<Load>> + Send + Sync>;

/// A system under test, with its name in the table.
struct Way {
    name: &'static str,
    call: Call,
}

impl Way {
    fn new<F>(name: &'static str, call: impl Fn(usize, Load) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = anyhow::Result<Load>> + Send + 'static,
    {
        Self { name, call: Arc::new(move |actor, load| call(actor, load).boxed()) }
    }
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

fn number_and_text() -> Vec<(String, Load)> {
    vec![("a number".to_owned(), Load::Number(u64::MAX)), ("4 KiB".to_owned(), Load::Text("x".repeat(4096)))]
}

fn items(bytes: usize) -> Vec<Item> {
    (0..bytes as u64 / 50).map(|id| Item { id, name: format!("product {id}"), price: id as f64 / 4.0 }).collect()
}

/// The largest echoes are just within the limit of a request.
fn loads_of_all_sizes() -> Vec<(String, Load)> {
    let mut loads = Vec::new();
    for (name, size) in [("100 B", 100), ("10 KiB", 10 << 10), ("200 KiB", 200 << 10)] {
        loads.push((format!("{name} of text"), Load::Text("x".repeat(size))));
        loads.push((format!("{name} of bytes"), Load::Bytes((0..size).map(|place| place as u8).collect())));
        loads.push((format!("{name} of structs"), Load::Items(items(size))));
    }
    for (name, form) in [("text", Form::Text), ("bytes", Form::Bytes), ("structs", Form::Structs)] {
        loads.push((format!("a reply with 1 MiB of {name}"), Load::Large(form)));
    }
    loads
}

async fn compare(mut ways: Vec<Way>, only: &Filter, loads: Vec<(String, Load)>) -> anyhow::Result<()> {
    ways.retain(|way| way.name.contains(&only.system));
    for way in &ways {
        for actor in 0..ACTORS {
            found(async || (way.call)(actor, Load::Number(0)).await.ok()).await?;
        }
    }
    println!("{}", table::HEAD);
    for (sent, load) in loads {
        for at_once in AT_ONCE {
            let name = format!("{sent}, {at_once} at once");
            if !name.contains(&only.load) {
                continue;
            }
            let mut rounds = Vec::new();
            for _ in 0..ROUNDS {
                let mut round = Vec::new();
                for way in &ways {
                    round.push(turn::take(way, &load, at_once, TURN).await?);
                }
                rounds.push(round);
            }
            table::print(&name, &ways, &rounds);
        }
    }
    Ok(())
}

async fn compare_remote(only: &Filter) -> anyhow::Result<()> {
    let (_datad, address) = start("datad-gossip").await?;
    let mut ways = through_datad::connect(&address).await?;
    let (_ractor, address) = start("ractor_cluster").await?;
    ways.push(through_ractor::connect(&address).await?);
    let (_floor, address) = start("floor").await?;
    ways.push(floor::connect(&address).await?);
    compare(ways, only, number_and_text()).await
}

async fn compare_local(only: &Filter) -> anyhow::Result<()> {
    let (_node, mut ways) = through_datad::local().await?;
    ways.push(through_ractor::local().await?);
    compare(ways, only, number_and_text()).await
}

async fn compare_sizes(only: &Filter) -> anyhow::Result<()> {
    let (_datad, address) = start("datad-gossip").await?;
    compare(through_datad::connect(&address).await?, only, loads_of_all_sizes()).await
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut arguments = std::env::args().skip(1);
    let command = arguments.next().unwrap_or_default();
    let name = arguments.next().unwrap_or_default();
    let only = &Filter { system: name.clone(), load: arguments.next().unwrap_or_default() };
    match (command.as_str(), name.as_str()) {
        ("answer", "datad-gossip") => through_datad::answer().await,
        ("answer", "ractor_cluster") => through_ractor::answer().await,
        ("answer", "floor") => floor::answer().await,
        ("remote", _) => compare_remote(only).await,
        ("local", _) => compare_local(only).await,
        ("sizes", _) => compare_sizes(only).await,
        ("join", _) => join::measure().await,
        _ => bail!("name one of `remote`, `local`, `sizes` and `join`"),
    }
}
