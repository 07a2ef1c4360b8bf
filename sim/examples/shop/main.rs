//! Tests a small shop in the simulator. An argument gives the shop a bug, which the test then finds.
//!
//! ```sh
//! cargo run --release -p datad-sim --no-default-features --example shop -- [invalidate|deposit|order]
//! ```

pub(crate) mod shop;

use std::{collections::BTreeMap, time::Duration};

use datad_gossip::Client;
use datad_sim::{App, Env};

use self::shop::{Bug, Shop, Wallet};

const PRODUCTS: usize = 3;
const CUSTOMERS: usize = 6;

/// What the shop has told its users.
#[derive(Default, Clone)]
struct Acknowledged {
    /// The highest price of each product, and when its request began.
    prices: [(u64, Duration); PRODUCTS],
    /// The customer of each deposit and order, by its id.
    deposits: BTreeMap<u64, usize>,
    orders: BTreeMap<u64, usize>,
}

fn main() -> anyhow::Result<()> {
    let bug = match std::env::args().nth(1).as_deref() {
        None => None,
        Some("invalidate") => Some(Bug::InvalidatesBeforeCommit),
        Some("deposit") => Some(Bug::RepeatsDeposit),
        Some("order") => Some(Bug::KeepsOrderInMemory),
        Some(other) => anyhow::bail!("there is no bug {other}; choose invalidate, deposit or order"),
    };
    app(bug).sweep(1..=200);
    println!("all seeds pass");
    Ok(())
}

pub(crate) fn app(bug: Option<Bug>) -> App {
    let shop = move |env: &Env| env.local(|| Shop::new(env.store(), bug));
    App::new(move |node, env| shop(&env).add_to(node))
        .workload(async move |_, env| browse(&shop(&env), &env).await)
        .workload(async move |client, env| {
            while env.is_running() {
                env.think(Duration::from_millis(500)).await;
                if let Err(error) = trade(&shop(&env), &client, &env).await {
                    env.event(format!("a request failed: {error}"));
                }
            }
        })
        .finally(audit)
        .must_reach("a deposit is repeated")
}

async fn browse(shop: &Shop, env: &Env) {
    loop {
        env.think(Duration::from_millis(100)).await;
        let product = env.random(0..PRODUCTS);
        let (expected, since) = env.record(|all: &mut Acknowledged| all.prices[product]);
        if let Ok(price) = shop.prices.get(&product).await {
            let price = price.map_or(0, |price| *price);
            assert!(
                price >= expected || env.was_partitioned_since(since),
                "product {product} costs {price}, but was raised to {expected}"
            );
        }
    }
}

async fn trade(shop: &Shop, client: &Client, env: &Env) -> anyhow::Result<()> {
    let id = env.unique_id();
    let customer = env.random(0..CUSTOMERS);
    match env.random(0..3) {
        0 => {
            let product = env.random(0..PRODUCTS);
            let began = env.elapsed();
            let price = shop.raise_price(product).await?;
            env.event(format!("raised product {product} to {price}"));
            env.record(|all: &mut Acknowledged| all.prices[product] = (price, began).max(all.prices[product]));
        }
        1 => {
            if shop.deposit(customer, id, 10).await.is_err() {
                env.reach("a deposit is repeated");
                shop.deposit(customer, id, 10).await?;
            }
            env.record(|all: &mut Acknowledged| all.deposits.insert(id, customer));
        }
        _ => {
            shop::orders(client, customer, Some(id)).await?;
            env.event(format!("customer {customer} placed order {id}"));
            env.record(|all: &mut Acknowledged| all.orders.insert(id, customer));
        }
    }
    Ok(())
}

async fn audit(client: Client, env: Env) {
    let acknowledged = env.record(|all: &mut Acknowledged| all.clone());
    for (id, customer) in acknowledged.deposits {
        let wallet: Wallet = env.store().peek(&format!("wallet/{customer}")).value.unwrap_or_default();
        assert!(wallet.deposits.contains_key(&id), "deposit {id} is lost");
        assert_eq!(wallet.balance, wallet.deposits.values().sum::<u64>(), "customer {customer} has a wrong balance");
    }
    for customer in 0..CUSTOMERS {
        let orders = shop::orders(&client, customer, None).await.expect("the cluster has healed");
        for (id, _) in acknowledged.orders.iter().filter(|(_, buyer)| **buyer == customer) {
            assert!(orders.contains(id), "order {id} of customer {customer} is lost");
        }
    }
}
