//! Keeps the ticket shop of `shop.rs` running on three nodes, with customers, and with faults that you switch on and off.
//! `docs/observing.md` explains what `doctor` finds.
//!
//! ```sh
//! cargo run --no-default-features --features metrics,sqlite --example tickets_live -- target/shop   # then type a fault's name
//! export DATAD_ADMIN_TOKEN_FILE=target/shop/admin.token
//! datad-gossip doctor
//! ```
//!
//! | fault | finding |
//! | --- | --- |
//! | `hang` | `handler_blocked` |
//! | `database` | `store_failing` |
//! | `poison` | `message_stuck`, until you discard the message |
//! | `overload` | `actor_overloaded` |
//! | `catalog` | `loader_failing` |
//! | `crash` | `state_lost` |

#![allow(clippy::disallowed_methods, reason = "its customers are random")]

#[allow(dead_code, reason = "only its customers are used")]
mod audit;
mod faults;
mod shop;

use std::{
    fs::OpenOptions,
    io::{BufRead, Write},
    os::unix::fs::OpenOptionsExt,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use anyhow::Context;
use datad_gossip::{
    Cache, Client, ClusterKey, config::NodeConfig, durable_actors::SqliteStore, gateway::Gateway, testing::Cluster,
};
use faults::{BUSY_CARD, Connection, FAULTS, Faults, HUNG_CARD, INVALID_CARD, Payments, Visits};
use shop::{Account, Shop};
use tokio::{net::TcpListener, sync::mpsc, time::sleep};

const NODES: usize = 3;
const VISIT_INTERVAL: Duration = Duration::from_millis(200);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_writer(std::io::stderr).init();
    let folder = PathBuf::from(std::env::args_os().nth(1).context("name a folder for the shop, such as target/shop")?);
    let port: u16 = std::env::args().nth(2).map_or(Ok(8400), |port| port.parse()).context("the port is no number")?;
    std::fs::create_dir_all(&folder)?;
    let token = ClusterKey::generate().to_text();
    let mut private = OpenOptions::new();
    private.write(true).create(true).truncate(true).mode(0o600);
    private.open(folder.join("admin.token"))?.write_all(token.as_bytes())?;

    let faults = Arc::new(Faults::default());
    let store = SqliteStore::open(folder.join("shop.db")).await?;
    let events = events(faults.clone());
    let setup = {
        let faults = faults.clone();
        let events = events.clone();
        move |number, node| {
            let store = Connection { store: store.clone(), faults: (number == NODES - 1).then(|| faults.clone()) };
            let shop = Shop { payments: Box::new(Payments(faults.clone())), hold_time: Duration::from_secs(60) };
            shop::register(node, store, shop).cache(&events).in_memory::<Visits>()
        }
    };
    let cluster = Cluster::with_config(NODES, NodeConfig::default(), setup).await?;
    for (number, client) in (0..).zip(cluster.clients()) {
        let listener = TcpListener::bind(("127.0.0.1", if port == 0 { 0 } else { port + number })).await?;
        println!("node-{number}: http://{}/-/", listener.local_addr()?);
        let gateway = Gateway::builder(client.clone()).admin_token(&token).build();
        tokio::spawn(gateway.serve(listener, std::future::pending()));
        tokio::spawn(keep_visiting(client.clone(), events.at(&client)));
    }
    println!("The admin token is in {}. Type one of these:", folder.join("admin.token").display());
    for (name, meaning) in FAULTS {
        println!("  {name:9} {meaning}");
    }

    let mut lines = typed_lines();
    loop {
        tokio::select! {
            Some(line) = lines.recv() => match cause(line.trim(), &faults, &cluster.client(0)).await {
                Ok(()) => println!("done: {line}"),
                Err(error) => println!("{error:#}"),
            },
            _ = tokio::signal::ctrl_c() => return Ok(()),
        }
    }
}

/// Returns a cache of what the shop says about its events.
fn events(faults: Arc<Faults>) -> Cache<u64, String> {
    Cache::builder("events").ttl(Duration::from_secs(5)).loader(move |number: u64, _| {
        let is_down = *faults.is_catalog_down.borrow();
        async move {
            anyhow::ensure!(!is_down, "the catalog returns 503");
            Ok(Some(format!("concert {number}")))
        }
    })
}

async fn keep_visiting(client: Client, events: Cache<u64, String>) {
    loop {
        let random: u64 = rand::random();
        let page = format!("event/{}", random % 5);
        // The shop refuses some of these, such as a hold of a seat that is taken.
        let _ = events.get(&(random % 5)).await;
        let _ = Visits::at(&client, &page).count().await;
        let _ = audit::visit(&client, random).await;
        sleep(VISIT_INTERVAL).await;
    }
}

/// Starts the fault of this name.
async fn cause(name: &str, faults: &Faults, client: &Client) -> anyhow::Result<()> {
    let top_up = |account| Account::at(client, &account).top_up(10);
    match name {
        "hang" => {
            faults.is_api_hung.send_replace(true);
            top_up(HUNG_CARD).await?;
        }
        "database" => {
            faults.is_database_down.send_replace(true);
        }
        "poison" => {
            top_up(INVALID_CARD).await?;
        }
        "overload" => {
            faults.is_card_slow.send_replace(true);
            futures::future::try_join_all((0..300).map(|_| top_up(BUSY_CARD))).await?;
        }
        "catalog" => {
            faults.is_catalog_down.send_replace(true);
        }
        "crash" => {
            let _ = Visits::at(client, "event/0").crash().await;
        }
        "repair" => faults.repair(),
        _ => anyhow::bail!("there is no fault {name:?}"),
    }
    Ok(())
}

/// Reads standard input in a thread that does not delay the exit.
fn typed_lines() -> mpsc::Receiver<String> {
    let (sender, lines) = mpsc::channel(1);
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().lines().map_while(Result::ok) {
            let _ = sender.blocking_send(line);
        }
    });
    lines
}
