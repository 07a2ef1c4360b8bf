//! Calls that share a statement do not affect each other.

use std::pin::pin;

use bytes::Bytes;
use datad_gossip::durable_actors::{PostgresStore, SaveError, StateId, Store, Stored};
use futures::{FutureExt, future::join_all};

use super::{
    assert_conflict, assert_not_applied, id, race_for_counters,
    servers::{Relay, client, count, database, execute},
    stored,
};
use crate::{common::eventually, postgres::Postgres};

/// On this runtime of one thread, calls that are polled together land in one batch.
#[tokio::test]
async fn calls_share_statements_and_keep_their_own_results() {
    let server = Postgres::start();
    let url = server.url();
    let store = PostgresStore::connect(&url).await.unwrap();
    writes_share_a_transaction(&store, &url).await;
    ids_with_special_characters_are_stored_as_they_are(&store, &url).await;
    bad_data_fails_only_its_own_call(&store, &url).await;
    a_lock_delays_only_its_own_write(&store, &url).await;
    a_dropped_write_is_not_sent(&store).await;
    large_states_are_loaded_beside_small_ones(&store).await;
    a_lost_reply_is_unknown_for_the_whole_batch(&server).await;
    overlapping_batches_count_each_write_once(&server).await;
    wrong_statistics_cause_no_scan(&server).await;
}

async fn writes_share_a_transaction(store: &PostgresStore, url: &str) {
    let ids: Vec<_> = (0..50).map(id).collect();
    for result in join_all(ids.iter().map(|id| store.save(id, 0, "first".into()))).await {
        assert_eq!(result.unwrap(), 1);
    }
    assert_eq!(count(&client(url).await, "SELECT count(DISTINCT xmin::text) FROM datad_actors").await, 1);

    let (saved, twice, deleted, outdated, exists) = tokio::join!(
        biased;
        store.save(&ids[0], 1, "".into()),
        store.save(&ids[0], 1, "twice".into()),
        store.delete(&ids[1], 1),
        store.save(&ids[2], 7, "outdated".into()),
        store.save(&ids[3], 0, "exists".into()),
    );
    assert_eq!([saved.unwrap(), deleted.unwrap()], [2, 2]);
    for result in [twice, outdated, exists] {
        assert_conflict(result);
    }
    let missing = id("missing");
    let loads = join_all([&ids[0], &missing, &ids[1], &ids[2], &ids[0]].map(|id| store.load(id))).await;
    let loads: Vec<_> = loads.into_iter().map(Result::unwrap).collect();
    let deleted = Stored { version: 2, state: None };
    assert_eq!(loads, [stored(2, ""), Stored::default(), deleted, stored(1, "first"), stored(2, "")]);
}

async fn ids_with_special_characters_are_stored_as_they_are(store: &PostgresStore, url: &str) {
    let ids = ["", "NULL", " {a,b} ", r#""a\"b\\""#, "'); --\n\\", "$1 */ é🦀"].map(id);
    let observer = client(url).await;
    for result in join_all(ids.iter().map(|id| store.save(id, 0, id.id.clone().into()))).await {
        result.unwrap();
    }
    for StateId { id, .. } in &ids {
        let row = observer.query_one("SELECT state FROM datad_actors WHERE id = $1", &[id]).await.unwrap();
        assert_eq!(row.get::<_, &[u8]>(0), id.as_bytes());
    }
}

async fn bad_data_fails_only_its_own_call(store: &PostgresStore, url: &str) {
    execute(url, "ALTER TABLE datad_actors ADD CONSTRAINT picky CHECK (id <> 'bad')").await;
    let ids = ["good", "bad", "nul\0"].map(id);
    let [good, bad, nul] = join_all(ids.iter().map(|id| store.save(id, 0, "x".into()))).await.try_into().unwrap();
    assert_eq!(good.unwrap(), 1);
    assert_not_applied(bad, "picky");
    assert_not_applied(nul, "NUL");

    execute(url, "INSERT INTO datad_actors VALUES ('test', 'damaged', -1, '')").await;
    let damaged = id("damaged");
    let (good, damaged) = tokio::join!(store.load(&ids[0]), store.load(&damaged));
    assert_eq!(good.unwrap(), stored(1, "x"));
    assert!(damaged.unwrap_err().to_string().contains("negative version"));
}

async fn a_lock_delays_only_its_own_write(store: &PostgresStore, url: &str) {
    let holders = [
        ("locked", 1, "SELECT FROM datad_actors WHERE id = 'locked' FOR UPDATE", "COMMIT"),
        ("changed", 1, "UPDATE datad_actors SET version = 2 WHERE id = 'changed'", "COMMIT"),
        ("withdrawn", 0, "INSERT INTO datad_actors VALUES ('test', 'withdrawn', 1, '')", "ROLLBACK"),
        ("inserted", 0, "INSERT INTO datad_actors VALUES ('test', 'inserted', 1, '')", "COMMIT"),
    ];
    let holder = client(url).await;
    for (name, expected, lock, end) in holders {
        let locked = id(name);
        let free = id(format!("beside-{name}"));
        if expected == 1 {
            store.save(&locked, 0, "x".into()).await.unwrap();
        }
        holder.batch_execute(&format!("BEGIN; {lock}")).await.unwrap();
        let mut waiting = pin!(store.save(&locked, expected, "y".into()));
        let others = async {
            for version in 0..10 {
                store.save(&free, version, "y".into()).await.unwrap();
            }
        };
        tokio::select! {
            result = &mut waiting => panic!("{name} must wait for the lock: {result:?}"),
            () = others => holder.batch_execute(end).await.unwrap(),
        }
        match name {
            "locked" | "withdrawn" => assert_eq!(waiting.await.unwrap(), expected + 1),
            _ => assert_conflict(waiting.await),
        }
    }
}

async fn a_dropped_write_is_not_sent(store: &PostgresStore) {
    assert!(store.save(&id("dropped"), 0, "dropped".into()).now_or_never().is_none());
    assert_eq!(store.save(&id("dropped"), 0, "kept".into()).await.unwrap(), 1);
}

async fn large_states_are_loaded_beside_small_ones(store: &PostgresStore) {
    let states = [3 << 20, 57, 3 << 20].map(|size| Bytes::from(vec![0xfb; size]));
    let ids = ["large", "small", "larger"].map(id);
    for result in join_all(ids.iter().zip(&states).map(|(id, state)| store.save(id, 0, state.clone()))).await {
        result.unwrap();
    }
    for (loaded, state) in join_all(ids.iter().map(|id| store.load(id))).await.into_iter().zip(states) {
        assert!(loaded.unwrap().state == Some(state));
    }
}

async fn a_lost_reply_is_unknown_for_the_whole_batch(server: &Postgres) {
    let relay = Relay::start(server).await;
    let store = PostgresStore::connect(&relay.url("postgres")).await.unwrap();
    let ids = ["lost-1", "lost-2", "lost-3"].map(id);
    relay.lose_next_reply_to_a_write();
    for result in join_all(ids.iter().map(|id| store.save(id, 0, "x".into()))).await {
        assert!(matches!(result, Err(SaveError::Unknown(_))), "{result:?}");
    }
    assert_eq!(store.load(&ids[0]).await.unwrap(), stored(1, "x"));
}

async fn overlapping_batches_count_each_write_once(server: &Postgres) {
    let url = format!("{} options='-c default_transaction_isolation=serializable'", server.url());
    race_for_counters([(); 4].map(|()| PostgresStore::connect_lazy(&url).unwrap())).await;
    assert!(!server.log().contains("deadlock"));
}

/// The statistics are those of an empty table, and the connection has run its statements on that.
async fn wrong_statistics_cause_no_scan(server: &Postgres) {
    let url = database(server, "grown").await;
    let store = PostgresStore::connect(&url).await.unwrap();
    let observer = client(&url).await;
    observer
        .batch_execute("ALTER TABLE datad_actors SET (autovacuum_enabled = off); ANALYZE datad_actors")
        .await
        .unwrap();
    let ids: Vec<_> = (0..20).map(id).collect();
    for version in 0..8 {
        if version == 6 {
            let fill = "INSERT INTO datad_actors SELECT 'test', 'filler-' || n, 1, '' FROM generate_series(1, 20000) n";
            observer.batch_execute(fill).await.unwrap();
        }
        join_all(ids.iter().map(|id| store.save(id, version, "x".into()))).await;
        join_all(ids.iter().map(|id| store.load(id))).await;
    }
    // A connection reports its counters when it closes.
    drop(store);
    let updates = "SELECT n_tup_upd FROM pg_stat_user_tables";
    eventually("the counters arrive", || async { count(&observer, updates).await == 7 * 20 }).await;
    let rows_read = count(&observer, "SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_user_tables").await;
    assert!(rows_read < 1_000, "{rows_read}");
}
