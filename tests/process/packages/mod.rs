//! Web origins and package mirrors.

mod answers;
mod cold;
mod commands;

mod conda;
mod control;
mod denials;
mod digests;
mod large_indexes;
mod lock_files;

mod hub;
mod images;
mod installs;
mod models;
mod offline;

mod presets;
mod protocols;

mod registry;
mod settings;

mod web;

use bytes::Bytes;
use http::Request;
use http_body_util::Full;

use super::{
    harness::{self, Answer, QUICK},
    origins::mock,
};

/// Returns [`QUICK`] without its refresh policy, which turns off expiry.
fn config() -> String {
    QUICK.lines().filter(|line| !line.starts_with("refresh")).flat_map(|line| [line, "\n"]).collect()
}

/// Where a request enters: the port of a process, or a node in this one.
trait Entry: Copy {
    async fn send(self, request: Request<Full<Bytes>>) -> Answer;
}

impl Entry for u16 {
    async fn send(self, request: Request<Full<Bytes>>) -> Answer {
        harness::send(self, request).await.unwrap()
    }
}

async fn request(node: impl Entry, method: &str, path: &str, headers: &[(&str, &str)]) -> Answer {
    let request = Request::builder().method(method).uri(path);
    let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    node.send(request.body(Full::default()).unwrap()).await
}

async fn get(node: impl Entry, path: &str) -> Answer {
    request(node, "GET", path, &[]).await
}
