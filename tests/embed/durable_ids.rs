//! Ids whose JSON would lead to another actor.

use std::{collections::HashMap, marker::PhantomData};

use datad_gossip::{
    Durable, DurableError,
    durable_actors::{Context, MemoryStore, WatchError},
};
use futures::StreamExt;
use serde::{Deserialize, Serialize};

use crate::durable::host;

#[derive(Serialize, Deserialize)]
#[serde(bound = "", transparent)]
struct Account<Id, const HAS_CHANGED: bool = false>(u64, #[serde(skip)] PhantomData<fn() -> Id>);

impl<Id, const HAS_CHANGED: bool> Default for Account<Id, HAS_CHANGED> {
    fn default() -> Self {
        Self(0, PhantomData)
    }
}

impl<Id: Serialize + 'static, const HAS_CHANGED: bool> Durable for Account<Id, HAS_CHANGED> {
    const NAME: &str = "account";
    const FORMER_ID_FIELDS: &[&str] = if HAS_CHANGED { &["{tenant,number}"] } else { &[] };
    type Id = Id;
    type Request = u64;
    type Reply = u64;

    async fn handle(&mut self, amount: u64, context: &Context) -> anyhow::Result<u64> {
        if amount == 0 {
            context.send::<Account<Reordered>>(&Reordered { number: 2, tenant: 1 }, 1)?;
        }
        self.0 += amount;
        Ok(self.0)
    }
}

#[derive(Serialize)]
struct Original {
    tenant: u64,
    number: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    region: Option<u8>,
}

#[derive(Serialize)]
struct Reordered {
    number: u64,
    tenant: u64,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Owner {
    User(u64),
    Team(u64),
    Name(String),
}

fn assert_refused(result: Result<u64, DurableError>, cause: &str) {
    assert!(result.as_ref().is_err_and(|error| error.to_string().contains(cause)), "{result:?}");
}

#[tokio::test]
async fn an_id_with_other_fields_is_refused_unless_that_is_declared_or_it_has_a_row() {
    const BOTH: &str = "has the fields {number,tenant}, but the stored ids have {tenant,number}";
    let store = MemoryStore::default();
    let cluster = host::<Account<Original>>(store.clone()).await;
    let original = |region| cluster.client(0).durable::<Account<Original>>(&Original { tenant: 1, number: 2, region });
    assert_eq!(original(None).ask(100).await, Ok(100));
    assert_refused(original(None).ask(0).await, BOTH);
    assert_eq!(original(Some(1)).ask(5).await, Ok(5));

    let id = Reordered { number: 2, tenant: 1 };
    let reordered = cluster.client(0).durable::<Account<Reordered>>(&id);
    assert_refused(reordered.ask(1).await, BOTH);
    assert!(matches!(reordered.watch().next().await, Some(Err(WatchError::Invalid(_)))));

    let store = MemoryStore::default();
    let before = host::<Account<Original>>(store.clone()).await;
    let original = Original { tenant: 1, number: 2, region: None };
    before.client(0).durable::<Account<Original>>(&original).ask(100).await.unwrap();
    assert_eq!(before.client(0).durable::<Account<Reordered, true>>(&id).ask(1).await, Ok(1));
    let after = host::<Account<Reordered>>(store).await;
    for (number, expected) in [(3, 1), (2, 2)] {
        let account = after.client(0).durable::<Account<Reordered>>(&Reordered { number, tenant: 1 });
        assert_eq!(account.ask(1).await, Ok(expected));
    }
}

#[tokio::test]
async fn a_hash_table_and_colliding_variants_are_refused() {
    let cluster = host::<Account<Owner>>(MemoryStore::default()).await;
    let client = cluster.client(0);
    let deposit = async |id| client.durable::<Account<Owner>>(&id).ask(1).await;
    for id in [Owner::User(7), Owner::Team(8), Owner::Name("7".to_owned())] {
        assert_eq!(deposit(id).await, Ok(1));
    }
    assert_refused(deposit(Owner::Team(7)).await, "two variants");
    assert_refused(client.durable::<Account<HashMap<u8, u8>>>(&[(1, 1)].into()).ask(1).await, "hash table");
}
