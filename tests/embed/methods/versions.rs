//! Two versions of a durable type, side by side and one after the other.

use std::time::Duration;

use datad_gossip::{
    CallError::{Handler, NotApplied, Refused},
    Durable,
    durable_actors::MemoryStore,
};

use super::retried;
use crate::{common::eventually, durable::host};

mod old {
    use datad_gossip::durable;

    #[derive(Default, serde::Serialize, serde::Deserialize)]
    pub(super) struct Stock(pub(super) i64);

    #[durable(name = "stock", id = ())]
    impl Stock {
        pub(super) async fn add(&mut self, count: i64) -> i64 {
            self.0 += count;
            self.0
        }

        pub(super) async fn take(&mut self, count: i64) -> i64 {
            self.0 -= count;
            self.0
        }

        pub(super) async fn reserve(&self) -> Result<(), u8> {
            Err(1)
        }
    }
}

mod new {
    use std::time::Duration;

    use datad_gossip::{durable, durable_actors::OldState};

    #[derive(Default, serde::Serialize, serde::Deserialize)]
    pub(super) struct Stock {
        items: i64,
    }

    #[durable(name = "stock", id = ())]
    impl Stock {
        const VERSION: u16 = 2;
        const IDLE: Duration = Duration::from_secs(7);
        const CONCURRENT_HANDLERS_MAX: Option<usize> = Some(3);

        fn migrate(old: &OldState) -> anyhow::Result<Self> {
            Ok(Self { items: old.decode()? })
        }

        pub(super) async fn version(&self) -> u16 {
            Self::VERSION
        }

        pub(super) async fn reserve(&self) -> Result<(), String> {
            Err("sold out".to_owned())
        }

        pub(super) async fn take(&mut self, count: i64) -> Result<i64, String> {
            self.items -= count;
            if self.items < 0 { Err("sold out".to_owned()) } else { Ok(self.items) }
        }

        #[stored_as = "add"]
        pub(super) async fn restock(
            &mut self,
            extra: Option<i64>,
            #[stored_as = "count"] items: i64,
            #[serde(default)] samples: i64,
        ) -> i64 {
            self.items += items + samples + extra.unwrap_or(0);
            self.items
        }
    }
}

#[tokio::test]
async fn constants_and_migrate_are_passed_on_and_stored_names_survive_a_rename() {
    assert_eq!(<new::Stock as Durable>::IDLE, Duration::from_secs(7));
    assert_eq!(<new::Stock as Durable>::CONCURRENT_HANDLERS_MAX, Some(3));
    let store = MemoryStore::default();
    let before = host::<old::Stock>(store.clone()).await;
    assert_eq!(old::Stock::at(&before.client(0), &()).add(5).once("key").await, Ok(5));
    let unknown = new::Stock::at(&before.client(0), &()).version().await;
    assert!(matches!(&unknown, Err(NotApplied(error)) if error.contains("version")), "{unknown:?}");
    drop(before);

    let after = host::<new::Stock>(store).await;
    let stock = new::Stock::at(&after.client(0), &());
    assert_eq!(stock.restock(None, 5, 0).once("key").await, Ok(5));
    assert_eq!(old::Stock::at(&after.client(0), &()).add(1).await, Ok(6));
    assert_eq!(stock.restock(Some(1), 2, 3).await, Ok(12));
    assert_eq!(stock.version().await, Ok(2));
}

#[tokio::test]
async fn a_refusal_that_the_caller_cannot_decode_is_an_error_of_the_handler() {
    let store = MemoryStore::default();
    let upgraded = host::<new::Stock>(store.clone()).await;
    let stock = old::Stock::at(&upgraded.client(0), &());
    assert_eq!(stock.take(0).await, Ok(0));
    assert!(matches!(stock.take(1).once("key").await, Err(Handler(error)) if error.contains("sold out")));
    assert!(matches!(stock.reserve().await, Err(Handler(error)) if error.contains("sold out")));
    drop(upgraded);

    // This host repeats a refusal that its own version of the method does not have.
    let rolled_back = host::<old::Stock>(store).await;
    let client = rolled_back.client(0);
    assert!(matches!(old::Stock::at(&client, &()).take(1).once("key").await, Err(Handler(_))));
    assert_eq!(new::Stock::at(&client, &()).take(1).once("key").await, Err(Refused("sold out".to_owned())));
}

/// Sends the old version's `take` to whichever version runs.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Customer;

#[datad_gossip::durable(name = "customer", id = ())]
impl Customer {
    async fn order(&self, context: &datad_gossip::durable_actors::Context) -> anyhow::Result<()> {
        Ok(context.to::<old::Stock>(&()).take(3)?)
    }
}

#[tokio::test]
async fn a_message_to_a_method_that_has_gained_a_refusal_is_retried() {
    let store = MemoryStore::default();
    let cluster =
        super::start(1, move |node| node.durable::<new::Stock>(store.clone()).durable::<Customer>(store.clone())).await;
    let client = cluster.client(0);
    Customer::at(&client, &()).order().await.unwrap();
    let error = retried::<new::Stock>(&client).await.error.unwrap();
    assert!(error.contains(r#"has refused with "sold out""#), "{error}");
    let stock = new::Stock::at(&client, &());
    assert_eq!(stock.restock(None, 10, 0).await, Ok(10));
    eventually("the retry succeeds", || async { stock.take(0).await == Ok(7) }).await;
}
