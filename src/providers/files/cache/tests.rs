//! The disk cache on real disks. `sim/tests/file_store.rs` covers crashes.

use std::{collections::BTreeMap, fs, path::Path, sync::Arc};

use bytes::Bytes;
use futures::{TryStreamExt, future::try_join_all, stream};

use super::*;
use crate::{
    fs::{
        Durable,
        testing::{Fault, Faulty, SmallDisk},
    },
    provider::{AskedAt, DataVersion, UpdateError},
    providers::{
        files::manifest::{Manifest, Object},
        key_store::KeyStore,
        parts::{Expected, Written},
        testing::{alone, key},
    },
};

fn open(root: &Path) -> Cache {
    Cache::new(KeyStore::open(root).unwrap()).unwrap()
}

/// Writes `text` as the only object of `name`.
async fn put(cache: &Arc<Cache>, name: &str, text: &[u8]) -> Result<(), UpdateError> {
    let draft = Draft::new(&cache.store);
    let size = text.len() as u64;
    let parts: Vec<_> = text.chunks(60_000).map(|part| Ok(Bytes::copy_from_slice(part))).collect();
    let Written { sha256, sums, .. } =
        draft.write(stream::iter(parts), Expected { size: Some(size), sha256: None }, None).await?;
    let content_type = "text/plain".to_owned();
    let validator = String::new();
    let object = Object { size, sha256, modified: 0, content_type, validator, sums, headers: BTreeMap::new() };

    let mut manifest = Manifest::new(key(name), [(String::new(), object)].into());
    manifest.data = alone().version(manifest.version());
    Ok(cache.commit(draft, manifest).await?)
}

/// Returns what a process that starts now finds for `name`.
async fn found(root: &Path, name: &str) -> Option<Vec<u8>> {
    let cache = open(root);
    let manifest = cache.manifest(&key(name)).await.unwrap()?;
    let object = &manifest.objects[""];
    let file = cache.open(&key(name), object).await.unwrap();
    let text = file.bytes(0..object.size).try_collect::<Vec<_>>().await.unwrap().concat();
    assert_eq!(Written::of(&text).sha256, object.sha256, "{name} is whole");
    Some(text)
}

#[tokio::test]
async fn concurrent_commits_share_a_sync_and_the_journal_restores_their_files() {
    let dir = tempfile::tempdir().unwrap();
    let cache = Arc::new(open(dir.path()));
    let names = Vec::from_iter((0..40).map(|number| number.to_string()));
    put(&cache, "removed", b"x").await.unwrap();
    cache.remove(&key("removed")).await.unwrap();
    try_join_all(names.iter().map(|name| put(&cache, name, name.as_bytes()))).await.unwrap();
    let store = cache.store.clone();
    drop(cache);
    assert!(store.durable.counts().appends() < 40);
    fs::write(record_path(&store, &key("1")), "torn").unwrap();
    fs::remove_file(record_path(&store, &key("2"))).unwrap();
    for name in ["1", "2", "3"] {
        assert_eq!(found(dir.path(), name).await.unwrap(), name.as_bytes());
    }
    assert_eq!(found(dir.path(), "removed").await, None);
    assert_eq!(fs::read_dir(dir.path().join("journal")).unwrap().count(), 0);
}

#[tokio::test]
async fn a_key_changes_its_form_with_its_size_and_survives_a_deleted_data_folder() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("files");
    let name = key("a");
    let cache = Arc::new(open(&root));
    for (size, is_record) in [(0, true), ((1 << 20) + 1, false), (1 << 20, true)] {
        put(&cache, "a", &vec![7; size]).await.unwrap();
        assert_eq!(
            (record_path(&cache.store, &name).exists(), cache.store.key_dir(&name).exists()),
            (is_record, !is_record)
        );
        assert_eq!(cache.keys().try_collect::<Vec<_>>().await.unwrap(), [key("a")]);
    }
    crate::providers::key_store::remove_tree(&cache.store.durable, &root).unwrap();
    assert!(!cache.exists(&name).await.unwrap());
    cache.remove(&name).await.unwrap();
    put(&cache, "a", b"again").await.unwrap();
    assert_eq!(found(&root, "a").await.unwrap(), b"again");
}

#[tokio::test]
async fn unchanged_refreshes_advance_the_version_without_unbounded_growth() {
    let dir = tempfile::tempdir().unwrap();
    let cache = Arc::new(open(dir.path()));
    let name = key("a");
    put(&cache, "a", b"text").await.unwrap();
    let content = cache.manifest(&name).await.unwrap().unwrap().version();
    for time in 1..200 {
        let version = alone().asked_at(AskedAt::after(time, DataVersion::UNKNOWN)).version(&content);
        cache.renew(&name, version).await.unwrap();
        assert_eq!(cache.version(&name).await.unwrap(), Some(version));
        assert!(fs::metadata(record_path(&cache.store, &name)).unwrap().len() < 1_500);
    }
    assert_eq!(found(dir.path(), "a").await.unwrap(), b"text");
}

#[tokio::test]
async fn any_flipped_bit_in_the_metadata_of_a_record_is_detected() {
    let dir = tempfile::tempdir().unwrap();
    let cache = Arc::new(open(dir.path()));
    put(&cache, "a", b"").await.unwrap();
    let bytes = fs::read(record_path(&cache.store, &key("a"))).unwrap();
    let intact = record::parse(&bytes).unwrap();
    for at in 0..bytes.len() {
        let mut flipped = bytes.clone();
        flipped[at] ^= 1;
        assert!(record::parse(&flipped).is_none_or(|manifest| manifest == intact), "{at}");
        assert!(record::parse(&bytes[..at]).is_none(), "{at}");
    }
}

#[tokio::test]
async fn a_full_disk_keeps_its_contents_whole_and_accepts_more_when_there_is_space() {
    let Some(disk) = SmallDisk::mount(4 << 10) else { return };
    let root = disk.path().join("files");
    let cache = Arc::new(open(&root));
    put(&cache, "old", b"old").await.unwrap();
    disk.fill_up_to(400);
    for (name, bytes) in [("old", 500_000), ("old", 3_000_000), ("new", 390 << 10), ("new", 3_000_000)] {
        let error = put(&cache, name, &vec![b'x'; bytes]).await;
        if let Err(error) = error {
            assert!(matches!(error, UpdateError::NoRoom(_)), "{error:?}");
        } else {
            assert_eq!((name, found(&root, name).await.map(|text| text.len())), ("new", Some(bytes)));
        }
    }
    assert_eq!(found(&root, "old").await.unwrap(), b"old");
    disk.make_room();
    put(&cache, "old", &vec![b'x'; 500_000]).await.unwrap();
    assert_eq!(found(&root, "old").await.unwrap().len(), 500_000);
}

#[tokio::test]
async fn an_object_that_is_announced_as_too_large_is_not_read() {
    let Some(disk) = SmallDisk::mount(4 << 10) else { return };
    let cache = Arc::new(open(&disk.path().join("files")));
    let untouched = stream::poll_fn(|_| -> std::task::Poll<Option<Result<Bytes, UpdateError>>> {
        panic!("it is read");
    });
    let refused =
        Draft::new(&cache.store).write(untouched, Expected { size: Some(10 << 30), sha256: None }, None).await;
    assert!(matches!(refused, Err(UpdateError::NoRoom(_))), "{refused:?}");
}

#[tokio::test]
async fn an_update_that_cannot_be_made_durable_fails_and_leaves_a_whole_key() {
    for fault in [Fault::Write, Fault::WriteHalf, Fault::WriteCut, Fault::Sync, Fault::Rename] {
        let dir = tempfile::tempdir().unwrap();
        let medium = Arc::new(Faulty::new(fault));
        let store = KeyStore::open_on(dir.path(), Durable::on(medium.clone())).unwrap();
        let cache = Arc::new(Cache::new(store).unwrap());
        put(&cache, "a", b"old").await.unwrap();
        medium.begin();
        put(&cache, "a", &vec![b'x'; 700_000]).await.unwrap_err();
        put(&cache, "b", b"new").await.unwrap_err();
        put(&cache, "c", &vec![b'x'; 1_100_000]).await.unwrap_err();
        assert_eq!(found(dir.path(), "c").await, None, "{fault:?}");
        assert_eq!(found(dir.path(), "a").await.unwrap(), b"old", "{fault:?}");
        assert_eq!(found(dir.path(), "b").await, None, "{fault:?}");
    }
}

#[tokio::test]
async fn the_conversion_includes_a_key_that_is_being_written_in_the_old_form() {
    let dir = tempfile::tempdir().unwrap();
    put(&Arc::new(open(dir.path())), "large", &vec![7; 2 << 20]).await.unwrap();
    fs::remove_dir_all(dir.path().join("journal")).unwrap();
    let cache = Arc::new(open(dir.path()));
    let name = key("a");
    let staged = dir.path().join("staged");
    put(&cache, "a", b"x").await.unwrap();
    let writing = cache.locks.lock(&name).await;
    fs::rename(cache.store.key_dir(&name), &staged).unwrap();
    let mut conversion = std::pin::pin!(cache.convert());
    assert!(tokio::time::timeout(std::time::Duration::from_millis(200), &mut conversion).await.is_err());
    fs::rename(&staged, cache.store.key_dir(&name)).unwrap();
    drop(writing);
    conversion.await.unwrap();
    assert!(record_path(&cache.store, &name).exists() && !cache.store.key_dir(&name).exists());
}

#[tokio::test]
async fn after_a_scan_a_cold_file_opens_nothing_in_vain_and_its_loss_is_noticed() {
    let root = tempfile::tempdir().unwrap();
    put(&Arc::new(open(root.path())), "old", b"content").await.unwrap();
    let disk = Arc::new(Faulty::new(Fault::Write));
    let cache = Arc::new(Cache::new(KeyStore::open_on(root.path(), Durable::on(disk.clone())).unwrap()).unwrap());
    assert_eq!(cache.keys().try_collect::<Vec<_>>().await.unwrap(), [key("old")]);
    let before = disk.failed_opens();
    assert!(!cache.exists(&key("new")).await.unwrap());
    assert!(cache.version(&key("new")).await.unwrap().is_none());
    assert!(cache.manifest(&key("new")).await.unwrap().is_none());
    put(&cache, "new", b"content").await.unwrap();
    assert_eq!(disk.failed_opens(), before);
    for key in ["old", "new"].map(key) {
        assert!(cache.exists(&key).await.unwrap());
        fs::remove_file(record_path(&cache.store, &key)).unwrap();
        assert!(!cache.exists(&key).await.unwrap());
    }
}
