//! A subscription that renews itself every 30 days, and ends if it stays unpaid for two weeks.

use std::time::{Duration, SystemTime};

use datad_gossip::{durable, durable_actors::Context};
use serde::{Deserialize, Serialize};

const DAY: Duration = Duration::from_hours(24);
const PERIOD: Duration = DAY.saturating_mul(30);
const GRACE: Duration = DAY.saturating_mul(14);

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Status {
    #[default]
    Cancelled,
    Active,
    Overdue,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Subscription {
    status: Status,
    price: u32,
    /// Negative while the user owes money.
    balance: i64,
    period_end: Option<SystemTime>,
}

#[durable(name = "subscription", id = i64)]
impl Subscription {
    /// SQL queries see this, as soon as a change is saved.
    #[summary]
    fn summary(&self) -> impl Serialize {
        let ends = self.period_end.map(|time| humantime::format_rfc3339_seconds(time).to_string());
        serde_json::json!({ "status": self.status, "owes": -self.balance, "ends": ends })
    }

    pub(crate) async fn subscribe(&mut self, context: &Context, price: u32) -> anyhow::Result<()> {
        self.price = price;
        self.renew(context, context.now().await?).await
    }

    /// Each period starts when the last one was due to end, so a late timer causes no drift.
    async fn renew(&mut self, context: &Context, start: SystemTime) -> anyhow::Result<()> {
        let end = start + PERIOD;
        self.period_end = Some(end);
        self.balance -= i64::from(self.price);
        context.timer_at::<Self>("renew", end).renew(end)?;
        self.update_status(context)
    }

    pub(crate) async fn pay(&mut self, context: &Context, amount: u32) -> anyhow::Result<()> {
        self.balance += i64::from(amount);
        if self.status == Status::Cancelled { Ok(()) } else { self.update_status(context) }
    }

    pub(crate) async fn cancel(&mut self, context: &Context) {
        self.status = Status::Cancelled;
        context.cancel_timer("renew");
        context.cancel_timer("expire");
    }

    #[cfg(test)]
    async fn account(&self) -> (Status, i64) {
        (self.status, self.balance)
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.period_end.is_some()
    }

    fn update_status(&mut self, context: &Context) -> anyhow::Result<()> {
        if self.balance >= 0 {
            self.status = Status::Active;
            context.cancel_timer("expire");
        } else {
            self.status = Status::Overdue;
            // A partial payment does not extend the deadline.
            context.timer_unless_pending::<Self>("expire", GRACE).cancel()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use datad_gossip::{durable_actors::PreparedMessage, testing::DurableTest};

    use super::*;

    async fn subscribed() -> anyhow::Result<(DurableTest, SubscriptionHandle)> {
        let start = humantime::parse_rfc3339("2030-01-01T00:00:00Z")?;
        let test = DurableTest::start(start, |node, store| node.durable::<Subscription>(store)).await?;
        test.send(&PreparedMessage::to::<Subscription>(&7).subscribe(10)?).await?;
        let subscription = Subscription::at(&test.client(), &7);
        Ok((test, subscription))
    }

    #[tokio::test]
    async fn a_year_has_twelve_renewals() -> anyhow::Result<()> {
        let (test, subscription) = subscribed().await?;
        subscription.pay(200).await?;
        test.advance(DAY * 365).await?;
        assert_eq!(subscription.account().await?, (Status::Active, 200 - 13 * 10));
        Ok(())
    }

    #[tokio::test]
    async fn a_partial_payment_does_not_extend_the_deadline() -> anyhow::Result<()> {
        let (test, subscription) = subscribed().await?;
        test.advance(DAY * 13).await?;
        subscription.pay(4).await?;
        assert_eq!(subscription.account().await?, (Status::Overdue, -6));
        test.advance(DAY).await?;
        assert_eq!(subscription.account().await?, (Status::Cancelled, -6));
        Ok(())
    }
}
