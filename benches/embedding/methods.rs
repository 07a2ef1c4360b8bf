//! The same actor with a trait and with an attribute. A feature selects each of the four kinds, and `many` makes nine types of it. With
//! all four kinds, it compares their calls.
#![allow(unused, reason = "each set of features uses only some of the types")]

use std::time::{Duration, Instant};

use datad_gossip::{
    Activation, Client, Durable, KeyActor, NodeBuilder, actor,
    config::NodeConfig,
    durable,
    durable_actors::{Context, MemoryStore},
    key::Key,
    ractor::{self, Actor, ActorProcessingErr, ActorRef, RpcReplyPort},
    testing::Cluster,
};
use serde::{Deserialize, Serialize};

macro_rules! state {
    () => {
        use crate::*;

        #[derive(Clone, Default, Serialize, Deserialize)]
        pub struct State {
            name: String,
            count: u64,
        }
    };
}

macro_rules! request {
    () => {
        #[derive(Serialize, Deserialize)]
        pub enum Request {
            Add { amount: u64 },
            Rename { name: String },
        }

        impl State {
            fn apply(&mut self, request: Request) -> Self {
                match request {
                    Request::Add { amount } => self.count += amount,
                    Request::Rename { name } => self.name = name,
                }
                self.clone()
            }
        }
    };
}

macro_rules! methods {
    ($attribute:ident) => {
        #[$attribute(name = NAME, id = u64)]
        impl State {
            async fn add(&mut self, amount: u64) -> Self {
                self.count += amount;
                self.clone()
            }

            async fn rename(&mut self, name: String) -> Self {
                self.name = name;
                self.clone()
            }
        }

        pub async fn call(client: &Client, id: u64) -> bool {
            State::at(client, &id).add(1).await.is_ok()
        }
    };
}

macro_rules! kinds {
    ($name:ident) => {
        #[cfg(feature = "actor_trait")]
        pub mod actor_trait {
            state!();
            request!();

            struct Counter;

            enum Mail {
                Request(Request, RpcReplyPort<State>),
                HandOver(RpcReplyPort<State>),
            }

            impl ractor::Message for Mail {}

            impl Actor for Counter {
                type Msg = Mail;
                type State = State;
                type Arguments = Activation<State>;

                async fn pre_start(
                    &self,
                    _: ActorRef<Mail>,
                    start: Self::Arguments,
                ) -> Result<State, ActorProcessingErr> {
                    Ok(start.memory.unwrap_or_default())
                }

                async fn handle(
                    &self,
                    _: ActorRef<Mail>,
                    mail: Mail,
                    state: &mut State,
                ) -> Result<(), ActorProcessingErr> {
                    let _ = match mail {
                        Mail::Request(request, port) => port.send(state.apply(request)),
                        Mail::HandOver(port) => port.send(state.clone()),
                    };
                    Ok(())
                }
            }

            impl KeyActor for Counter {
                type Request = Request;
                type Reply = State;
                type Memory = State;
                const NAME: &str = concat!("actor-trait-", stringify!($name));

                fn message(request: Request, port: RpcReplyPort<State>) -> Mail {
                    Mail::Request(request, port)
                }

                fn hand_over(port: RpcReplyPort<State>) -> Option<Mail> {
                    Some(Mail::HandOver(port))
                }
            }

            pub fn register(node: NodeBuilder, _: &MemoryStore) -> NodeBuilder {
                node.actor(|| Counter)
            }

            pub async fn call(client: &Client, id: u64) -> bool {
                let key = Key::new(id.to_string()).unwrap();
                client.actor::<Counter>(&key).ask(Request::Add { amount: 1 }).await.is_ok()
            }
        }

        #[cfg(feature = "actor_methods")]
        pub mod actor_methods {
            state!();
            methods!(actor);
            const NAME: &str = concat!("actor-methods-", stringify!($name));

            pub fn register(node: NodeBuilder, _: &MemoryStore) -> NodeBuilder {
                node.in_memory::<State>()
            }
        }

        #[cfg(feature = "durable_trait")]
        pub mod durable_trait {
            state!();
            request!();

            impl Durable for State {
                const NAME: &str = concat!("durable-trait-", stringify!($name));
                type Id = u64;
                type Request = Request;
                type Reply = Self;

                async fn handle(&mut self, request: Request, _: &Context) -> anyhow::Result<Self> {
                    Ok(self.apply(request))
                }
            }

            pub fn register(node: NodeBuilder, store: &MemoryStore) -> NodeBuilder {
                node.durable::<State>(store.clone())
            }

            pub async fn call(client: &Client, id: u64) -> bool {
                client.durable::<State>(&id).ask(Request::Add { amount: 1 }).await.is_ok()
            }
        }

        #[cfg(feature = "durable_methods")]
        pub mod durable_methods {
            state!();
            methods!(durable);
            const NAME: &str = concat!("durable-methods-", stringify!($name));

            pub fn register(node: NodeBuilder, store: &MemoryStore) -> NodeBuilder {
                node.durable::<State>(store.clone())
            }
        }
    };
}

macro_rules! types {
    ($($name:ident)*) => {
        $(mod $name { kinds!($name); })*

        fn register(node: NodeBuilder, store: &MemoryStore) -> NodeBuilder {
            $(
                #[cfg(feature = "actor_trait")]
                let node = $name::actor_trait::register(node, store);
                #[cfg(feature = "actor_methods")]
                let node = $name::actor_methods::register(node, store);
                #[cfg(feature = "durable_trait")]
                let node = $name::durable_trait::register(node, store);
                #[cfg(feature = "durable_methods")]
                let node = $name::durable_methods::register(node, store);
            )*
            node
        }

        async fn call_all(client: &Client) {
            $(
                #[cfg(feature = "actor_trait")]
                assert!($name::actor_trait::call(client, 0).await);
                #[cfg(feature = "actor_methods")]
                assert!($name::actor_methods::call(client, 0).await);
                #[cfg(feature = "durable_trait")]
                assert!($name::durable_trait::call(client, 0).await);
                #[cfg(feature = "durable_methods")]
                assert!($name::durable_methods::call(client, 0).await);
            )*
        }
    };
}

#[cfg(not(feature = "many"))]
types!(a);
#[cfg(feature = "many")]
types!(a b c d e f g h i);

/// Prints the median ratio of rounds that alternate for five seconds.
async fn compare(
    name: &str,
    client: &Client,
    by_trait: impl AsyncFn(&Client, u64) -> bool,
    by_method: impl AsyncFn(&Client, u64) -> bool,
) {
    let mut ratios = Vec::new();
    let end = Instant::now() + Duration::from_secs(5);
    while Instant::now() < end {
        let trait_time = round(client, &by_trait).await;
        let method_time = round(client, &by_method).await;
        ratios.push(method_time.div_duration_f64(trait_time));
    }
    ratios.sort_by(f64::total_cmp);
    println!("{name}: a method takes {:.3} times as long as the trait", ratios[ratios.len() / 2]);
}

async fn round(client: &Client, call: &impl AsyncFn(&Client, u64) -> bool) -> Duration {
    let start = Instant::now();
    for id in 0..100 {
        assert!(call(client, id).await);
    }
    start.elapsed()
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    for nodes in [1, 3] {
        let store = MemoryStore::default();
        let cluster = Cluster::with_config(nodes, NodeConfig::default(), move |_, node| register(node, &store)).await?;
        let client = cluster.client(0);
        call_all(&client).await;
        #[cfg(all(feature = "actor_trait", feature = "actor_methods"))]
        compare(&format!("{nodes} nodes, in memory"), &client, a::actor_trait::call, a::actor_methods::call).await;
        #[cfg(all(feature = "durable_trait", feature = "durable_methods"))]
        compare(&format!("{nodes} nodes, durable"), &client, a::durable_trait::call, a::durable_methods::call).await;
    }
    Ok(())
}
