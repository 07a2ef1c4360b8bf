//! The origin's repository, and random changes to it.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use rand::{RngExt, rngs::StdRng, seq::IteratorRandom};

use super::{REPO, workspace::references};
use crate::{
    git_mirrors::long_requests,
    harness::{Upstream, git},
};

const MAIN: &str = "refs/heads/main";
const FIRST_DATE: usize = 1_700_000_000;
/// With few names, they are deleted and created again, and one is a folder of another.
const BRANCHES: [&str; 6] = ["main", "develop", "topic", "topic/a", "release", "v1"];
const TAGS: [&str; 4] = ["v1", "v2", "v3", "nightly"];

pub(super) struct History {
    pub(super) folder: PathBuf,
    references: BTreeMap<String, String>,
    /// The commits that clients may ask for, oldest first.
    commits: Vec<String>,
    /// Each value that a reference has had, as `ID NAME`.
    values: BTreeSet<String>,
    clock: usize,
    /// The entry of each tree for the folder that never changes, if there is one.
    bulk: Vec<u8>,
}

impl History {
    pub(super) async fn create(upstream: &Upstream) -> Self {
        upstream.create_empty(REPO).await;
        let folder = upstream.bare(REPO);
        let mut history = Self {
            folder,
            references: BTreeMap::new(),
            commits: Vec::new(),
            values: BTreeSet::new(),
            clock: FIRST_DATE,
            bulk: Vec::new(),
        };
        history.git(&["symbolic-ref", "HEAD", MAIN]).await;
        for setting in ["uploadpack.allowFilter", "uploadpack.allowAnySHA1InWant"] {
            history.git(&["config", setting, "true"]).await;
        }
        let root = history.commit(&[]).await;
        history.set(MAIN, Some(root)).await;
        history
    }

    /// Adds this many files to all later commits, and as many tags that never change.
    pub(super) async fn add_bulk(&mut self, count: usize) {
        long_requests::add_bulk(&self.folder, count, count);
        let tree = hex::decode(self.git(&["rev-parse", "main:bulk"]).await).unwrap();
        self.bulk = [b"40000 bulk\0", &tree[..]].concat();
        self.values.extend(references(&self.folder).await.lines().map(str::to_owned));
        let main = self.git(&["rev-parse", MAIN]).await;
        self.commits.push(main.clone());
        self.set(MAIN, Some(main)).await;
    }

    pub(super) async fn change(&mut self, rng: &mut StdRng) {
        let branch = format!("refs/heads/{}", BRANCHES.iter().choose(rng).unwrap());
        let tag = format!("refs/tags/{}", TAGS.iter().choose(rng).unwrap());
        let main = self.references[MAIN].clone();
        let tip = self.references.get(&branch).unwrap_or(&main).clone();
        let recent = self.recent_commit(rng);
        let (name, id) = match rng.random_range(0..20) {
            0..4 => (MAIN.to_owned(), Some(self.commits_on(main, rng).await)),
            4..9 => (branch, Some(self.commits_on(tip, rng).await)),
            9..11 => (branch, Some(self.commits_on(recent, rng).await)),
            11 => (branch, Some(recent)),
            12..14 if tip != main => (MAIN.to_owned(), Some(self.commit(&[&main, &tip]).await)),
            14 if branch != MAIN => (branch, None),
            15 => (tag, None),
            16 => (tag, Some(recent)),
            17 => (tag.clone(), Some(self.annotate(&tag, &recent).await)),
            _ => (format!("refs/pull/{}/head", rng.random_range(1..4)), Some(self.commits_on(tip, rng).await)),
        };
        println!("{name} = {id:?}");
        self.set(&name, id).await;
    }

    /// Returns the short name of a reference below `prefix`, or else `main`.
    pub(super) fn name(&self, prefix: &str, rng: &mut StdRng) -> String {
        let short = |name: &String| Some(name.strip_prefix(prefix)?.to_owned());
        self.references.keys().filter_map(short).choose(rng).unwrap_or_else(|| "main".to_owned())
    }

    pub(super) fn full_name(&self, rng: &mut StdRng) -> String {
        self.references.keys().choose(rng).unwrap().clone()
    }

    pub(super) fn recent_commit(&self, rng: &mut StdRng) -> String {
        self.commits.iter().rev().take(8).choose(rng).unwrap().clone()
    }

    pub(super) fn recent_date(&self, rng: &mut StdRng) -> usize {
        self.clock - rng.random_range(0..30)
    }

    pub(super) fn has_had(&self, value: &str) -> bool {
        self.values.contains(value)
    }

    pub(super) async fn reachable(&self) -> String {
        self.git(&["rev-list", "--all"]).await
    }

    pub(super) async fn forget_unreachable(&mut self) {
        let reachable = self.reachable().await;
        self.commits.retain(|id| reachable.contains(id));
    }

    async fn set(&mut self, name: &str, id: Option<String>) {
        let Some(id) = id else {
            // It fails if the name is a folder of another, and then does not exist.
            let _ = git(&self.folder, ["update-ref", "-d", name]).await;
            self.references.remove(name);
            return;
        };
        if git(&self.folder, ["update-ref", name, &id]).await.is_ok() {
            self.values.insert(format!("{id} {name}"));
            self.references.insert(name.to_owned(), id);
        }
    }

    async fn commits_on(&mut self, mut id: String, rng: &mut StdRng) -> String {
        for _ in 0..rng.random_range(1..=3) {
            id = self.commit(&[&id]).await;
        }
        id
    }

    async fn commit(&mut self, parents: &[&str]) -> String {
        self.clock += 1;
        let blob = hex::decode(self.write("blob", self.clock.to_string().as_bytes()).await).unwrap();
        let tree = self.write("tree", &[&self.bulk[..], b"100644 file\0", &blob[..]].concat()).await;
        let parents = String::from_iter(parents.iter().map(|id| format!("parent {id}\n")));
        let author = self.author();
        let text = format!("tree {tree}\n{parents}author {author}\ncommitter {author}\n\nchange\n");
        let id = self.write("commit", text.as_bytes()).await;
        self.commits.push(id.clone());
        id
    }

    async fn annotate(&self, name: &str, commit: &str) -> String {
        let name = name.trim_start_matches("refs/tags/");
        let text = format!("object {commit}\ntype commit\ntag {name}\ntagger {}\n\nrelease\n", self.author());
        self.write("tag", text.as_bytes()).await
    }

    fn author(&self) -> String {
        format!("A U Thor <author@example.com> {} +0000", self.clock)
    }

    async fn write(&self, kind: &str, content: &[u8]) -> String {
        std::fs::write(self.folder.join("content"), content).unwrap();
        self.git(&["hash-object", "-w", "-t", kind, "content"]).await
    }

    async fn git(&self, args: &[&str]) -> String {
        git(&self.folder, args).await.unwrap()
    }
}
