//! The actors of a ticket shop. Customers top up an account by card, transfer money, and hold and buy seats.

use std::{collections::BTreeSet, time::Duration};

use anyhow::Context as _;
use datad_gossip::{
    NodeBuilder, durable,
    durable_actors::{Context, MessageId, Store},
    provider::async_trait,
};
use serde::{Deserialize, Serialize};

pub(crate) const PRICE: u64 = 30;
/// The account that gets the price of each seat.
pub(crate) const BOX_OFFICE: u64 = 0;

/// What the handlers need of the application.
pub(crate) struct Shop {
    pub(crate) payments: Box<dyn PaymentApi>,
    pub(crate) hold_time: Duration,
}

#[async_trait]
pub(crate) trait PaymentApi: Send + Sync {
    /// Charges the card of `account` once for each `key`, and returns whether it was accepted.
    async fn charge(&self, key: MessageId, account: u64, amount: u64) -> anyhow::Result<bool>;
}

pub(crate) fn register(node: NodeBuilder, store: impl Store + Clone, shop: Shop) -> NodeBuilder {
    node.durable::<Account>(store.clone()).durable::<Seat>(store.clone()).durable::<Card>(store).resource(shop)
}

/// Why the shop does not do what a customer asks for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Refusal {
    Overdrawn { by: u64 },
    SeatTaken,
    SeatNotHeld,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Account {
    balance: u64,
    seats: BTreeSet<u64>,
    declined_charges: u64,
}

#[durable(name = "shop-account", id = u64)]
impl Account {
    pub(crate) async fn balance(&self) -> u64 {
        self.balance
    }

    pub(crate) async fn seats(&self) -> BTreeSet<u64> {
        self.seats.clone()
    }

    pub(crate) async fn top_up(&self, context: &Context, amount: u64) -> anyhow::Result<()> {
        Ok(context.to::<Card>(&context.id()?).charge(amount)?)
    }

    pub(crate) async fn transfer(
        &mut self,
        context: &Context,
        to: u64,
        amount: u64,
    ) -> anyhow::Result<Result<(), Refusal>> {
        if amount > self.balance {
            return Ok(Err(Refusal::Overdrawn { by: amount - self.balance }));
        }
        self.balance -= amount;
        context.to::<Account>(&to).credit(amount)?;
        Ok(Ok(()))
    }

    // The others are messages. They are private, so only this module can send or call them.

    async fn credit(&mut self, amount: u64) {
        self.balance += amount;
    }

    async fn declined(&mut self) {
        self.declined_charges += 1;
    }

    async fn pay(&mut self, context: &Context, seat: u64) -> anyhow::Result<()> {
        // A message has no caller, so its refusal is a message back.
        if self.balance < PRICE {
            return Ok(context.to::<Seat>(&seat).release()?);
        }
        self.balance -= PRICE;
        self.seats.insert(seat);
        context.to::<Account>(&BOX_OFFICE).credit(PRICE)?;
        context.to::<Seat>(&seat).paid(context.id()?)?;
        Ok(())
    }
}

/// Each number is the customer's account.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Seat {
    #[default]
    Free,
    Held(u64),
    Paying(u64),
    Sold(u64),
}

#[durable(name = "shop-seat", id = u64)]
impl Seat {
    pub(crate) async fn status(&self) -> Self {
        *self
    }

    pub(crate) async fn hold(&mut self, context: &Context, customer: u64) -> anyhow::Result<Result<(), Refusal>> {
        if *self != Self::Free {
            return Ok(Err(Refusal::SeatTaken));
        }
        *self = Self::Held(customer);
        context.timer::<Self>("expire", context.resource::<Shop>()?.hold_time).release()?;
        Ok(Ok(()))
    }

    pub(crate) async fn buy(&mut self, context: &Context, customer: u64) -> anyhow::Result<Result<(), Refusal>> {
        if *self != Self::Held(customer) {
            return Ok(Err(Refusal::SeatNotHeld));
        }
        *self = Self::Paying(customer);
        context.cancel_timer("expire");
        context.to::<Account>(&customer).pay(context.id()?)?;
        Ok(Ok(()))
    }

    async fn paid(&mut self, customer: u64) {
        *self = Self::Sold(customer);
    }

    async fn release(&mut self) {
        *self = Self::Free;
    }
}

/// Calls the payment API for one account. It is an actor of its own, so that a slow API does not block the account.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Card;

#[durable(name = "shop-card", id = u64)]
impl Card {
    async fn charge(&self, context: &Context, amount: u64) -> anyhow::Result<()> {
        let account = context.id()?;
        let key = context.message_id().context("a charge must be sent as a message")?;
        if context.resource::<Shop>()?.payments.charge(key, account, amount).await? {
            context.to::<Account>(&account).credit(amount)?;
        } else {
            context.to::<Account>(&account).declined()?;
        }
        Ok(())
    }
}
