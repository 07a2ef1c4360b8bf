//! The ticket shop of the guide.

#[path = "../../../examples/tickets/audit.rs"]
mod audit;
#[path = "../../../examples/tickets/shop.rs"]
mod shop;

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use datad_gossip::{durable_actors::MessageId, provider::async_trait};
use datad_sim::{App, Faults, Service};
use shop::{Account, PaymentApi, Seat, Shop};

const BROKEN_CARD: u64 = 99;

type Charges = BTreeMap<MessageId, u64>;

#[async_trait]
impl PaymentApi for Service<Charges> {
    async fn charge(&self, key: MessageId, account: u64, amount: u64) -> anyhow::Result<bool> {
        anyhow::ensure!(account != BROKEN_CARD, "the API fails for this card");
        let is_accepted = amount < 35;
        if is_accepted {
            self.write("charge", move |charges| charges.insert(key, amount)).await?;
        }
        Ok(is_accepted)
    }
}

fn shop(hold_time: Duration) -> App {
    let app = App::new(move |node, env| {
        shop::register(node, env.store(), Shop { payments: Box::new(env.service::<Charges>("payments")), hold_time })
    });
    app.service("payments", Charges::new)
}

fn busy_shop() -> App {
    let hold_time = Duration::from_secs(2);
    shop(hold_time)
        .workload(async |client, env| {
            while env.is_running() {
                env.think(Duration::from_millis(400)).await;
                let _ = audit::visit(&client, env.random(0..u64::MAX)).await;
            }
        })
        .finally(async move |client, env| {
            env.skip_ahead(hold_time);
            env.until_nothing_is_due().await;
            let charged = env.service::<Charges>("payments").peek(|charges| charges.values().sum());
            if audit::check(&client, charged).await.unwrap() > 0 {
                env.reach("a sale");
            }
        })
        .must_reach("a sale")
}

fn idle_shop(hold_time: Duration) -> App {
    shop(hold_time).faults(Faults::Deployments).machines(2).duration(Duration::from_secs(10))
}

#[test]
fn money_and_seats_are_conserved() {
    busy_shop().sweep(1..=2);
}

#[test]
#[ignore = "`tests/long seeds` runs it"]
fn money_and_seats_are_conserved_in_300_seeds() {
    busy_shop().sweep(1..=300);
}

#[test]
#[allow(clippy::disallowed_methods, reason = "the simulator replaces this clock")]
fn a_test_skips_to_a_timer_and_to_the_expiry_of_a_key() {
    let hour = Duration::from_secs(3_600);
    let app = idle_shop(72 * hour).finally(async move |client, env| {
        let began = SystemTime::now();
        let seat = Seat::at(&client, &1);
        for (hours, is_replayed) in [(0, true), (23, true), (2, false)] {
            env.skip_ahead(hours * hour);
            env.until_nothing_is_due().await;
            assert_eq!(seat.hold(1).once("key").await.is_ok(), is_replayed);
        }
        env.skip_ahead(47 * hour);
        env.until_nothing_is_due().await;
        assert_eq!(seat.status().await, Ok(Seat::Free));
        assert!(began.elapsed().unwrap() > 72 * hour);
    });
    assert_eq!(app.run(1).violation, None);
}

#[test]
fn a_message_that_always_fails_is_named() {
    let app = idle_shop(Duration::ZERO).finally(async |client, env| {
        Account::at(&client, &BROKEN_CARD).top_up(1).await.unwrap();
        env.until_nothing_is_due().await;
    });
    let detail = app.run(1).violation.unwrap().detail;
    assert!(detail.contains("shop-card 99") && detail.contains("the API fails for this card"), "{detail}");
}
