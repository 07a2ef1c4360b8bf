//! Actors whose state is in memory.

use std::{cell::Cell, collections::BTreeSet, time::Duration};

use anyhow::Context as _;
use datad_gossip::{
    ActorContext,
    CallError::{Handler, NotApplied, Refused},
    actor, durable,
    durable_actors::MemoryStore,
    methods::InMemory,
};
use futures::future::join_all;
use serde::{Deserialize, Serialize};

use super::start;
use crate::{common::eventually, logs::Warnings};

struct Capacity(usize);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Full;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct RoomId {
    floor: u8,
    name: String,
}

/// Declares the same type under either attribute.
macro_rules! room {
    ($room:ident, $attribute:meta) => {
        #[derive(Default, Serialize, Deserialize)]
        struct $room(Vec<u8>);

        #[$attribute]
        impl $room {
            async fn enter(&mut self, context: &ActorContext, guest: u8) -> anyhow::Result<Result<usize, Full>> {
                self.0.push(guest);
                assert_ne!(guest, 13, "a bug");
                (guest != 0).then_some(()).context("no such guest").context("cannot enter")?;
                Ok(if self.0.len() > context.resource::<Capacity>()?.0 { Err(Full) } else { Ok(self.0.len()) })
            }

            async fn guests(&self) -> Vec<u8> {
                self.0.clone()
            }

            async fn next_door(&self, context: &ActorContext, name: String) -> anyhow::Result<Vec<u8>> {
                let own: RoomId = context.id()?;
                Ok(Self::at(context.client(), &RoomId { name, ..own }).guests().await?)
            }
        }
    };
}

room!(Room, actor(name = "room", id = RoomId));
room!(DurableRoom, durable(name = "durable-room", id = RoomId));

fn id(name: &str) -> RoomId {
    RoomId { floor: 1, name: name.to_owned() }
}

#[tokio::test]
async fn an_error_or_a_refusal_keeps_the_state_and_a_panic_loses_it() {
    let cluster = start(1, |node| node.in_memory::<Room>().resource(Capacity(1))).await;
    let client = cluster.client(0);
    let room = Room::at(&client, &id("a/b"));
    assert_eq!(room.enter(1).await, Ok(1));
    assert_eq!(room.enter(2).await, Err(Refused(Full)));
    assert_eq!(room.enter(0).await, Err(Handler("cannot enter: no such guest".to_owned())));
    assert_eq!(Room::at(&client, &id("c")).next_door("a/b".to_owned()).await, Ok(vec![1, 2, 0]));
    assert!(matches!(room.next_door("a/b".to_owned()).await, Err(Handler(error)) if error.contains("deadlock")));
    assert_eq!(room.inspect().await.unwrap().is_in_memory, Some(true));
    let typed = client.actors("room").inspect(r#"{ "floor": 1, "name": "a/b" }"#).await;
    assert_eq!(typed.unwrap().is_in_memory, Some(true));
    assert_eq!(client.actor_state_losses(), 0);
    #[cfg(feature = "metrics")]
    {
        let metrics = client.metrics().await;
        let errors = metrics.lines().find(|line| line.starts_with("datad_actor_call_errors_total")).unwrap();
        assert!(errors.ends_with(" 2"), "{errors}");
    }

    assert!(matches!(room.enter(13).await, Err(Handler(error)) if error.contains("a bug")));
    assert_eq!(room.guests().await, Ok(Vec::new()));
    assert_eq!(client.actor_state_losses(), 1);

    let invalid = Room::at(&client, &id(&"x".repeat(600)));
    assert!(matches!(invalid.guests().await, Err(NotApplied(error)) if error.contains("the id cannot be used")));
    assert!(invalid.inspect().await.is_err());
}

#[tokio::test]
async fn the_same_methods_are_undone_under_the_other_attribute() {
    let cluster = start(1, |node| node.durable::<DurableRoom>(MemoryStore::default()).resource(Capacity(1))).await;
    let room = DurableRoom::at(&cluster.client(0), &id("a"));
    assert_eq!(room.enter(1).await, Ok(1));
    assert_eq!(room.enter(2).await, Err(Refused(Full)));
    assert_eq!(room.enter(0).await, Err(Handler("cannot enter: no such guest".to_owned())));
    assert_eq!(DurableRoom::at(&cluster.client(0), &id("b")).next_door("a".to_owned()).await, Ok(vec![1]));
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Tags(BTreeSet<u8>);

#[actor(name = "tags", id = u64)]
impl Tags {
    const INSTANCES_MAX: usize = 4;

    fn merge(mut newer: Self, older: Self) -> Option<Self> {
        newer.0.extend(older.0);
        Some(newer)
    }

    async fn insert(&mut self, tag: u8) -> usize {
        assert_ne!(tag, 13, "a bug");
        self.0.insert(tag);
        self.0.len()
    }
}

#[tokio::test]
async fn the_limit_refuses_new_ids_but_takes_every_state_that_is_handed_over() {
    let warnings = Warnings::collect();
    let mut cluster = start(2, |node| node.in_memory::<Tags>()).await;
    let client = cluster.client(0);
    let results = join_all((0..60).map(|id| Tags::at(&client, &id).insert(1))).await;
    let mut started = Vec::new();
    for (id, result) in (0..).zip(results) {
        match result {
            Ok(_) => started.push(id),
            Err(NotApplied(error)) => assert!(error.contains("the limit is 4") && error.contains("tags"), "{error}"),
            Err(error) => panic!("{error}"),
        }
    }
    assert_eq!(started.len(), 8);
    assert_eq!(warnings.count("INSTANCES_MAX"), 2);

    cluster.stop(1).await;
    for id in &started {
        assert_eq!(Tags::at(&client, id).insert(2).await, Ok(2));
    }
    assert_eq!(client.actor_state_losses(), 0);
    assert!(matches!(Tags::at(&client, &99).insert(1).await, Err(NotApplied(_))));

    for id in &started[..5] {
        Tags::at(&client, id).insert(13).await.unwrap_err();
    }
    eventually("there is room again", || async { Tags::at(&client, &99).insert(1).await == Ok(1) }).await;
}

#[test]
fn merge_is_passed_on() {
    assert_eq!(<Tags as InMemory>::merge(Tags([1].into()), Tags([2].into())), Some(Tags([1, 2].into())));
}

/// It is neither serde nor `Sync`.
#[derive(Default)]
struct Scratch(Cell<u8>);

#[actor(name = "scratch", id = u64, hand_over = false)]
impl Scratch {
    async fn count(&mut self) -> u8 {
        *self.0.get_mut() += 1;
        self.0.get()
    }
}

#[tokio::test]
async fn a_state_that_is_not_handed_over_starts_empty_without_a_loss() {
    let mut cluster = start(1, |node| node.in_memory::<Scratch>()).await;
    assert_eq!(Scratch::at(&cluster.client(0), &1).count().await, Ok(1));
    assert_eq!(Scratch::at(&cluster.client(0), &1).count().await, Ok(2));
    cluster.add().await.unwrap();
    cluster.stop(0).await;
    assert_eq!(Scratch::at(&cluster.client(1), &1).count().await, Ok(1));
    assert_eq!(cluster.client(1).actor_state_losses(), 0);
}

#[derive(Default, Serialize, Deserialize)]
struct Brief;

#[actor(name = "brief", id = u64)]
impl Brief {
    const IDLE: Duration = Duration::from_millis(1);
    const INSTANCES_MAX: usize = 1;

    async fn touch(&self) {}
}

#[tokio::test]
async fn an_idle_instance_makes_room() {
    let cluster = start(1, |node| node.in_memory::<Brief>()).await;
    let client = cluster.client(0);
    Brief::at(&client, &1).touch().await.unwrap();
    eventually("another id starts", || async { Brief::at(&client, &2).touch().await.is_ok() }).await;
    assert!(client.actor_idle_stops() > 0);
}
