//! A temporary repository that reads the objects of a mirror, and keeps the ones that git writes to itself.
//!
//! A failed or killed git thus leaves nothing in the mirror. git also sees only the references that it is given, where it would
//! read all of the mirror's several times for one fetch.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
};

use super::{
    packs::{PACKS, files_below},
    store::path_text,
};
use crate::{
    fs::Durable,
    providers::{
        git::{
            process::tools::Run,
            protocol::object::{Format, ObjectId},
        },
        key_store::{KeyStore, StagingDir},
    },
};

/// Without `alternateRefsCommand`, git would list the mirror's references after all.
const SETTINGS: &str = "[core]\n\trepositoryFormatVersion = 1\n\tbare = true\n\talternateRefsCommand = true\n";

/// Is deleted on drop.
pub(super) struct Scratch {
    staging: StagingDir,
    mirror: PathBuf,
}

impl Scratch {
    /// Creates a repository with a reference for each of `tips`.
    pub(super) async fn new(
        store: &KeyStore,
        mirror: &Path,
        format: Format,
        tips: &BTreeSet<ObjectId>,
    ) -> io::Result<Self> {
        let files = [
            ("HEAD", "ref: refs/heads/main\n".to_owned()),
            ("config", format!("{SETTINGS}[extensions]\n\tobjectFormat = {}\n", format.name())),
            ("packed-refs", tips.iter().map(|id| format!("{id} refs/base/{id}\n")).collect()),
            ("objects/info/alternates", path_text(&mirror.join("objects"))?),
        ];
        let scratch = Self { staging: store.staging()?, mirror: mirror.to_owned() };
        let create = move |durable: &Durable| {
            for folder in ["refs", "objects/info", PACKS] {
                durable.system().create_folder(&scratch.path().join(folder))?;
            }
            for (name, text) in files {
                durable.append_unsynced(&scratch.path().join(name), text.as_bytes())?;
            }
            Ok(scratch)
        };
        store.durable.run(create).await
    }

    pub(super) fn path(&self) -> &Path {
        self.staging.path()
    }

    /// Makes a command work in this repository.
    pub(super) fn enter(&self, mut run: Run) -> Run {
        run.arguments.splice(..0, ["-C".into(), self.path().into()]);
        run.set("GIT_DIR", self.path()).set("GIT_SHALLOW_FILE", self.mirror.join("shallow"));
        run
    }

    /// Moves the new objects into the mirror. The caller syncs the folder of packs. Blocks.
    pub(super) fn publish(self, durable: &Durable) -> io::Result<()> {
        let mut files = files_below(durable, &self.path().join("objects"))?;
        // git finds a pack by its index.
        files.sort_by_key(|file| file.extension().is_some_and(|end| end == "idx"));
        for file in files {
            let name = file.strip_prefix(self.path()).map_err(io::Error::other)?;
            let target = self.mirror.join(name);
            if name.starts_with(PACKS) {
                durable.system().rename(&file, &target)?;
            } else if let Some(folder) = target.parent().filter(|_| !name.starts_with("objects/info")) {
                // A dumb server sends loose objects. They must not bring back the folder of a removed mirror.
                durable.system().about(&self.mirror.join(PACKS))?;
                durable.create_folder(folder)?;
                durable.rename(&file, &target)?;
            }
        }
        Ok(())
    }
}
