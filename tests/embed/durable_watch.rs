//! Streams of a durable actor's states. The simulator checks them under faults.

use std::{sync::Arc, time::Duration};

use datad_gossip::{
    Client, Durable,
    durable_actors::{Context, MemoryStore, OldState, Watch, WatchError},
    testing::Cluster,
};
use futures::{FutureExt, StreamExt};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use self::Move::*;
use crate::{
    common::{DEADLINE, eventually},
    counter::patient,
    durable::host,
    durable_actor::Sqlite,
};

/// From version 2 on, a score counts in tenths.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Game<const VERSION: u16 = 1> {
    score: u64,
}

/// The same type before it had a score.
#[derive(Debug, Default, Serialize, Deserialize)]
struct EmptyGame {}

#[derive(Serialize, Deserialize)]
enum Move {
    Add(u64),
    AddAndFail,
    AddAndHang,
    SetTimer,
    Delete,
    WatchItself,
}

impl<const VERSION: u16> Durable for Game<VERSION> {
    const NAME: &str = "game";
    const VERSION: u16 = VERSION;
    const HANDLER_TIMEOUT: Option<Duration> = Some(Duration::from_millis(1));
    type Id = str;
    type Request = Move;
    type Reply = ();

    async fn handle(&mut self, request: Move, context: &Context) -> anyhow::Result<()> {
        match request {
            Add(points) => self.score += points,
            AddAndFail => {
                self.score += 1_000;
                anyhow::bail!("foul");
            }
            AddAndHang => {
                self.score += 1;
                context.resource::<Arc<Notify>>()?.notified().await;
            }
            SetTimer => context.set_timer::<Self>("later", Duration::from_secs(3_600), Add(0))?,
            Delete => context.delete(),
            WatchItself => drop(context.client().durable::<Self>("a").watch().wait_for(|_| true).await?),
        }
        Ok(())
    }

    fn migrate(old: &OldState) -> anyhow::Result<Self> {
        Ok(Self { score: old.decode::<Self>()?.score * 10 })
    }
}

impl Durable for EmptyGame {
    const NAME: &str = "game";
    type Id = str;
    type Request = ();
    type Reply = ();

    async fn handle(&mut self, (): (), _: &Context) -> anyhow::Result<()> {
        Ok(())
    }
}

async fn play(client: &Client, step: Move) {
    client.durable::<Game>("a").ask(step).await.unwrap();
}

fn watch(client: &Client) -> Watch<Game> {
    client.durable::<Game>("a").watch()
}

async fn next<D: Durable + Sync>(states: &mut Watch<D>) -> Option<Result<Arc<D>, WatchError>> {
    tokio::time::timeout(DEADLINE, states.next()).await.unwrap()
}

async fn score(states: &mut Watch<Game>) -> u64 {
    next(states).await.unwrap().unwrap().score
}

/// Returns the actors in memory, the watched ones, and their watchers.
async fn figures(client: &Client) -> [u64; 3] {
    let total = client.app().await.actors.remove(0).total;
    let durable = total.durable.unwrap();
    [total.instances, durable.watched_actors, durable.watchers]
}

#[tokio::test]
async fn streams_at_each_node_show_only_saved_changes_and_free_their_polls() {
    let mut cluster = host::<Game>(MemoryStore::default()).await;
    cluster.add().await.unwrap();
    let client = &cluster.client(0);
    let mut streams = [watch(client), watch(client), watch(&cluster.client(1))];
    for states in &mut streams {
        assert_eq!(score(states).await, 0);
    }
    eventually("they are counted", async || figures(client).await == [0, 1, 3]).await;
    for (step, expected) in [(Add(2), 2), (Delete, 0)] {
        play(client, SetTimer).await;
        client.durable::<Game>("a").ask(AddAndFail).await.unwrap_err();
        play(client, step).await;
        for states in &mut streams {
            assert_eq!(score(states).await, expected);
        }
    }
    drop(streams);
    eventually("the polls are gone", async || figures(client).await[1..] == [0, 0]).await;
}

#[tokio::test]
async fn a_new_stream_is_current_and_a_slow_one_skips_on_a_store_of_the_application() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = host::<Game>(Arc::new(Sqlite::open(&folder.path().join("db")).unwrap())).await;
    let client = &cluster.client(0);
    let mut slow = watch(client);
    score(&mut slow).await;
    for expected in 1..=20 {
        play(client, Add(1)).await;
        assert_eq!(score(&mut watch(client)).await, expected);
    }
    assert_eq!(score(&mut slow).await, 20);
    assert!(slow.next().now_or_never().is_none());
    assert_eq!(slow.wait_for(|game| game.score == 20).await.unwrap().score, 20);
}

#[tokio::test]
async fn a_watcher_neither_waits_for_a_slow_handler_nor_cancels_it() {
    let store = MemoryStore::default();
    let resumed = Arc::new(Notify::new());
    let resource = resumed.clone();
    let cluster = Cluster::with_config(1, patient(), move |_, node| {
        node.durable::<Game>(store.clone()).resource(resource.clone())
    });
    let cluster = cluster.await.unwrap();
    let client = &cluster.client(0);
    let watcher = async {
        let is_overdue =
            async || client.durable::<Game>("a").inspect().await.unwrap().busy_for > Some(Duration::from_millis(5));
        eventually("the handler is overdue", is_overdue).await;
        let mut states = watch(client);
        assert_eq!(score(&mut states).await, 0);
        resumed.notify_one();
        assert_eq!(score(&mut states).await, 1);
    };
    tokio::join!(play(client, AddAndHang), watcher);
}

#[tokio::test]
async fn a_stream_outlives_its_hosts_and_ends_with_its_node() {
    let store = MemoryStore::default();
    let cluster =
        Cluster::with_config(3, patient(), move |number, node| node.durable::<Game>(store.clone()).hosting(number > 0));
    let mut cluster = cluster.await.unwrap();
    let client = &cluster.client(0);
    let mut states = watch(client);
    assert_eq!(score(&mut states).await, 0);
    for number in [1, 2] {
        cluster.stop(number).await;
        play(client, Add(1)).await;
        assert_eq!(score(&mut states).await, number as u64);
    }
    cluster.stop(0).await;
    assert!(next(&mut states).await.is_none());
    assert_eq!(states.wait_for(|_| true).await.unwrap_err(), WatchError::Stopped);
}

#[tokio::test]
async fn a_state_of_another_version_is_migrated_stripped_or_an_error() {
    let cluster = host::<Game>(MemoryStore::default()).await;
    let client = &cluster.client(0);
    play(client, Add(3)).await;
    assert_eq!(next(&mut client.durable::<Game<2>>("a").watch()).await.unwrap().unwrap().score, 30);
    next(&mut client.durable::<EmptyGame>("a").watch()).await.unwrap().unwrap();
    let mut older = client.durable::<Game<0>>("a").watch();
    let error = older.wait_for(|_| true).await.unwrap_err();
    assert!(matches!(&error, WatchError::Undecodable(reason) if reason.contains("version 1")), "{error}");
    play(client, Delete).await;
    assert_eq!(next(&mut older).await.unwrap().unwrap().score, 0);
}

#[tokio::test]
async fn an_invalid_id_and_a_watching_handler_are_refused() {
    let cluster = host::<Game>(MemoryStore::default()).await;
    let client = &cluster.client(0);
    let mut states = client.durable::<Game>(&"x".repeat(600)).watch();
    assert!(matches!(states.next().now_or_never(), Some(Some(Err(WatchError::Invalid(_))))));
    assert!(next(&mut states).await.is_none());
    let error = client.durable::<Game>("a").ask(WatchItself).await.unwrap_err();
    assert!(error.to_string().contains("cannot watch"), "{error}");
}
