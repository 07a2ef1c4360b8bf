//! Keeps the admin token and the webhook secret of a running gateway in step with their files.
//!
//! This is independent of a reload of the settings, which an error in any other file would stop.

use std::{
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use datad_gossip::{
    gateway::Gateway,
    internal::syntax::{lines, read_text},
};
use tracing::{info, warn};

use super::{
    admin, secret,
    setup::{Plan, Secrets},
};

/// How often the files are polled. A change applies only once it has lasted for one interval, so a half-written file is ignored.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct GatewaySecrets {
    gateway: Gateway,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    admin_token: Option<SecretFile>,
    webhook: Option<SecretFile>,
    host_names: Vec<String>,
    problems: Vec<String>,
}

struct SecretFile {
    path: PathBuf,
    /// `None`: the file grants nothing.
    secret: Option<String>,
}

impl GatewaySecrets {
    pub(super) fn new(gateway: Gateway) -> Self {
        Self { gateway, state: Mutex::default() }
    }

    /// Applies the files and the secrets of valid settings.
    pub(super) fn configure(&self, plan: &Plan, secrets: &Secrets, host_names: Vec<String>) {
        let path = plan.admin_token_file.clone().unwrap_or_else(|| plan.data.join(admin::TOKEN));
        let mut state = self.state();
        *state = State {
            admin_token: Some(SecretFile { path, secret: Some(secrets.admin_token.clone()) }),
            webhook: plan.webhook_secret_file.clone().map(|path| SecretFile { path, secret: secrets.webhook.clone() }),
            host_names,
            problems: Vec::new(),
        };
        self.apply(&state);
    }

    /// Reads the files now. Blocks.
    pub(super) fn reload(&self) {
        let mut state = self.state();
        let before = state.secrets();
        let admin_token = state.admin_token.as_mut().and_then(|file| file.reload(secret::read_token).err());
        let webhook = state.webhook.as_mut().and_then(|file| file.reload(secret::read).err());
        let problems = Vec::from_iter(admin_token.into_iter().chain(webhook).map(|error| format!("{error:#}")));
        if state.secrets() == before && problems == state.problems {
            return;
        }
        if problems.is_empty() {
            info!("reloaded the admin token and the webhook secret");
        }
        for error in &problems {
            warn!(error, "a secret file cannot be used, and grants nothing new");
        }
        state.problems = problems;
        self.apply(&state);
    }

    /// Reloads the files after each change, and while one is unusable. Never returns.
    pub(super) async fn follow(&self) {
        let mut seen = self.state().fingerprints();
        let mut applied = seen;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let now = self.state().fingerprints();
            let is_due = applied != now || !self.state().problems.is_empty();
            if is_due && now == seen {
                self.reload();
                applied = now;
            }
            seen = now;
        }
    }

    fn apply(&self, state: &State) {
        let [admin_token, webhook] = state.secrets();
        // No request matches an empty token.
        self.gateway.replace_access(&admin_token.unwrap_or_default(), webhook.as_deref(), state.host_names.clone());
        self.gateway.report_unusable_secrets(state.problems.clone());
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic under this lock")
    }
}

impl State {
    fn secrets(&self) -> [Option<String>; 2] {
        [&self.admin_token, &self.webhook].map(|file| file.as_ref()?.secret.clone())
    }

    /// Returns the inode number and the ctime of each file.
    fn fingerprints(&self) -> [Option<(u64, i64, i64)>; 2] {
        [&self.admin_token, &self.webhook].map(|file| {
            let metadata = file.as_ref()?.path.metadata().ok()?;
            Some((metadata.ino(), metadata.ctime(), metadata.ctime_nsec()))
        })
    }
}

impl SecretFile {
    /// Reads the secret from the file. After an error, the previous secret stays valid only if a line of the file still has it.
    fn reload(&mut self, read: fn(&Path) -> anyhow::Result<String>) -> anyhow::Result<()> {
        // A pipe can be read only once.
        if self.path.exists() && !self.path.is_file() && !self.path.is_dir() {
            return Ok(());
        }
        match read(&self.path) {
            Ok(secret) => {
                self.secret = Some(secret);
                Ok(())
            }
            Err(error) => {
                let text = read_text(&self.path).unwrap_or_default();
                self.secret.take_if(|secret| !lines(&text).any(|line| line.value() == *secret));
                Err(error)
            }
        }
    }
}
