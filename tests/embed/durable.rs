//! Durable actors and their stores. `datad-sim --app durable` has the faults of nodes.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
};

use datad_gossip::{
    Durable, DurableError,
    durable_actors::{Context, MemoryStore, OldState, SaveError, StateId, Store, Stored},
    provider::{BoxError, Bytes, async_trait},
    testing::{Cluster, store_suite},
};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, RwLock};

use crate::{common::eventually, counter::patient, durable_actor::Sqlite};

/// Only the test of shared saves uses these.
static IS_WAITING: AtomicBool = AtomicBool::new(false);
static RESUME: Notify = Notify::const_new();

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Ledger<const VERSION: u16 = 1, const CONFIRMS: bool = true> {
    entries: Vec<u64>,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    Add(u64),
    Read,
    Panic,
    Delete,
    Wait,
}

impl<const VERSION: u16, const CONFIRMS: bool> Durable for Ledger<VERSION, CONFIRMS> {
    const NAME: &str = "ledger";
    const VERSION: u16 = VERSION;
    const CONFIRM_READS: bool = CONFIRMS;
    type Id = u64;
    type Request = Request;
    type Reply = Vec<u64>;

    async fn handle(&mut self, request: Request, context: &Context) -> anyhow::Result<Vec<u64>> {
        match request {
            Request::Add(entry) => self.entries.push(entry),
            Request::Read => {}
            Request::Panic => {
                self.entries.clear();
                panic!("ledger {}", context.id::<u64>()?);
            }
            Request::Delete => context.delete(),
            Request::Wait => {
                IS_WAITING.store(true, SeqCst);
                RESUME.notified().await;
            }
        }
        Ok(self.entries.clone())
    }

    fn migrate(old: &OldState) -> anyhow::Result<Self> {
        old.decode_lossy()
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Wider {
    entries: Vec<u64>,
    #[serde(default)]
    owner: String,
}

impl Durable for Wider {
    const NAME: &str = "ledger";
    type Id = u64;
    type Request = String;
    type Reply = String;

    async fn handle(&mut self, owner: String, _: &Context) -> anyhow::Result<String> {
        Ok(std::mem::replace(&mut self.owner, owner))
    }
}

#[derive(Default)]
struct Faulty {
    inner: MemoryStore,
    saves: AtomicU64,
    gate: RwLock<()>,
    loses_reply: AtomicBool,
    ignores_version: bool,
}

#[async_trait]
impl Store for Faulty {
    async fn load(&self, id: &StateId) -> Result<Stored, BoxError> {
        self.inner.load(id).await
    }

    async fn save(&self, id: &StateId, expected: u64, state: Bytes) -> Result<u64, SaveError> {
        self.saves.fetch_add(1, SeqCst);
        drop(self.gate.read().await);
        let expected = if self.ignores_version { self.version(id).await.unwrap() } else { expected };
        let version = self.inner.save(id, expected, state).await?;
        if self.loses_reply.swap(false, SeqCst) { Err(SaveError::Unknown("lost".into())) } else { Ok(version) }
    }

    async fn delete(&self, id: &StateId, expected: u64) -> Result<u64, SaveError> {
        self.inner.delete(id, expected).await
    }
}

/// Starts a cluster of one node. Two of them on one store are the sides of a partition.
pub(crate) async fn host<D: Durable>(store: impl Store + Clone) -> Cluster {
    Cluster::with_config(1, patient(), move |_, node| node.durable::<D>(store.clone()).shared_stores(true))
        .await
        .unwrap()
}

async fn ask(cluster: &Cluster, request: Request) -> Result<Vec<u64>, DurableError> {
    cluster.client(0).durable::<Ledger>(&7).ask(request).await
}

#[tokio::test]
async fn the_suite_passes_our_stores_and_fails_a_wrong_one() {
    let folder = tempfile::tempdir().unwrap();
    store_suite(MemoryStore::default()).await.unwrap();
    store_suite(Sqlite::open(&folder.path().join("db")).unwrap()).await.unwrap();
    let error = store_suite(Faulty { ignores_version: true, ..Faulty::default() }).await.unwrap_err();
    assert!(error.to_string().contains("must conflict"), "{error}");
}

#[tokio::test]
async fn calls_share_a_save_that_waits_for_no_later_handler_and_a_failure_undoes_only_itself() {
    let store = Arc::new(Faulty::default());
    let cluster = host::<Ledger>(store.clone()).await;
    ask(&cluster, Request::Read).await.unwrap();
    let closed = store.gate.write().await;
    let calls = async {
        let replies = join_all(
            [Request::Add(1), Request::Add(2), Request::Panic, Request::Add(3)].map(|request| ask(&cluster, request)),
        )
        .await;
        assert_eq!(store.saves.load(SeqCst), 2);
        assert_eq!(replies[2], Err(DurableError::Handler("panicked: ledger 7".into())));
        RESUME.notify_one();
    };
    let open = async {
        eventually("all are handled", || async { IS_WAITING.load(SeqCst) }).await;
        drop(closed);
    };
    let ((), last, ()) = futures::join!(calls, ask(&cluster, Request::Wait), open);
    assert_eq!(last, Ok(vec![1, 2, 3]));
}

#[tokio::test]
async fn a_second_instance_neither_overwrites_nor_reads_an_old_state() {
    let store = Arc::new(Faulty::default());
    let (one, other, lax) = tokio::join!(
        host::<Ledger>(store.clone()),
        host::<Ledger>(store.clone()),
        host::<Ledger<1, false>>(store.clone())
    );
    for cluster in [&one, &other, &lax] {
        assert_eq!(ask(cluster, Request::Read).await, Ok(vec![]));
    }
    store.loses_reply.store(true, SeqCst);
    assert!(matches!(ask(&one, Request::Add(1)).await, Err(DurableError::Unknown(_))));
    assert!(matches!(ask(&other, Request::Add(2)).await, Err(DurableError::NotApplied(_))));
    assert_eq!(ask(&one, Request::Read).await, Ok(vec![1]));
    assert_eq!(ask(&lax, Request::Read).await, Ok(vec![]));
    assert_eq!(ask(&other, Request::Delete).await, Ok(vec![1]));
    assert_eq!(ask(&one, Request::Read).await, Ok(vec![]));
    assert!(
        matches!(ask(&lax, Request::Add(3)).await, Err(DurableError::NotApplied(_))),
        "a deletion has a version too"
    );
}

#[tokio::test]
async fn a_node_does_not_overwrite_fields_versions_or_bytes_that_it_does_not_know() {
    let store = MemoryStore::default();
    let id = StateId { actor: "ledger", id: "7".into() };
    let (old, wider, next) =
        tokio::join!(host::<Ledger>(store.clone()), host::<Wider>(store.clone()), host::<Ledger<2>>(store.clone()));
    let assert_refused = async |reason| {
        let before = store.load(&id).await.unwrap();
        for request in [Request::Read, Request::Add(9), Request::Delete] {
            let error = ask(&old, request).await.unwrap_err();
            assert!(matches!(&error, DurableError::NotApplied(text) if text.contains(reason)), "{error}");
        }
        assert_eq!(store.load(&id).await.unwrap(), before);
    };
    ask(&old, Request::Add(1)).await.unwrap();
    wider.client(0).durable::<Wider>(&7).ask("owner".into()).await.unwrap();
    assert_refused("fields that this type lacks").await;
    assert_eq!(ask(&next, Request::Add(2)).await, Ok(vec![1, 2]));
    assert_refused("it has version 2").await;
    store.save(&id, 3, "garbage".into()).await.unwrap();
    assert_refused("cannot load").await;
}
