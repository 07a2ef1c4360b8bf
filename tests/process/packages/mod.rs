//! Web origins and package mirrors.

mod answers;
mod cold;
mod commands;
mod conda;
mod control;
mod digests;
mod error_pages;
mod gated;
mod hub;
mod images;
mod installs;
mod models;
mod offline;
mod pointers;
mod protocols;
mod quirks;
mod registry;
mod settings;
mod web;

use http::Request;
use http_body_util::Empty;

use super::{
    harness::{self, Answer, QUICK},
    origins::mock,
};

/// Returns [`QUICK`] without its refresh policy, which turns off expiry.
fn config() -> String {
    QUICK.lines().filter(|line| !line.starts_with("refresh")).flat_map(|line| [line, "\n"]).collect()
}

async fn request(port: u16, method: &str, path: &str, headers: &[(&str, &str)]) -> Answer {
    let request = Request::builder().method(method).uri(path);
    let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    harness::send(port, request.body(Empty::new()).unwrap()).await.unwrap()
}

async fn get(port: u16, path: &str) -> Answer {
    request(port, "GET", path, &[]).await
}
