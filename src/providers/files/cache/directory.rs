//! The form of a key with several objects or a large one. Earlier releases store every key this way.
//!
//! ```text
//! KEY_DIR/manifest.json          the objects of the key
//! KEY_DIR/contents/<sha256>      their contents
//! ```
//!
//! Blobs are immutable. An update writes and syncs the new ones, replaces the manifest by a rename, and then deletes
//! unreferenced blobs. A reader with the old manifest either has its file open already, or finds it gone and reloads
//! the manifest.

use std::{collections::BTreeSet, io, path::PathBuf};

use crate::{
    fs::Listed,
    key::Key,
    providers::{
        files::manifest::Manifest,
        key_store::{KeyStore, StagingDir},
        versions::{announce_version, settle_version, write_version},
    },
};

/// The file whose presence makes a key directory complete.
pub(crate) const MANIFEST: &str = "manifest.json";
pub(super) const CONTENTS: &str = "contents";

/// Reads the manifest of `key`, or returns `None` if it is absent or invalid.
pub(super) async fn read(store: &KeyStore, key: &Key) -> io::Result<Option<Manifest>> {
    let path = store.key_dir(key).join(MANIFEST);
    let bytes = match store.durable.run(move |durable| durable.read(&path)).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        bytes => bytes?,
    };
    let parsed =
        Manifest::parse(&bytes, key).inspect_err(|reason| tracing::warn!(%key, %reason, "unusable local copy"));
    let Ok(mut manifest) = parsed else { return Ok(None) };
    let version = store.version(key, async { Ok(manifest.version()) }).await;
    manifest.data = version.ok().flatten().unwrap_or_default();
    Ok(Some(manifest))
}

/// Atomically and durably replaces the manifest of its key, adding the blobs in `draft`. Blocks.
pub(super) fn replace(store: &KeyStore, draft: StagingDir, manifest: &Manifest) -> io::Result<()> {
    let key = &manifest.key;
    let version = manifest.data;
    let durable = &store.durable;
    let key_dir = store.key_dir(key);
    let fresh = draft.path().join(CONTENTS);
    let files = durable.system();
    let held = key_dir.join(CONTENTS);
    let is_there = |path: PathBuf| files.about(&path).is_ok();
    let named: BTreeSet<&str> = manifest.objects.values().map(|object| object.sha256.as_str()).collect();
    if let Some(lost) = named.iter().find(|name| !is_there(fresh.join(name)) && !is_there(held.join(name))) {
        return Err(io::Error::other(format!("{key} changed while it was updated: {lost} is gone")));
    }
    durable.write_new(&draft.path().join(MANIFEST), &manifest.to_bytes())?;
    if !is_there(key_dir.join(MANIFEST)) {
        write_version(durable, draft.path(), version)?;
        return store.publish(key, draft);
    }
    files.create_folder(&held)?;
    for Listed { name, .. } in files.list(&fresh)? {
        files.rename(&fresh.join(&name), &held.join(&name))?;
    }
    durable.sync(&held)?;
    announce_version(durable, &key_dir, version)?;
    durable.rename(&draft.path().join(MANIFEST), &key_dir.join(MANIFEST))?;
    settle_version(durable, &key_dir, version)?;
    for Listed { name, .. } in files.list(&held)? {
        if name.to_str().is_none_or(|name| !named.contains(name)) {
            files.remove_file(&held.join(name))?;
        }
    }
    Ok(())
}
