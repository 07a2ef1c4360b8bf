//! A container registry and a model hub in one, whose storage has signed links, ranges and scripted faults.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use axum::{body::Body, response::Response};
use bytes::Bytes;
use futures::{StreamExt, stream};
use serde_json::{Value, json};

use super::{
    config, get,
    harness::Cluster,
    mock::{Mock, Received, response},
    registry::sha256,
};

pub(super) const MIB: usize = 1 << 20;

#[derive(Default)]
pub(super) struct State {
    /// Manifests and blobs by their paths.
    pub(super) images: BTreeMap<String, Bytes>,
    commits: Vec<BTreeMap<String, Bytes>>,
    storage: BTreeMap<String, Bytes>,
    pub(super) is_down: bool,
    pub(super) fails_blobs: bool,
    pub(super) limits_gets: bool,
    /// The next block or small file with this offset has a flipped bit there.
    pub(super) flip: Option<usize>,
    /// The statuses of the next responses to distinct ranges.
    pub(super) range_faults: BTreeMap<usize, u16>,
    /// The bytes that storage has sent. A request for all of a split file only reads its headers, and does not count.
    pub(super) sent: usize,
}

pub(super) struct Hub {
    pub(super) mock: Mock,
    state: Arc<Mutex<State>>,
}

pub(super) fn content(seed: usize, bytes: usize) -> Bytes {
    format!("{seed:7}").repeat(bytes / 7 + 1)[..bytes].to_owned().into()
}

pub(super) fn blob_path(repository: &str, content: &Bytes) -> String {
    format!("/v2/{repository}/blobs/sha256:{}", sha256(content))
}

impl Hub {
    pub(super) async fn start() -> Self {
        let state = Arc::<Mutex<State>>::default();
        let shared = state.clone();
        Self { state, mock: Mock::start(None, move |request| shared.lock().unwrap().respond(request)).await }
    }

    /// Starts nodes that split files from 2 MiB on.
    pub(super) async fn cluster(&self, nodes: usize, options: &[&str]) -> Cluster {
        let mirrors = format!("oci={0},hf={0}", self.mock.url);
        let own = ["--mirror", &mirrors, "--block-threshold-bytes", "2MiB", "--block-bytes", "1MiB"];
        Cluster::start(nodes, &config(), &[&own, options].concat()).await
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Tags an image as `latest`, and returns its digest.
    pub(super) fn push(&self, repository: &str, layers: &[&Bytes]) -> String {
        self.state().images.extend(layers.iter().map(|layer| (blob_path(repository, layer), (*layer).clone())));
        let layers =
            Vec::from_iter(layers.iter().map(|layer| json!({ "digest": format!("sha256:{}", sha256(layer)) })));
        self.tag(repository, &json!({ "schemaVersion": 2, "layers": layers }))
    }

    /// Tags an index with one layer for each architecture, and returns the digests of its images.
    pub(super) fn push_index<const N: usize>(&self, repository: &str, layers: [(&str, &Bytes); N]) -> [String; N] {
        let layers = layers.map(|(name, layer)| (name, [layer]));
        self.push_index_of_layers(repository, layers.each_ref().map(|(name, layers)| (*name, &layers[..])))
    }

    pub(super) fn push_index_of_layers<const N: usize>(
        &self,
        repository: &str,
        layers: [(&str, &[&Bytes]); N],
    ) -> [String; N] {
        let images = layers.map(|(name, layers)| json!({ "digest": self.push(repository, layers), "platform": { "os": "linux", "architecture": name } }));
        self.tag(repository, &json!({ "schemaVersion": 2, "manifests": images[..] }));
        images.map(|image| image["digest"].as_str().unwrap().to_owned())
    }

    fn tag(&self, repository: &str, manifest: &Value) -> String {
        let digest = format!("sha256:{}", sha256(manifest.to_string()));
        self.state().images.extend(
            [&digest, "latest"].map(|name| (format!("/v2/{repository}/manifests/{name}"), manifest.to_string().into())),
        );
        digest
    }

    /// Makes these files the branch `main` of the model `a/b`, and returns the commit.
    pub(super) fn commit(&self, files: &[(&str, &Bytes)]) -> String {
        let commits = &mut self.state().commits;
        commits.push(files.iter().map(|(name, content)| (name.to_string(), (*content).clone())).collect());
        format!("{:040}", commits.len())
    }
}

/// Downloads and verifies an image, and returns its digest.
pub(super) async fn pull(node: impl super::Entry, repository: &str, reference: &str) -> String {
    let manifest = get(node, &format!("/v2/{repository}/manifests/{reference}")).await;
    assert_eq!(manifest.status, 200, "{manifest:?}");
    for layer in serde_json::from_slice::<Value>(&manifest.body).unwrap()["layers"].as_array().unwrap() {
        let blob = get(node, &format!("/v2/{repository}/blobs/{}", layer["digest"].as_str().unwrap())).await;
        assert_eq!(format!("sha256:{}", sha256(&blob.body)), layer["digest"], "{:.300}", blob.text());
    }
    manifest.header("docker-content-digest").to_owned()
}

impl State {
    fn respond(&mut self, request: &Received) -> Option<Response> {
        let path = request.path();
        let (revision, section, file) = match Vec::from_iter(path.split('/'))[1..] {
            _ if self.is_down || self.fails_blobs && path.contains("/blobs/") => return Some(response(500, &[], "")),
            _ if self.limits_gets && request.head.method == "GET" => return Some(response(429, &[], "")),
            _ if path.contains("/former/") => {
                return Some(response(307, &[("location", &path.replace("/former/", "/a/b/"))], ""));
            }
            ["storage", hex] => return Some(self.download(request, &self.storage[hex].clone())),
            ["v2", .., "blobs", _] => return Some(self.redirect(self.images.get(path)?.clone(), "")),
            ["v2", ..] => {
                let manifest = self.images.get(path)?.clone();
                return Some(response(
                    200,
                    &[("docker-content-digest", &format!("sha256:{}", sha256(&manifest)))],
                    manifest,
                ));
            }
            ["a", "b", "resolve", revision, file] => (revision, "resolve", file),
            ["api", "models", "a", "b", section, revision] => (revision, section, ""),
            _ => return None,
        };
        let number = revision.parse().unwrap_or(self.commits.len());
        let (commit, files) = (format!("{number:040}"), self.commits.get(number - 1)?.clone());
        let entry = |(name, content): (&String, &Bytes)| {
            let lfs = json!({ "oid": sha256(content), "size": content.len(), "pointerSize": 1 });
            json!({ "type": "file", "path": name, "rfilename": name, "size": content.len(), "oid": commit, "lfs": lfs })
        };
        let listed = || Value::from_iter(files.iter().map(entry));
        Some(match (section, files.get(file)) {
            (_, Some(content)) => self.redirect(content.clone(), &commit),
            ("resolve", None) => response(404, &[("x-error-code", "EntryNotFound"), ("x-repo-commit", &commit)], ""),
            ("revision", _) => response(200, &[], json!({ "sha": commit, "siblings": listed() }).to_string()),
            _ => response(200, &[], listed().to_string()),
        })
    }

    fn redirect(&mut self, content: Bytes, commit: &str) -> Response {
        let (hex, size) = (sha256(&content), content.len().to_string());
        let (location, tag) = (format!("/storage/{hex}?signed"), format!("\"{hex}\""));
        self.storage.insert(hex, content);
        response(
            302,
            &[("location", &location), ("x-repo-commit", commit), ("x-linked-etag", &tag), ("x-linked-size", &size)],
            "",
        )
    }

    fn download(&mut self, request: &Received, content: &Bytes) -> Response {
        let bounds = request.header("range").strip_prefix("bytes=").and_then(|range| range.split_once('-'));
        let range = bounds
            .map(|(first, last)| first.parse().unwrap()..last.parse().map_or(content.len(), |last: usize| last + 1));
        let (status, range) = match range.map(|range| (self.range_faults.remove(&range.start), range)) {
            None | Some((Some(200), _)) => (200, 0..content.len()),
            Some((status, range)) => (status.unwrap_or(206), range),
        };
        let mut bytes = content[range.clone()].to_vec();
        if request.head.method == "GET" && bytes.len() < 2 * MIB {
            self.sent += bytes.len();
            self.flip.take_if(|at| range.contains(at)).into_iter().for_each(|at| bytes[at - range.start] ^= 1);
        }
        // The tag is unquoted, and differs between responses.
        let (tag, length, served) = (
            self.sent.to_string(),
            bytes.len().to_string(),
            format!("bytes {}-{}/{}", range.start, range.end - 1, content.len()),
        );
        // The pause makes a node stream the start before it can verify it.
        let end = bytes.split_off(bytes.len() - 1);
        let body = stream::iter([(0, bytes), (50, end)]).then(|(millis, chunk)| async move {
            tokio::time::sleep(Duration::from_millis(millis)).await;
            Ok::<_, Infallible>(chunk)
        });
        let headers =
            [("etag", &*tag), ("accept-ranges", "bytes"), ("content-length", &length), ("content-range", &served)];
        response(status, &headers, Body::from_stream(body))
    }
}
