//! Which node hosts a durable actor, what it keeps in memory, and what it refuses to acknowledge.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use datad_gossip::{
    Client, Durable, DurableError,
    durable_actors::{Context, MemoryStore, SaveError, StateId, Store, Stored},
    provider::{BoxError, Bytes, async_trait},
    testing::Cluster,
};
use futures::future::join_all;
use serde::{Deserialize, Serialize};

use crate::{
    common::{eventually, name},
    counter::patient,
    durable::host,
    logs::Warnings,
};

/// Replies with its count, and with the number of its node.
#[derive(Default, Serialize, Deserialize)]
struct Counter<const IDLE_BYTES: u64 = { 1 << 30 }>(u64);

struct NodeNumber(usize);

impl<const IDLE_BYTES: u64> Durable for Counter<IDLE_BYTES> {
    const NAME: &str = "counter";
    const IDLE_BYTES_MAX: u64 = IDLE_BYTES;
    type Id = u64;
    type Request = u64;
    type Reply = (u64, Option<usize>);

    async fn handle(&mut self, amount: u64, context: &Context) -> anyhow::Result<Self::Reply> {
        self.0 += amount;
        Ok((self.0, context.resource::<NodeNumber>().ok().map(|number| number.0)))
    }
}

/// One node's way to a database, in which the row 13 cannot be read.
#[derive(Default)]
struct Connection {
    database: Mutex<MemoryStore>,
    is_down: AtomicBool,
    is_read_only: AtomicBool,
    loads: AtomicU64,
}

impl Connection {
    fn to(database: &MemoryStore) -> Arc<Self> {
        Arc::new(Self { database: database.clone().into(), ..Self::default() })
    }

    fn open(&self) -> Result<MemoryStore, BoxError> {
        if self.is_down.load(SeqCst) {
            Err("connection refused".into())
        } else {
            Ok(self.database.lock().unwrap().clone())
        }
    }
}

#[async_trait]
impl Store for Connection {
    async fn load(&self, id: &StateId) -> Result<Stored, BoxError> {
        self.loads.fetch_add(id.id.parse::<u64>().is_ok().into(), SeqCst);
        if id.id == "13" {
            return Err("invalid page".into());
        }
        self.open()?.load(id).await
    }

    async fn save(&self, id: &StateId, expected: u64, state: Bytes) -> Result<u64, SaveError> {
        if self.is_read_only.load(SeqCst) {
            return Err(SaveError::NotApplied("read-only".into()));
        }
        self.open().map_err(SaveError::NotApplied)?.save(id, expected, state).await
    }

    async fn delete(&self, _: &StateId, _: u64) -> Result<u64, SaveError> {
        unreachable!("no counter is deleted")
    }

    async fn identity(&self) -> Result<Option<String>, BoxError> {
        self.open()?.identity().await
    }
}

async fn cluster(nodes: usize, connections: &[Arc<Connection>]) -> Cluster {
    let connections = connections.to_vec();
    let setup = move |number: usize, node: datad_gossip::NodeBuilder| {
        node.durable::<Counter>(connections[number].clone()).resource(NodeNumber(number))
    };
    Cluster::with_config(nodes, patient(), setup).await.unwrap()
}

/// Increments 40 counters, and returns their hosts. A failure counts as `None`.
async fn hosts(client: &Client) -> Vec<Option<usize>> {
    let increment = async |id| client.durable::<Counter>(&id).ask(1).await.ok().and_then(|(_, host)| host);
    let mut hosts = join_all((100..140).map(increment)).await;
    hosts.sort_unstable();
    hosts.dedup();
    hosts
}

async fn has_finding(client: &Client, kind: &str) -> bool {
    client.check().await.iter().any(|finding| finding.kind == kind)
}

#[tokio::test]
async fn a_node_hosts_only_while_its_store_works_and_the_last_one_stays() {
    let database = MemoryStore::default();
    let connections = [(); 2].map(|()| Connection::to(&database));
    let cluster = cluster(2, &connections).await;
    let client = cluster.client(0);
    let error = client.durable::<Counter>(&13).ask(1).await.unwrap_err();
    assert!(matches!(&error, DurableError::NotApplied(text) if text.contains("invalid page")), "{error}");
    assert_eq!(hosts(&client).await, [Some(0), Some(1)], "one bad row moves nothing");

    connections[1].is_read_only.store(true, SeqCst);
    eventually("the other node takes over", || async { hosts(&client).await == [Some(0)] }).await;
    eventually("doctor knows", || has_finding(&client, "store_failing")).await;

    connections[0].is_down.store(true, SeqCst);
    for _ in 0..2 {
        assert!(matches!(client.durable::<Counter>(&1).ask(1).await, Err(DurableError::NotApplied(_))));
    }
    connections[0].is_down.store(false, SeqCst);
    connections[1].is_read_only.store(false, SeqCst);
    eventually("both host again", || async { hosts(&client).await == [Some(0), Some(1)] }).await;
    eventually("doctor knows", || async { !has_finding(&client, "store_failing").await }).await;
}

#[tokio::test]
async fn new_nodes_with_another_store_do_not_host() {
    let warnings = Warnings::collect();
    let other = MemoryStore::default();
    let mut cluster = cluster(1, &[Arc::default(), Connection::to(&other), Connection::to(&other)]).await;
    let first = cluster.client(0);
    assert_eq!(hosts(&first).await, [Some(0)]);
    for number in 1..=2 {
        cluster.add().await.unwrap();
        eventually("it says why", || async { warnings.count("its store differs") == number }).await;
    }
    assert_eq!(hosts(&cluster.client(2)).await, [Some(0)]);
    assert_eq!(first.durable::<Counter>(&100).ask(0).await, Ok((2, Some(0))));
    eventually("doctor knows", || has_finding(&first, "store_differs")).await;
    assert!(first.is_ready() && !cluster.client(1).is_ready());
}

#[tokio::test]
async fn a_rejected_store_takes_over_only_by_the_setting_that_names_the_old_one() {
    let [old, new] = [(); 2].map(|()| MemoryStore::default());
    let replaced = Arc::new(Mutex::new(None));
    let setting = replaced.clone();
    let setup = move |number: usize, node: datad_gossip::NodeBuilder| {
        let node = node.durable::<Counter>(if number == 0 { old.clone() } else { new.clone() });
        setting.lock().unwrap().iter().copied().fold(node, datad_gossip::NodeBuilder::replaces_store)
    };
    let mut cluster = Cluster::start(1, setup).await.unwrap();
    cluster.client(0).durable::<Counter>(&1).ask(100).await.unwrap();
    cluster.add().await.unwrap();
    cluster.stop(0).await;
    cluster.add().await.unwrap();
    cluster.stop(1).await;
    let read = tokio::time::timeout(Duration::from_secs(1), cluster.client(2).durable::<Counter>(&1).ask(0)).await;
    assert!(read.is_err() && !cluster.client(2).is_ready(), "{read:?}");
    cluster.restart(0).await.unwrap();
    assert_eq!(cluster.client(2).durable::<Counter>(&1).ask(0).await, Ok((100, None)));

    let findings = cluster.client(0).check().await;
    let message = &findings.iter().find(|finding| finding.kind == "store_differs").unwrap().message;
    *replaced.lock().unwrap() = u64::from_str_radix(message.rsplit(' ').next().unwrap(), 16).ok();
    cluster.restart(2).await.unwrap();
    cluster.node(2).ready().await.unwrap();
    assert_eq!(cluster.client(2).durable::<Counter>(&1).ask(0).await, Ok((100, None)));
    cluster.stop(0).await;
    assert_eq!(cluster.client(2).durable::<Counter>(&1).ask(0).await, Ok((0, None)));
}

#[tokio::test]
async fn a_switch_behind_the_common_address_blocks_no_rollout_but_a_store_that_has_never_worked_does() {
    let database = MemoryStore::default();
    let connections = [(); 3].map(|()| Connection::to(&database));
    let mut cluster = cluster(2, &connections).await;
    assert_eq!(hosts(&cluster.client(0)).await, [Some(0), Some(1)]);
    let restored = MemoryStore::default();
    connections.iter().for_each(|connection| *connection.database.lock().unwrap() = restored.clone());
    connections[2].is_down.store(true, SeqCst);
    cluster.add().await.unwrap();
    let client = cluster.client(0);
    eventually("doctor knows", || has_finding(&client, "store_failing")).await;
    assert!(!cluster.client(2).is_ready());
    connections[2].is_down.store(false, SeqCst);
    eventually("all are ready", || async { cluster.clients().iter().all(Client::is_ready) }).await;
    eventually("all host", || async { hosts(&client).await == [Some(0), Some(1), Some(2)] }).await;
}

#[tokio::test]
async fn a_store_that_has_gone_back_is_reported() {
    let connection = Arc::<Connection>::default();
    let cluster = host::<Counter>(connection.clone()).await;
    let counter = cluster.client(0).durable::<Counter>(&1);
    let id = StateId { actor: "counter", id: "1".into() };
    let standby = MemoryStore::default();
    counter.ask(1).await.unwrap();
    standby.save(&id, 0, connection.load(&id).await.unwrap().state.unwrap()).await.unwrap();
    counter.ask(1).await.unwrap();
    *connection.database.lock().unwrap() = standby;
    assert_eq!(counter.ask(0).await, Ok((1, None)));
    assert_eq!(cluster.client(0).actor_state_losses(), 1);
}

#[test]
fn idle_actors_are_small_and_bounded() {
    type Bounded = Counter<1_000_000>;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let cluster = runtime.block_on(host::<Bounded>(MemoryStore::default()));
    let read = |ids: std::ops::Range<u64>| {
        let reads = async {
            for id in ids {
                cluster.client(0).durable::<Bounded>(&id).ask(0).await.unwrap();
            }
        };
        allocation_counter::measure(|| runtime.block_on(reads)).bytes_current
    };
    let first = read(1_000..2_000);
    assert!(first < 1_000 * 1_024, "{first}");
    let all = first + read(2_000..8_000);
    assert!(all < 1_500_000, "{all}");
    runtime.block_on(async { drop(cluster) });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_restart_fails_no_call_and_starts_no_idle_actor() {
    let database = MemoryStore::default();
    let connections = [(); 3].map(|()| Connection::to(&database));
    let mut cluster = cluster(3, &connections).await;
    let observer = cluster.builder(name("observer")).join().await.unwrap();
    let loads = || connections.iter().map(|connection| connection.loads.swap(0, SeqCst)).sum::<u64>();
    join_all((1_000..1_300).map(async |id| observer.durable::<Counter>(&id).ask(1).await.unwrap())).await;
    loads();
    cluster.restart(0).await.unwrap();
    assert_eq!(loads(), 0);

    let count = async |id| {
        for expected in 1.. {
            assert_eq!(observer.durable::<Counter>(&id).ask(1).await.map(|(count, _)| count), Ok(expected));
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let roll = async {
        for number in 0..3 {
            cluster.restart(number).await.unwrap();
        }
    };
    tokio::select! {
        _ = join_all((0..12).map(count)) => {}
        () = roll => {}
    }
}

/// A later release of an application, whose request and state have a field more.
#[derive(Default, Serialize, Deserialize)]
struct Order<const VERSION: u16, T> {
    tickets: u64,
    #[serde(flatten)]
    more: T,
}

#[derive(Default, Serialize, Deserialize)]
struct Old {}

#[derive(Default, Serialize, Deserialize)]
struct New {
    coupon: Option<String>,
}

impl<const VERSION: u16, T: datad_gossip::Cacheable + Default> Durable for Order<VERSION, T> {
    const NAME: &str = "order";
    const VERSION: u16 = VERSION;
    type Id = u64;
    type Request = Self;
    type Reply = u64;

    async fn handle(&mut self, request: Self, _: &Context) -> anyhow::Result<u64> {
        self.tickets += request.tickets;
        self.more = request.more;
        Ok(self.tickets)
    }
}

fn order<const VERSION: u16>(coupon: Option<&str>) -> Order<VERSION, New> {
    Order { tickets: 1, more: New { coupon: coupon.map(str::to_owned) } }
}

#[tokio::test]
async fn an_old_host_refuses_a_field_that_it_would_drop() {
    let cluster = host::<Order<1, Old>>(MemoryStore::default()).await;
    let client = cluster.client(0);
    let error = client.durable::<Order<2, New>>(&1).ask(order(Some("half"))).await.unwrap_err();
    assert!(matches!(&error, DurableError::NotApplied(text) if text.contains("coupon")), "{error}");
    assert_eq!(client.durable::<Order<2, New>>(&1).ask(order(None)).await, Ok(1));
    let error = client.durable::<Order<1, New>>(&1).ask_once("key", order(Some("half"))).await.unwrap_err();
    assert!(matches!(&error, DurableError::NotApplied(text) if text.contains("`coupon`")), "{error}");
    assert_eq!(client.durable::<Order<1, New>>(&1).ask_once("key", order(None)).await, Ok(2));
}

#[tokio::test]
async fn only_a_field_that_was_set_forbids_a_rollback() {
    let store = MemoryStore::default();
    let (new, old) = tokio::join!(host::<Order<1, New>>(store.clone()), host::<Order<1, Old>>(store.clone()));
    for (id, coupon) in [(1, None), (2, Some("half"))] {
        new.client(0).durable::<Order<1, New>>(&id).ask(order(coupon)).await.unwrap();
        let result = old.client(0).durable::<Order<1, Old>>(&id).ask(Order::default()).await;
        assert_eq!(result.is_ok(), coupon.is_none(), "{result:?}");
    }
}
