//! Git mirrors compared with their origin: freshness, contents, and the origin's errors.

mod absence;
mod answer_first;
mod behind;
mod browse;
mod clients;
mod contents;
mod differential;
mod forge;
mod freshness;
mod long_requests;
mod mercurial;
mod origin_errors;
mod progress;
mod references;
mod relay;
mod stale;
mod stalls;

use std::path::Path;

use self::forge::Forge;
use crate::harness::{Answer, Checkout, Cluster, QUICK, Serve, Upstream, eventually, get, git};

const REPO: &str = "org/repo";

/// A cluster that has mirrored [`REPO`].
struct Mirrored {
    cluster: Cluster,
    forge: Forge,
    upstream: Upstream,
}

impl Mirrored {
    /// With three nodes, there is one that validates, another holder, and one without a copy.
    async fn start(nodes: usize, settings: &str) -> Self {
        let upstream = Upstream::start().await;
        upstream.create(REPO, &[("file", b"first")]).await;
        git(&upstream.bare(REPO), ["config", "uploadpack.allowFilter", "true"]).await.unwrap();
        let forge = Forge::start(&upstream).await;
        let cluster = Cluster::start(nodes, &format!("{QUICK}{settings}"), &["--git", &forge.template()]).await;
        clone(&cluster.nodes[0], &[]).await;
        let lab = Self { cluster, forge, upstream };
        lab.until_mirrored().await;
        lab
    }

    /// Runs git in the origin's repository.
    async fn at_origin(&self, args: &[&str]) -> String {
        git(&self.upstream.bare(REPO), args).await.unwrap()
    }

    /// Points `reference` at a new commit in the origin, and returns its id.
    async fn push(&self, reference: &str) -> String {
        let id = self.at_origin(&["commit-tree", "-p", "main", "-m", reference, "main^{tree}"]).await;
        self.at_origin(&["update-ref", reference, &id]).await;
        id
    }

    /// Points `reference` at a commit with these files, and returns their blobs.
    async fn push_files(&self, reference: &str, count: usize, bytes: u32) -> Vec<String> {
        let file = self.upstream.bare(REPO).join("content");
        let mut blobs = Vec::new();
        self.at_origin(&["read-tree", "main"]).await;
        for number in 0..count {
            std::fs::write(&file, noise(bytes)).unwrap();
            blobs.push(self.at_origin(&["hash-object", "-w", "content"]).await);
            self.at_origin(&["update-index", "--add", "--cacheinfo", &format!("100644,{},f{number}", blobs[number])])
                .await;
        }
        let id =
            self.at_origin(&["commit-tree", "-p", "main", "-m", "files", &self.at_origin(&["write-tree"]).await]).await;
        self.at_origin(&["update-ref", reference, &id]).await;
        blobs
    }

    /// Waits until the mirrors have all that clients were served.
    async fn until_mirrored(&self) {
        for node in self.cluster.running() {
            eventually("no fetch is pending", || async { pending_fetches(node).await == Some(0) }).await;
        }
        self.cluster.until_held(REPO, self.cluster.nodes.len().min(2)).await;
    }

    /// Waits until every node has noticed the end of an outage.
    async fn until_fresh(&self) {
        for node in self.cluster.running() {
            eventually("checks succeed", || async {
                listing(node, REPO).await.header("x-datad-validation") == "fresh"
            })
            .await;
        }
        self.until_mirrored().await;
    }

    fn origin_url(&self) -> String {
        self.upstream.git_template().replace("{key}", REPO)
    }

    async fn until_packs(&self, count: usize) {
        eventually("the origin has been asked", || async { self.upstream.packs(REPO) >= count }).await;
    }
}

async fn pending_fetches(node: &Serve) -> Option<u64> {
    node.status().await?["pending_fetches"].as_u64()
}

fn url(node: &Serve) -> String {
    format!("http://127.0.0.1:{}/{REPO}", node.http)
}

/// Returns the URL of a client that accepts stale listings.
fn stale_url(node: &Serve) -> String {
    format!("http://127.0.0.1:{}/-/stale/{REPO}", node.http)
}

async fn clone(node: &Serve, options: &[&str]) -> Checkout {
    Checkout::clone(node.http, &format!("/{REPO}"), options).await.unwrap()
}

async fn stale_clone(node: &Serve) -> Checkout {
    Checkout::clone(node.http, &format!("/-/stale/{REPO}"), &[]).await.unwrap()
}

async fn ls_remote(url: &str, protocol: u8) -> Result<String, String> {
    git(Path::new("/"), ["-c", &format!("protocol.version={protocol}"), "ls-remote", "--symref", url]).await
}

/// Requests a listing in protocol version 0, and accepts a stale one.
async fn listing(node: &Serve, key: &str) -> Answer {
    get(node.http, &format!("/-/stale/{key}/info/refs?service=git-upload-pack")).await.unwrap()
}

/// Returns `length` incompressible bytes.
fn noise(length: u32) -> Vec<u8> {
    crate::memory::noise(rand::random(), length as usize)
}
