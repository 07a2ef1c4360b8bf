//! The gateway of a real node: authentication, redaction, revocation, webhooks and shutdown.

mod check_as;
pub(crate) mod jwt;
mod redaction;
mod revocation;
mod webhooks;

use std::{fs, os::unix::fs::PermissionsExt};

use bytes::Bytes;
use http::Request;
use http_body_util::Empty;

use crate::harness::{Serve, send};

/// A temporary folder for the files that a node's options name.
struct Folder(tempfile::TempDir);

impl Folder {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    /// Writes a private file, and returns its path.
    fn write(&self, name: &str, content: &str) -> String {
        let path = self.0.path().join(name);
        fs::write(&path, content).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        path.display().to_string()
    }
}

fn authorized(path: &str, token: &str) -> Request<Empty<Bytes>> {
    let request = Request::get(path).header("host", "localhost").header("authorization", format!("Bearer {token}"));
    request.body(Empty::new()).unwrap()
}

async fn status(node: &Serve, path: &str, token: &str) -> u16 {
    send(node.http, authorized(path, token)).await.unwrap().status.as_u16()
}
