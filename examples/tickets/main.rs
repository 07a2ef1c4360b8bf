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
    Node,
    durable_actors::{MessageId, SqliteStore},
    provider::async_trait,
};
use shop::{Account, AccountRequest, BOX_OFFICE, PRICE, PaymentApi, Seat, SeatRequest, Shop};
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
    let account = |id| node.client().durable::<Account>(&id);
    let seat = |id| node.client().durable::<Seat>(&id);

    account(1).ask_once("top-up", AccountRequest::TopUp(100)).await?;
    while account(1).ask(AccountRequest::Read).await?.balance == 0 {
        sleep(PAUSE).await;
    }
    account(1).ask_once("gift", AccountRequest::Transfer { to: 2, amount: 40 }).await?;

    // A hold of an earlier run may have expired.
    if seat(1).ask(SeatRequest::Read).await? == Seat::Free {
        seat(1).ask(SeatRequest::Hold(1)).await?;
    }
    if seat(1).ask(SeatRequest::Read).await? == Seat::Held(1) {
        seat(1).ask(SeatRequest::Buy(1)).await?;
    }
    seat(2).ask_once("hold", SeatRequest::Hold(2)).await?;
    println!("account 1 buys seat 1 for {PRICE}; account 2 holds seat 2, and lets that expire");
    while seat(2).ask(SeatRequest::Read).await? != Seat::Free {
        sleep(PAUSE).await;
    }

    for id in [BOX_OFFICE, 1, 2] {
        println!("account {id}: {:?}", account(id).ask(AccountRequest::Read).await?);
    }
    for id in [1, 2] {
        println!("seat {id}: {:?}", seat(id).ask(SeatRequest::Read).await?);
    }
    node.shutdown().await;
    Ok(())
}
