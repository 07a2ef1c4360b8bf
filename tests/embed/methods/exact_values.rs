//! An argument, a reply, a message or a state arrives as it is, or its call fails.

use std::{collections::HashSet, net::Ipv4Addr};

use datad_gossip::{
    CallError::{Handler, NotApplied, Refused},
    actor, durable,
    durable_actors::{Context, MemoryStore, OldState},
    testing::Cluster,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::start;
use crate::{common::eventually, counter::patient, durable::host};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Payment {
    Open { cents: u64 },
    Refunded { cents: u64, reason: String },
}

fn refunded() -> Payment {
    Payment::Refunded { cents: 5, reason: "late".into() }
}

#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
struct Comment {
    replies: Vec<Self>,
}

fn thread(comments: usize) -> Comment {
    (1..comments).fold(Comment::default(), |inner, _| Comment { replies: vec![inner] })
}

#[derive(Default, Serialize, Deserialize)]
struct User {
    phone: Option<String>,
    payment: Option<Payment>,
    extra: Option<Value>,
    tags: HashSet<u8>,
    comment: Comment,
}

#[durable(name = "user", id = ())]
impl User {
    #[allow(clippy::option_option)]
    async fn patch(&mut self, phone: Option<Option<String>>) -> Option<String> {
        if let Some(phone) = phone {
            self.phone = phone;
        }
        self.phone.clone()
    }

    async fn erase(&mut self) -> Option<()> {
        self.phone.take().map(drop)
    }

    async fn refund(&mut self) {
        self.phone = None;
        self.payment = Some(refunded());
    }

    async fn erase_later(&self, context: &Context) -> anyhow::Result<()> {
        Ok(context.to::<Self>(&()).patch(Some(None))?)
    }

    async fn store(&mut self, extra: Option<Value>) {
        self.extra = extra.or(Some(Value::Null));
        self.phone = Some("stored".into());
    }

    async fn store_later(&self, context: &Context) -> anyhow::Result<()> {
        Ok(context.to::<Self>(&()).store(Some(Value::Null))?)
    }

    async fn tag(&mut self, count: u8) -> Result<(), String> {
        self.tags.extend(0..count);
        if count > 100 { Err("too many".into()) } else { Ok(()) }
    }

    async fn comment(&mut self, comment: Comment) -> Comment {
        std::mem::replace(&mut self.comment, comment)
    }
}

#[tokio::test]
async fn a_call_that_would_change_a_value_fails_and_is_undone() {
    let cluster = host::<User>(MemoryStore::default()).await;
    let user = User::at(&cluster.client(0), &());
    user.patch(Some(Some("555".into()))).await.unwrap();
    let argument = user.patch(Some(None)).await;
    assert!(matches!(&argument, Err(NotApplied(text)) if text.contains("`phone`") && text.contains("Some(None)")));
    for reply in [user.erase().await, user.erase().once("key").await] {
        assert!(matches!(&reply, Err(Handler(text)) if text.contains("Option<()>")), "{reply:?}");
    }
    let state = user.refund().await;
    assert!(matches!(&state, Err(Handler(text)) if text.contains("Payment") && text.contains("untagged")), "{state:?}");
    assert!(matches!(user.erase_later().await, Err(Handler(text)) if text.contains("`phone`")));
    assert_eq!(user.patch(None).await, Ok(Some("555".into())));
}

#[tokio::test]
async fn a_json_null_is_no_error() {
    let cluster = host::<User>(MemoryStore::default()).await;
    let user = User::at(&cluster.client(0), &());
    user.store_later().await.unwrap();
    eventually("the message is handled", || async { user.patch(None).await.unwrap().is_some() }).await;
    user.store(Some(Value::Null)).await.unwrap();
}

#[tokio::test]
async fn a_read_after_a_refusal_saves_nothing() {
    let cluster = host::<User>(MemoryStore::default()).await;
    let user = User::at(&cluster.client(0), &());
    user.tag(100).await.unwrap();
    assert_eq!(user.tag(101).await, Err(Refused("too many".into())));
    user.patch(None).await.unwrap();
    assert_eq!(user.inspect().await.unwrap().state.unwrap().version, 1);
}

#[tokio::test]
async fn requests_replies_states_and_inspect_have_one_limit_of_depth() {
    let store = MemoryStore::default();
    let mut cluster = host::<User>(store).await;
    User::at(&cluster.client(0), &()).comment(thread(255)).await.unwrap();
    cluster.restart(0).await.unwrap();
    let user = User::at(&cluster.client(0), &());
    let shown = user.inspect().await.unwrap().state.unwrap().json;
    assert_eq!(shown["comment"], serde_json::to_value(thread(255)).unwrap());
    assert!(matches!(user.comment(thread(256)).await, Err(Handler(text)) if text.contains("512 levels")));
    assert!(matches!(user.comment(thread(300)).await, Err(NotApplied(text)) if text.contains("512 levels")));
    assert_eq!(user.comment(thread(1)).await, Ok(thread(255)));
}

mod old {
    use super::*;

    #[derive(Default, Serialize, Deserialize)]
    pub(super) struct Cart {
        coupon: Option<String>,
        note: Option<String>,
        payment: Option<Payment>,
        comment: Comment,
    }

    #[actor(name = "cart", id = u8)]
    impl Cart {
        pub(super) async fn fill(&mut self, coupon: Option<String>, is_refunded: bool) {
            *self =
                Self { coupon, note: Some("ring".into()), payment: is_refunded.then(refunded), comment: thread(130) };
        }
    }

    #[derive(Default, Serialize, Deserialize)]
    pub(super) struct Order {
        address: Option<Ipv4Addr>,
        key: bytes::Bytes,
        note: String,
    }

    #[durable(name = "order", id = ())]
    impl Order {
        pub(super) async fn place(&mut self) {
            *self = Self { address: Some(Ipv4Addr::LOCALHOST), key: "7".into(), note: "ring".into() };
        }
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Cart {
    voucher: Option<String>,
    #[serde(alias = "note")]
    remark: Option<String>,
    payment: Option<Payment>,
    comment: Comment,
}

#[actor(name = "cart", id = u8)]
impl Cart {
    async fn fill(&mut self, coupon: Option<String>, is_refunded: bool, dry_run: Option<bool>) {
        self.voucher = coupon.filter(|_| !is_refunded && dry_run.is_none());
    }

    async fn read(&self) -> (Option<String>, Comment) {
        (self.remark.clone(), self.comment.clone())
    }
}

#[tokio::test]
async fn an_actor_in_memory_refuses_an_argument_that_its_host_lacks() {
    let cluster = start(1, |node| node.in_memory::<old::Cart>()).await;
    let cart = Cart::at(&cluster.client(0), &1);
    assert_eq!(cart.fill(None, false, None).await, Ok(()));
    let dry_run = cart.fill(None, false, Some(false)).await;
    assert!(matches!(&dry_run, Err(NotApplied(text)) if text.contains("`fill.dry_run`")), "{dry_run:?}");
}

#[tokio::test]
async fn a_state_in_memory_moves_and_what_it_loses_is_reported() {
    // The former host reports values that the encoding changes, and the next host reports fields that it cannot keep.
    for (coupon, is_refunded, losses) in
        [(None, false, [0, 0]), (Some("SALE".into()), false, [0, 1]), (None, true, [1, 1])]
    {
        let setup = |number, node: datad_gossip::NodeBuilder| match number {
            0 => node.in_memory::<old::Cart>(),
            _ => node.in_memory::<Cart>(),
        };
        let mut cluster = Cluster::with_config(1, patient(), setup).await.unwrap();
        let former = cluster.client(0);
        old::Cart::at(&former, &1).fill(coupon, is_refunded).await.unwrap();
        cluster.add().await.unwrap();
        former.set_hosting(false);
        let client = cluster.client(1);
        eventually("it has moved", || async { Cart::at(&client, &1).read().await.is_ok() }).await;
        assert_eq!(Cart::at(&client, &1).read().await, Ok((Some("ring".into()), thread(130))));
        assert_eq!([former.actor_state_losses(), client.actor_state_losses()], losses);
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Order {
    address: Option<Ipv4Addr>,
    key: bytes::Bytes,
    remark: String,
}

#[durable(name = "order", id = ())]
impl Order {
    const VERSION: u16 = 2;

    fn migrate(old: &OldState) -> anyhow::Result<Self> {
        old.decode_renamed(&[("note", "remark")])
    }

    async fn read(&self) -> (Option<Ipv4Addr>, bytes::Bytes, String) {
        (self.address, self.key.clone(), self.remark.clone())
    }
}

#[tokio::test]
async fn migrate_renames_a_field_beside_those_that_json_would_change() {
    let store = MemoryStore::default();
    let before = host::<old::Order>(store.clone()).await;
    old::Order::at(&before.client(0), &()).place().await.unwrap();
    drop(before);
    let after = host::<Order>(store).await;
    assert_eq!(
        Order::at(&after.client(0), &()).read().await,
        Ok((Some(Ipv4Addr::LOCALHOST), "7".into(), "ring".into()))
    );
}
