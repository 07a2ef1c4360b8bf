//! The shop itself: cached prices, wallets, and an actor for each customer's orders.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use datad_gossip::{
    Activation, Cache, Client, KeyActor, NodeBuilder,
    key::Key,
    ractor::{self, Actor, ActorProcessingErr, ActorRef, RpcReplyPort},
};
use datad_sim::Store;
use serde::{Deserialize, Serialize};

/// The mistakes that the shop can be told to make.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Bug {
    InvalidatesBeforeCommit,
    RepeatsDeposit,
    KeepsOrderInMemory,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Wallet {
    pub(crate) balance: u64,
    /// The amount of each deposit, by its id.
    pub(crate) deposits: BTreeMap<u64, u64>,
}

pub(crate) struct Shop {
    pub(crate) prices: Cache<usize, u64>,
    store: Store,
    bug: Option<Bug>,
}

impl Shop {
    pub(crate) fn new(store: Store, bug: Option<Bug>) -> Self {
        let source = store.clone();
        let prices = Cache::builder("prices").ttl(Duration::from_secs(600)).loader(move |product: usize, _| {
            let store = source.clone();
            async move { store.get(&format!("price/{product}")).await }
        });
        Self { prices, store, bug }
    }

    pub(crate) fn add_to(&self, node: NodeBuilder) -> NodeBuilder {
        let orders = Orders { store: self.store.clone(), bug: self.bug };
        node.cache(&self.prices).actor(move || orders.clone())
    }

    /// Raises a price by one, and returns it.
    pub(crate) async fn raise_price(&self, product: usize) -> anyhow::Result<u64> {
        let key = format!("price/{product}");
        let row = self.store.row::<u64>(&key).await?;
        let price = row.value.unwrap_or(0) + 1;
        if self.bug == Some(Bug::InvalidatesBeforeCommit) {
            self.prices.invalidate(&product).await?;
            self.store.put_if(&key, row.version, &price).await?;
        } else {
            let store = self.store.clone();
            let write = async move { store.put_if(&key, row.version, &price).await };
            let written = self.prices.invalidate_after(&[product], write).await?;
            written.write?;
            written.invalidation?;
        }
        Ok(price)
    }

    /// Adds money to a wallet. The caller may repeat a failed deposit with the same `id`.
    pub(crate) async fn deposit(&self, customer: usize, id: u64, amount: u64) -> anyhow::Result<()> {
        let key = format!("wallet/{customer}");
        let row = self.store.row::<Wallet>(&key).await?;
        let mut wallet = row.value.unwrap_or_default();
        let is_new = wallet.deposits.insert(id, amount).is_none();
        if is_new || self.bug == Some(Bug::RepeatsDeposit) {
            wallet.balance += amount;
            self.store.put_if(&key, row.version, &wallet).await?;
        }
        Ok(())
    }
}

/// Places the order `id`, if there is one, and returns all orders of the customer.
pub(crate) async fn orders(client: &Client, customer: usize, id: Option<u64>) -> anyhow::Result<BTreeSet<u64>> {
    Ok(client.actor::<Orders>(&Key::new(format!("orders/{customer}"))?).ask(id).await?)
}

#[derive(Clone)]
struct Orders {
    store: Store,
    bug: Option<Bug>,
}

struct Place(Option<u64>, RpcReplyPort<BTreeSet<u64>>);

impl ractor::Message for Place {}

impl Actor for Orders {
    type Msg = Place;
    type State = (Key, BTreeSet<u64>);
    type Arguments = Activation<BTreeSet<u64>>;

    async fn pre_start(&self, _: ActorRef<Place>, start: Self::Arguments) -> Result<Self::State, ActorProcessingErr> {
        Ok((start.key, start.memory.unwrap_or_default()))
    }

    async fn handle(
        &self,
        _: ActorRef<Place>,
        Place(id, reply): Place,
        (key, orders): &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        if self.bug != Some(Bug::KeepsOrderInMemory) {
            if let Some(id) = id {
                self.store.put(&format!("{key}/{id}"), &id).await?;
            }
            // During a partition, another instance takes orders too.
            orders.extend(self.store.list::<u64>(&format!("{key}/")).await?.into_values());
        }
        orders.extend(id);
        tracing::debug!(%key, orders = orders.len(), "listed the orders");
        let _ = reply.send(orders.clone());
        Ok(())
    }
}

impl KeyActor for Orders {
    type Request = Option<u64>;
    type Reply = BTreeSet<u64>;
    type Memory = BTreeSet<u64>;
    const NAME: &'static str = "orders";

    fn message(id: Option<u64>, reply: RpcReplyPort<Self::Reply>) -> Place {
        Place(id, reply)
    }

    fn hand_over(reply: RpcReplyPort<Self::Memory>) -> Option<Place> {
        Some(Place(None, reply))
    }
}
