//! Writes the multi-pack index, reachability bitmap and commit graph of a mirror.
//!
//! The bitmap lets a clone copy the base pack instead of walking all trees, and lasts as long as that pack. The commit graph grows
//! by layers. Its changed-path filters speed up the history of a file.

use std::io;

use super::{
    layout::{INDEXED, Index, Layout},
    store::Mirrors,
};
use crate::{
    fs::{Durable, OpenAs},
    key::Key,
    provider::UpdateError,
    providers::programs::Priority,
};

/// Which commits a commit graph is written for.
#[derive(Clone, Copy)]
pub(super) enum Graph {
    /// Those that it lacks.
    New,
    /// All reachable ones, and no others. Existing filters are reused.
    All,
}

impl Mirrors {
    pub(super) async fn layout(&self, key: &Key) -> io::Result<Layout> {
        Layout::read(&self.store.durable, &self.store.key_dir(key)).await
    }

    /// Makes git take objects from the base pack, long before there is a bitmap.
    pub(super) async fn prefer_base(&self, key: &Key, layout: &Layout) -> Result<(), UpdateError> {
        if layout.index == Index::Absent { self.write_index(key, layout, "--no-bitmap").await } else { Ok(()) }
    }

    /// Renews what is missing or outdated of the base pack, its bitmap and the commit graph.
    pub(super) async fn index(&self, key: &Key) -> Result<(), UpdateError> {
        self.require_space(0).await?;
        let layout = self.write_bitmap(key).await?;
        let ours = self.references(key).await?;
        if self.needs_base(key, &layout, &ours).await? {
            self.repack(key, &layout, &ours).await?;
            self.write_bitmap(key).await?;
        }
        // The graph of an earlier release has no filters.
        self.write_graph(key, if layout.graph_written.is_some() { Graph::New } else { Graph::All }).await
    }

    async fn write_bitmap(&self, key: &Key) -> Result<Layout, UpdateError> {
        let layout = self.layout(key).await?;
        if layout.needs_bitmap() {
            self.write_index(key, &layout, "--bitmap").await?;
        }
        Ok(layout)
    }

    async fn write_index(&self, key: &Key, layout: &Layout, bitmap: &str) -> Result<(), UpdateError> {
        let Some(base) = &layout.base else { return Ok(()) };
        let folder = self.store.key_dir(key);
        let write = ["multi-pack-index", "write", "--stdin-packs", bitmap];
        self.query(&folder, &write, format!("{}.idx\n", base.pack_name), Priority::Maintenance).await?;
        if layout.index == Index::Other {
            // They may be larger than they would be now.
            self.pack_cache.forget(&folder);
        }
        Ok(())
    }

    pub(super) async fn write_graph(&self, key: &Key, commits: Graph) -> Result<(), UpdateError> {
        let folder = self.store.key_dir(key);
        let split = match commits {
            Graph::New => "--split",
            Graph::All => "--split=replace",
        };
        let write = ["commit-graph", "write", "--reachable", "--changed-paths", split];
        self.query(&folder, &write, String::new(), Priority::Maintenance).await?;

        let touch = move |durable: &Durable| {
            durable.system().open(&folder.join(INDEXED), OpenAs::Log)?;
            durable.system().touch(&folder.join(INDEXED))
        };
        Ok(self.store.durable.run(touch).await?)
    }
}
