//! Restores the lock, the admin token and the admin socket if the data folder is emptied under a running node.

use std::{fs::File, path::PathBuf, time::Duration};

use datad_gossip::gateway::Gateway;
use tokio::{net::UnixListener, task::JoinSet};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::cli::{admin, secret, setup::lock};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The files that this process keeps in its data folder.
pub(super) struct DataFolder {
    path: PathBuf,
    /// The lock on the restored folder.
    lock: Option<File>,
    /// The last content of the token file, unless the token is configured elsewhere.
    token: Option<String>,
}

impl DataFolder {
    /// Serves the admin socket until `stop`. The result holds the folder's lock if that was restored.
    pub(super) async fn serve(path: PathBuf, gateway: Gateway, socket: UnixListener, stop: CancellationToken) -> Self {
        let mut folder = Self { path, lock: None, token: None };
        let mut servers = JoinSet::new();
        let mut socket = Some(socket);
        while !stop.is_cancelled() {
            if let Some(socket) = socket {
                servers.spawn(gateway.clone().serve_unix(socket, stop.clone().cancelled_owned()));
            }
            let check = tokio::task::spawn_blocking(move || {
                let restored = folder.restore().inspect_err(|error| warn!("cannot restore the data folder: {error:#}"));
                (folder, restored.ok().flatten())
            });
            (folder, socket) = check.await.expect("the check does not panic");
            if socket.is_none() {
                stop.run_until_cancelled(tokio::time::sleep(CHECK_INTERVAL)).await;
            }
        }
        servers.join_all().await;
        folder
    }

    /// Recreates missing files, and returns the new socket if there is one. Blocks.
    fn restore(&mut self) -> anyhow::Result<Option<UnixListener>> {
        if !self.path.join("lock").try_exists()? {
            self.lock = Some(lock(&self.path)?);
        }
        let file = self.path.join(admin::TOKEN);
        match &self.token {
            // Deleting only the token is a way to rotate it.
            Some(token) if self.lock.is_some() && !file.try_exists()? => secret::create(&file, token)?,
            _ => self.token = secret::read(&file).ok().or(self.token.take()),
        }
        let is_missing = !self.path.join(admin::SOCKET).try_exists()?;
        is_missing.then(|| admin::listen(&self.path)).transpose()
    }
}
