//! The bytes that methods leave in a store. Every later release must read them, so never change these.

use std::time::Duration;

use datad_gossip::{
    CallError::Refused,
    Durable, durable,
    durable_actors::{Context, MemoryStore, MessageStore, QueueId, StateId},
};
use serde::{Deserialize, Serialize};

use crate::durable::host;

#[derive(Default, Serialize, Deserialize)]
struct Pinned;

#[durable(name = "pinned", id = u64)]
impl Pinned {
    async fn remind(&self, context: &Context) -> anyhow::Result<()> {
        Ok(context.timer::<Self>("timer", Duration::from_secs(3_600)).r#move(2, "a".to_owned(), None)?)
    }

    async fn r#move(&self, r#type: u8, _note: String, #[stored_as = "old"] new: Option<u8>) -> u8 {
        r#type + new.unwrap_or(0)
    }

    #[stored_as = "former"]
    async fn check(&self, limit: u8) -> Result<u8, (u8, f32)> {
        match limit {
            0 => Ok(7),
            1 => Err((1, 0.5)),
            _ => Err((2, f32::INFINITY)),
        }
    }
}

/// Returns the request and the reply in the record of an idempotency key.
async fn recorded(store: &MemoryStore, key: &str) -> [String; 2] {
    #[derive(Deserialize)]
    struct Outcome {
        request: bytes::Bytes,
        result: Result<bytes::Bytes, String>,
    }
    let id = StateId { actor: Pinned::NAME, id: "1".to_owned() };
    let record = store.outcome(&id, key).await.unwrap().unwrap();
    let outcome: Outcome = ciborium::from_reader(&record[..]).unwrap();
    [outcome.request, outcome.result.unwrap()].map(|bytes| String::from_utf8(bytes.into()).unwrap())
}

#[tokio::test]
async fn outcomes_and_messages_are_pinned() {
    let store = MemoryStore::default();
    let cluster = host::<Pinned>(store.clone()).await;
    let actor = Pinned::at(&cluster.client(0), &1);

    actor.remind().once("a").await.unwrap();
    assert_eq!(recorded(&store, "a").await, [r#"{"remind":{}}"#, r#"{"remind":null}"#]);
    actor.r#move(2, "a".to_owned(), Some(3)).once("b").await.unwrap();
    assert_eq!(recorded(&store, "b").await, [r#"{"move":{"type":2,"note":"a","old":3}}"#, r#"{"move":5}"#]);
    actor.check(0).once("c").await.unwrap();
    assert_eq!(recorded(&store, "c").await, [r#"{"former":{"limit":0}}"#, r#"{"former":7}"#]);
    assert_eq!(actor.check(1).once("d").await, Err(Refused((1, 0.5))));
    assert_eq!(recorded(&store, "d").await[1], r#"{"$error":{"Refused":{"Json":"[1,0.5]"}}}"#);
    assert_eq!(actor.check(2).once("e").await, Err(Refused((2, f32::INFINITY))));
    assert_eq!(recorded(&store, "e").await[1], r#"{"$error":{"Refused":{"Cbor":[0,130,2,249,124,0]}}}"#);

    let start = QueueId { actor: Pinned::NAME, id: String::new(), name: String::new() };
    let (_, timer) = store.pending(&start, 0, 1).await.unwrap().remove(0);
    let pinned = b"\xa3gversion\x01ffieldsX\x18|~\xab\xe6\0\0\0\x01\xe3\xcb\x17\xad\0\0\0\x01\xf4\xc4\x8dH\0\0\0\x01\
                   estateX\x1a\0\xa1dmove\xa3dtype\x02dnoteaacold\xf6";
    assert_eq!(timer.body.escape_ascii().to_string(), pinned.escape_ascii().to_string());
}
