//! The store in a SQLite file.

use std::{fs::Permissions, os::unix::fs::PermissionsExt, pin::pin, process::Command};

use datad_gossip::{
    durable_actors::{SqliteStore, Store},
    testing::store_suite,
};
use futures::{
    FutureExt,
    future::{join_all, try_join_all},
};
use rusqlite::Connection;

use super::{assert_fails, assert_not_applied, id, increment, race_for_counters, stored};

#[tokio::test]
async fn stores_that_open_one_file_together_share_its_states_and_its_identity() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("states.db");
    let stores = try_join_all([(); 4].map(|()| SqliteStore::open(&file))).await.unwrap();
    race_for_counters(stores.clone()).await;
    let identity = stores[0].identity().await.unwrap();
    assert_eq!(stores[3].identity().await.unwrap(), identity);

    let copy = folder.path().join("copy.db");
    std::fs::copy(&file, &copy).unwrap();
    assert_ne!(SqliteStore::open(&copy).await.unwrap().identity().await.unwrap(), identity);
    store_suite(stores[0].clone()).await.unwrap();
}

#[tokio::test]
async fn new_files_are_private_and_an_existing_one_keeps_its_mode() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    std::os::unix::fs::symlink("target", path("link")).unwrap();
    std::fs::write(path("shared"), "").unwrap();
    std::fs::set_permissions(path("shared"), Permissions::from_mode(0o660)).unwrap();
    for (opened, name, mode) in [("new", "new", 0o600), ("link", "target", 0o600), ("shared", "shared", 0o660)] {
        let _store = SqliteStore::open(path(opened)).await.unwrap();
        for suffix in ["", "-wal", "-shm"] {
            let file = path(&format!("{name}{suffix}"));
            assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, mode, "{file:?}");
        }
    }
}

#[tokio::test]
#[ignore = "another test runs it as a child process"]
async fn incrementing_process() {
    let Some(file) = std::env::var_os("TEST_STORE") else { return };
    increment(SqliteStore::open(file).await.unwrap(), id("shared"), 30).await;
    // Ends without closing the database.
    std::process::exit(0);
}

#[tokio::test]
async fn processes_share_a_file() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("states.db");
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--ignored", "--exact", "stores::sqlite::incrementing_process"]).env("TEST_STORE", &file);
    for mut child in [(); 3].map(|()| command.spawn().unwrap()) {
        assert!(child.wait().unwrap().success());
    }
    assert_eq!(SqliteStore::open(&file).await.unwrap().load(&id("shared")).await.unwrap(), stored(90, "90"));
}

#[tokio::test]
async fn writes_wait_for_a_lock_and_share_a_commit_while_reads_go_on() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("states.db");
    let store = SqliteStore::open(&file).await.unwrap();
    let holder = Connection::open(&file).unwrap();
    let refuse =
        "CREATE TRIGGER picky BEFORE INSERT ON datad_actors WHEN new.id = '0' BEGIN SELECT raise(ABORT, 'picky'); END";
    holder.execute_batch(&format!("{refuse}; PRAGMA wal_checkpoint(TRUNCATE); BEGIN IMMEDIATE")).unwrap();

    assert!(store.save(&id("dropped"), 0, "x".into()).now_or_never().is_none());
    let ids: Vec<_> = (0..30).map(id).collect();
    let mut saves = pin!(join_all(ids.iter().map(|id| store.save(id, 0, "x".into()))));
    assert!(saves.as_mut().now_or_never().is_none());
    assert_eq!(store.version(&ids[1]).await.unwrap(), 0);
    holder.execute_batch("COMMIT").unwrap();

    let mut results = saves.await;
    assert_not_applied(results.remove(0), "picky");
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert_eq!(store.version(&id("dropped")).await.unwrap(), 0);
    let logged_pages: i64 = holder.query_row("PRAGMA wal_checkpoint", (), |row| row.get(1)).unwrap();
    assert!((1..10).contains(&logged_pages), "each commit logs at least one page: {logged_pages}");
}

#[tokio::test]
async fn a_bad_path_or_a_foreign_file_is_refused_and_left_unchanged() {
    let folder = tempfile::tempdir().unwrap();
    assert_fails(SqliteStore::open(folder.path()).await, "it is a folder");
    assert_fails(SqliteStore::open(folder.path().join("missing/db")).await, "missing/db: its folder does not exist");
    assert_fails(SqliteStore::open(":memory:").await, "name a file");
    assert_fails(SqliteStore::open("").await, "name a file");
    assert_fails(SqliteStore::open("file:states.db").await, "name a file");

    let text = folder.path().join("text");
    std::fs::write(&text, "some notes\n").unwrap();
    let foreign = folder.path().join("foreign.db");
    Connection::open(&foreign).unwrap().execute_batch("CREATE TABLE orders (id)").unwrap();
    for (file, cause) in [(text, "not a database"), (foreign, "another application's database")] {
        let before = std::fs::read(&file).unwrap();
        assert_fails(SqliteStore::open(&file).await, cause);
        assert_eq!(std::fs::read(&file).unwrap(), before);
    }
}

#[tokio::test]
async fn a_save_fails_once_the_file_is_deleted_or_replaced() {
    let folder = tempfile::tempdir().unwrap();
    let [file, backup] = ["states.db", "backup.db"].map(|name| folder.path().join(name));
    let store = SqliteStore::open(&file).await.unwrap();
    std::fs::copy(&file, &backup).unwrap();
    std::fs::remove_file(&file).unwrap();
    assert_not_applied(store.save(&id("a"), 0, "1".into()).await, "deleted");
    std::fs::rename(&backup, &file).unwrap();
    assert_not_applied(store.save(&id("a"), 0, "1".into()).await, "replaced");
}
