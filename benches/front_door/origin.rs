//! A web origin, and nginx as a cache in front of it.

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use tempfile::TempDir;

use crate::{
    Options,
    cluster::Cluster,
    process::Process,
    rivals::{nginx, tls},
};

/// Returns the path of a generated 4 KiB file. Each has a different content.
pub(crate) fn small_file(number: usize) -> String {
    format!("small/{number:09}")
}

/// Serves each [`small_file`], and the files in [`Origin::root`].
pub(crate) struct Origin {
    _process: Process,
    address: SocketAddr,
    folder: TempDir,
}

impl Origin {
    pub(crate) fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let (root, padding) = (folder.path().join("source"), "x".repeat(2_040));
        fs::create_dir(&root).unwrap();
        let (process, [address]) = nginx(folder.path(), "origin", |[address]| {
            format!(
                "server {{ listen {address}; root {root:?}; expires 1y;\n\
                 location /small/ {{ set $pad {padding}; add_header ETag '\"$uri\"'; return 200 $uri$pad$pad; }} }}\n"
            )
        });
        Self { _process: process, address, folder }
    }

    /// Returns a temporary folder for the other servers.
    pub(crate) fn folder(&self) -> &Path {
        self.folder.path()
    }

    pub(crate) fn root(&self) -> PathBuf {
        self.folder().join("source")
    }

    /// Starts a cluster that caches this origin.
    pub(crate) fn cluster(&self, options: &Options, variables: &[(&str, &str)]) -> Cluster {
        Cluster::start_with(self.folder(), ["--files", &format!("http://{}", self.address)], options, variables)
    }

    /// Starts an nginx that caches this origin. Its first port is plain, and the others use TLS.
    pub(crate) fn proxy_cache(&self) -> (Process, [SocketAddr; 4]) {
        self.proxy_cache_with("ssl_verify_client on;")
    }

    /// Like [`Origin::proxy_cache`], with these directives in place of the demand for client certificates.
    pub(crate) fn proxy_cache_with(&self, directives: &str) -> (Process, [SocketAddr; 4]) {
        nginx::<4>(self.folder(), "cache", |[plain, secure @ ..]| {
            let (origin, tls) = (self.address, tls(self.folder(), secure));
            format!(
                "proxy_cache_path files levels=2 keys_zone=files:16m inactive=1d use_temp_path=off;\n\
                 upstream origin {{ server {origin}; keepalive 32; }}\n\
                 server {{ listen {plain}; {tls} {directives}\n\
                 location / {{ proxy_pass http://origin; proxy_http_version 1.1; proxy_set_header Connection '';\n\
                 proxy_cache files; proxy_cache_lock on; }} }}\n"
            )
        })
    }
}
