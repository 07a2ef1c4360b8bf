//! The example of a provider that keeps its keys in a database.

use bytes::Bytes;
use datad_gossip::{
    key::Key,
    provider::{DataVersion, Provider, ScrubThrottle, ServeError, UpdateError},
    testing::provider_suite,
};

use crate::{common::key, sqlite_example::Sqlite};

async fn origin(key: Key) -> Result<Bytes, UpdateError> {
    if key.as_str() == "no" { Err(UpdateError::NotFound) } else { Ok(format!("value of {key}").into()) }
}

#[tokio::test]
async fn the_example_passes_the_suite_for_providers() {
    provider_suite(|folder| async move { Sqlite::open(folder.join("held.db"), origin).unwrap() })
        .missing("no")
        .judge(|key, bytes| bytes == format!("value of {key}").as_bytes())
        .await;
}

#[tokio::test]
async fn the_example_finds_a_value_that_is_not_that_of_its_version() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("held.db");
    let sqlite = Sqlite::open(&file, origin).unwrap();
    let (database, version) = (rusqlite::Connection::open(&file).unwrap(), DataVersion::of_unknown_age("sound"));
    for (name, value) in [("sound", "sound"), ("damaged", "sounds")] {
        let row = (name, version.to_string(), value.as_bytes());
        database.execute("INSERT INTO held VALUES (?1, ?2, ?3)", row).unwrap();
    }
    assert!(sqlite.verify(&key("sound"), &ScrubThrottle::unlimited()).await.is_ok());
    let damaged = sqlite.verify(&key("damaged"), &ScrubThrottle::unlimited()).await;
    assert!(matches!(damaged, Err(ServeError::Failed(_))), "{damaged:?}");
}
