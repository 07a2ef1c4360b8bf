//! The actors of a ticket shop. Customers top up an account by card, transfer money, and hold and buy seats.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context as _, ensure};
use datad_gossip::{
    Durable, NodeBuilder,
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

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Account {
    pub(crate) balance: u64,
    pub(crate) seats: BTreeSet<u64>,
    pub(crate) declined_charges: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum AccountRequest {
    Read,
    TopUp(u64),
    Transfer { to: u64, amount: u64 },
    // The others are messages.
    Credit(u64),
    Declined,
    Pay { seat: u64 },
}

impl Durable for Account {
    const NAME: &str = "account";
    type Id = u64;
    type Request = AccountRequest;
    type Reply = Self;

    async fn handle(&mut self, request: AccountRequest, context: &Context) -> anyhow::Result<Self> {
        match request {
            AccountRequest::Read => {}
            AccountRequest::TopUp(amount) => context.send::<Card>(&context.id()?, Charge(amount))?,
            AccountRequest::Transfer { to, amount } => {
                ensure!(self.balance >= amount, "the balance is only {}", self.balance);
                self.balance -= amount;
                context.send::<Account>(&to, AccountRequest::Credit(amount))?;
            }
            AccountRequest::Credit(amount) => self.balance += amount,
            AccountRequest::Declined => self.declined_charges += 1,
            // An error would only be retried, so the refusal is a message back.
            AccountRequest::Pay { seat } if self.balance < PRICE => {
                context.send::<Seat>(&seat, SeatRequest::Release)?
            }
            AccountRequest::Pay { seat } => {
                self.balance -= PRICE;
                self.seats.insert(seat);
                context.send::<Account>(&BOX_OFFICE, AccountRequest::Credit(PRICE))?;
                context.send::<Seat>(&seat, SeatRequest::Paid(context.id()?))?;
            }
        }
        Ok(self.clone())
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

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum SeatRequest {
    Read,
    Hold(u64),
    Buy(u64),
    // The others are messages.
    Paid(u64),
    Release,
}

impl Durable for Seat {
    const NAME: &str = "seat";
    type Id = u64;
    type Request = SeatRequest;
    type Reply = Self;

    async fn handle(&mut self, request: SeatRequest, context: &Context) -> anyhow::Result<Self> {
        match request {
            SeatRequest::Read => {}
            SeatRequest::Hold(customer) => {
                ensure!(*self == Self::Free, "the seat is taken");
                *self = Self::Held(customer);
                context.set_timer::<Self>("expire", context.resource::<Shop>()?.hold_time, SeatRequest::Release)?;
            }
            SeatRequest::Buy(customer) => {
                ensure!(*self == Self::Held(customer), "you do not hold the seat");
                *self = Self::Paying(customer);
                context.cancel_timer("expire");
                context.send::<Account>(&customer, AccountRequest::Pay { seat: context.id()? })?;
            }
            SeatRequest::Paid(customer) => *self = Self::Sold(customer),
            SeatRequest::Release => *self = Self::Free,
        }
        Ok(*self)
    }
}

/// Calls the payment API for one account. It is an actor of its own, so that a slow API does not block the account.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Card;

#[derive(Serialize, Deserialize)]
pub(crate) struct Charge(u64);

impl Durable for Card {
    const NAME: &str = "card";
    type Id = u64;
    type Request = Charge;
    type Reply = ();

    async fn handle(&mut self, Charge(amount): Charge, context: &Context) -> anyhow::Result<()> {
        let account = context.id()?;
        let key = context.message_id().context("a charge must be sent as a message")?;
        let is_accepted = context.resource::<Shop>()?.payments.charge(key, account, amount).await?;
        let result = if is_accepted { AccountRequest::Credit(amount) } else { AccountRequest::Declined };
        Ok(context.send::<Account>(&account, result)?)
    }
}
