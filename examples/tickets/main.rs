//! Runs the ticket shop of `shop.rs` on a SQLite file. Kill it at any point, and run it again: each step takes effect once.
//!
//! ```sh
//! cargo run --no-default-features --features sqlite --example tickets -- target/tickets.db
//! ```

mod shop;

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use anyhow::{Context, ensure};
use datad_gossip::{
    CallError, Node,
    durable_actors::{MessageId, SqliteStore},
    provider::async_trait,
};
use shop::{Account, BOX_OFFICE, PRICE, PaymentApi, Refusal, Seat, Shop};
use tokio::time::sleep;

const PAUSE: Duration = Duration::from_millis(50);

/// Stands for a payment API whose first reply is lost.
#[derive(Default)]
struct FlakyApi(AtomicBool);

#[async_trait]
impl PaymentApi for FlakyApi {
    async fn charge(&self, key: MessageId, account: u64, amount: u64) -> anyhow::Result<bool> {
        println!("payment API: charge {amount} for account {account}, idempotency key {key}");
        ensure!(self.0.swap(true, Ordering::Relaxed), "the connection was reset");
        Ok(true)
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).init();
    let path = std::env::args_os().nth(1).context("name a file for the store, such as tickets.db")?;
    let settings = Shop { payments: Box::<FlakyApi>::default(), hold_time: Duration::from_secs(2) };
    let node = shop::register(Node::from_env()?, SqliteStore::open(path).await?, settings).start().await?;
    let account = |id| Account::at(&node.client(), &id);
    let seat = |id| Seat::at(&node.client(), &id);

    account(1).top_up(100).once("top-up").await?;
    while account(1).balance().await? == 0 {
        sleep(PAUSE).await;
    }
    account(1).transfer(2, 40).once("gift").await?;
    match account(1).transfer(2, 1_000).await {
        Err(CallError::Refused(Refusal::Overdrawn { by })) => println!("account 1 lacks {by} for a larger gift"),
        other => other?,
    }

    // A hold of an earlier run may have expired.
    if seat(1).status().await? == Seat::Free {
        seat(1).hold(1).await?;
    }
    if seat(1).status().await? == Seat::Held(1) {
        seat(1).buy(1).await?;
    }
    seat(2).hold(2).once("hold").await?;
    println!("account 1 buys seat 1 for {PRICE}; account 2 holds seat 2, and lets that expire");
    while seat(2).status().await? != Seat::Free {
        sleep(PAUSE).await;
    }

    for id in [BOX_OFFICE, 1, 2] {
        println!("account {id}: balance {}, seats {:?}", account(id).balance().await?, account(id).seats().await?);
    }
    for id in [1, 2] {
        println!("seat {id}: {:?}", seat(id).status().await?);
    }
    node.shutdown().await;
    Ok(())
}
