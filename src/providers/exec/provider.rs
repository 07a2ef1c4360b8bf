//! Implements `Provider` for an external program.

use std::{io, path::Path, time::Duration};

use async_trait::async_trait;
use futures::{StreamExt, stream::BoxStream};
use http::{Request, Response, StatusCode};

use super::{
    config::{ExecConfig, ExecError},
    data::Data,
    program::{Exit, Program},
};
use crate::{
    fs::Durable,
    key::{Key, KeyError},
    provider::{
        Body, CLIENT, Capacity, Description, Lane, Provider, ProviderError, RemovalPolicy, ServeError, UpdateContext,
        UpdateError, UpdateReason,
    },
    providers::{
        AllowList,
        key_store::capacity_of,
        programs::{Bridge, listen},
        removal_policies::RemovalPolicies,
    },
};

/// The program's exit statuses, other than 0 for success.
mod status {
    /// From `has`: the key is not held.
    pub(super) const ABSENT: i32 = 1;
    /// The key may not be fetched, as 403 in HTTP.
    pub(super) const FORBIDDEN: i32 = 43;
    /// The origin has no such key, as 404 in HTTP.
    pub(super) const NOT_FOUND: i32 = 44;
    /// There is no such command: `EX_USAGE` of `sysexits.h`.
    pub(super) const UNKNOWN: i32 = 64;
    /// A later attempt may succeed: `EX_TEMPFAIL`.
    pub(super) const LATER: i32 = 75;
}

/// The backoff if the program prints no `retry-after`.
const LATER: Duration = Duration::from_secs(60);

/// A provider backed by an external program; see the [module](super).
///
/// ```no_run
/// use datad_gossip::providers::{Exec, ExecConfig};
///
/// let mut config = ExecConfig::new("./mirror.sh", "/var/lib/mirror");
/// config.data_url = "http://127.0.0.1:9000/".to_owned();
/// let exec = Exec::open(config)?;
/// # Ok::<(), datad_gossip::providers::ExecError>(())
/// ```
#[derive(Debug)]
pub struct Exec {
    program: Program,
    data: Data,
    key_depth: Option<usize>,
    allow: AllowList,
    durable: Durable,
    removal_policies: RemovalPolicies,
}

impl Exec {
    /// Validates the settings and creates the folder. Blocks.
    ///
    /// # Errors
    /// See [`ExecError`].
    pub fn open(config: ExecConfig) -> Result<Self, ExecError> {
        if config.key_depth == Some(0) {
            return Err(ExecError::KeyDepth);
        }
        let durable = Durable::default();
        let at = |error: io::Error| ExecError::Folder { folder: config.folder.clone(), error };
        durable.create_folder(&config.folder).map_err(at)?;
        let folder = durable.system().resolve(&config.folder).map_err(at)?;
        let data = Data::at(&config.data_url, &folder)?;
        if let Data::Folder(folder) = &data {
            durable.create_folder(folder).map_err(at)?;
        }
        let program = Program::new(&config, folder)?;
        let removal_policies = RemovalPolicies::default();
        Ok(Self { program, data, key_depth: config.key_depth, allow: config.allow, durable, removal_policies })
    }

    /// Sets what clients get of each held key after the program has reported that the origin lacks it. By default they get 404.
    #[must_use]
    pub fn with_removal_policy(self, policy: impl Fn(&Key) -> RemovalPolicy + Send + Sync + 'static) -> Self {
        Self { removal_policies: RemovalPolicies::new(policy), ..self }
    }

    /// Runs `update`, which copies from the URL `peer` if there is one.
    async fn run_update(&self, key: &Key, peer: Option<String>, context: &UpdateContext) -> Result<(), UpdateError> {
        let reason = match context.reason() {
            UpdateReason::Request => "request",
            UpdateReason::Repair => "repair",
            UpdateReason::Refresh => "refresh",
            UpdateReason::Rebalance => "rebalance",
        };
        let mut variables = vec![("DATAD_REASON", reason.to_owned())];
        variables.extend(peer.map(|url| ("DATAD_PEER_URL", url)));
        let exit = self.program.call("update", key, &variables, |_| context.note_work()).await?;
        outcome(&exit)?;
        match exit.value("changed") {
            Some("yes") => context.report_changed(true),
            Some("no") => context.report_changed(false),
            _ => {}
        }
        if let Data::Folder(folder) = &self.data {
            let path = folder.join(key.as_str());
            let top = folder.clone();
            self.durable.run(move |durable| sync(durable, &path, &top)).await?;
        }
        match self.has(key).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(UpdateError::Failed("`update` succeeded, but `has` reports the key as absent".into())),
            Err(error) => Err(UpdateError::Failed(error.to_string())),
        }
    }
}

/// Interprets the exit status of `update`.
fn outcome(exit: &Exit) -> Result<(), UpdateError> {
    match exit.status {
        Some(0) => Ok(()),
        Some(status::NOT_FOUND) => Err(UpdateError::NotFound),
        Some(status::FORBIDDEN) => Err(UpdateError::Forbidden(exit.reason())),
        Some(status::LATER) => {
            let after = exit.value("retry-after").and_then(|seconds| seconds.parse().ok()).map(Duration::from_secs);
            Err(UpdateError::Later { reason: exit.reason(), after: after.unwrap_or(LATER) })
        }
        _ => Err(UpdateError::Failed(exit.reason())),
    }
}

/// Interprets the exit status of `has`.
fn is_held(exit: &Exit) -> Result<bool, ProviderError> {
    match exit.status {
        Some(0) => Ok(true),
        Some(status::ABSENT) => Ok(false),
        _ => Err(ProviderError::new(format!("`has` failed: {}", exit.reason()))),
    }
}

/// Syncs `path` and its parent folders up to `top`.
fn sync(durable: &Durable, path: &Path, top: &Path) -> io::Result<()> {
    match durable.sync_tree(path) {
        // The program may keep its keys under other names.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => durable.sync(path)?,
        other => other?,
    }
    path.ancestors().skip(1).take_while(|folder| folder.starts_with(top)).try_for_each(|folder| durable.sync(folder))
}

#[async_trait]
impl Provider for Exec {
    fn key_of(&self, path: &str) -> Result<Key, KeyError> {
        let Some(depth) = self.key_depth else { return Key::from_path(path) };
        // Clients such as hg keep the trailing slash of a repository's URL.
        let whole = Key::from_path(path.strip_suffix('/').unwrap_or(path))?;
        Key::new(whole.components().take(depth).collect::<Vec<_>>().join("/"))
    }

    fn kind(&self) -> Option<String> {
        Some(self.key_depth.map_or_else(|| "exec".to_owned(), |depth| format!("exec to depth {depth}")))
    }

    fn may_fetch(&self, key: &Key) -> Result<(), String> {
        self.allow.check(key).map_err(|error| error.to_string())
    }

    fn may_fetch_some(&self, pattern: &Key) -> Result<(), String> {
        self.allow.check_pattern(pattern)
    }

    async fn has(&self, key: &Key) -> Result<bool, ProviderError> {
        is_held(&self.program.short_call("has", key).await?)
    }

    fn keys(&self) -> BoxStream<'_, Result<Key, ProviderError>> {
        self.program.keys().boxed()
    }

    fn removal_policy(&self, key: &Key) -> RemovalPolicy {
        self.removal_policies.of(key)
    }

    fn lane(&self, _key: &Key) -> Lane {
        Lane::Process
    }

    async fn update(&self, key: &Key, context: UpdateContext) -> Result<(), UpdateError> {
        self.allow.check(key)?;
        if context.peers().is_empty() {
            return self.run_update(key, None, &context).await;
        }
        let mut reasons = Vec::new();
        for peer in context.peers() {
            let bridge = Bridge::new(listen().await?, &context, peer, key);
            let copied = tokio::select! {
                copied = self.run_update(key, Some(bridge.secret_url()), &context) => copied,
                never = bridge.run() => match never {},
            };
            match copied {
                Ok(()) => return Ok(()),
                Err(error) => reasons.push(format!("{peer}: {error}")),
            }
        }
        Err(UpdateError::Unavailable(format!("cannot copy from any peer: {}", reasons.join("; "))))
    }

    async fn remove(&self, key: &Key) -> Result<(), ProviderError> {
        let exit = self.program.short_call("remove", key).await?;
        if exit.status == Some(0) {
            return Ok(());
        }
        Err(ProviderError::new(format!("`remove` failed: {}", exit.reason())))
    }

    async fn serve(&self, key: &Key, request: Request<Body>) -> Result<Response<Body>, ServeError> {
        let client = request.headers().get(CLIENT).cloned();
        let response = self.data.respond(request).await?;
        if response.status() != StatusCode::NOT_FOUND {
            return Ok(response);
        }
        // Either the file or the whole key is missing.
        let exit = self.program.short_call_for(client, "has", key).await?;
        let is_held = is_held(&exit).map_err(|error| ServeError::Failed(error.0))?;
        if is_held { Ok(response) } else { Err(ServeError::NotHeld) }
    }

    async fn describe(&self, key: &Key) -> Result<Description, ProviderError> {
        let exit = self.program.short_call("describe", key).await?;
        match exit.status {
            Some(0) => Ok(Description {
                version: exit.value("version").map(str::to_owned),
                bytes: exit.value("bytes").and_then(|bytes| bytes.parse().ok()),
                updated_ms: None,
            }),
            Some(status::UNKNOWN) => Ok(Description::default()),
            _ => Err(ProviderError::new(format!("`describe` failed: {}", exit.reason()))),
        }
    }

    /// Reports the file system of the data folder, or else of the working directory.
    async fn capacity(&self) -> Result<Option<Capacity>, ProviderError> {
        match &self.data {
            Data::Folder(folder) => Ok(Some(capacity_of(&self.durable, folder).await?)),
            Data::Server { .. } => Ok(None),
        }
    }
}
