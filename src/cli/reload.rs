//! Reloads the settings on SIGHUP or `POST /-/reload`.
//!
//! Files are read again; flags and variables keep their values. All settings are validated before any is applied, and
//! only the first row of [`RELOADABLE`] can fail, so a failed reload changes no setting. The files that grant rights apply
//! even then, because a revocation must not depend on the other files.

use std::{
    collections::BTreeSet,
    fs,
    path::Path,
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};

use async_trait::async_trait;
use datad_gossip::{
    Client,
    gateway::{AccessLog, Control, Gateway},
    internal::api::Reloaded,
    providers::AllowList,
};
use sha2::{Digest, Sha256};
use tokio::sync::Notify;
use tracing::{error, info};

use super::{
    admin,
    exposure::Exposure,
    failure::Failure,
    gateway_secrets::GatewaySecrets,
    log::LogFilter,
    provider::Upstream,
    settings::{Settings, Sources},
    setup::{Plan, Secrets},
};

/// The reloadable settings, and how to apply them. All others need a restart.
const RELOADABLE: [(&[&str], Apply); 8] = [
    (&["cluster_key", "cluster_key_file", "tls_ca", "tls_cert", "tls_key"], |running, plan, _| {
        Ok(running.node.change_credentials(&plan.credentials)?)
    }),
    (&["drop_deleted", "refresh", "repair_bytes_per_second", "origin_limits"], |running, plan, _| {
        Ok(running.node.change_settings(&plan.config)?)
    }),
    (&["allow"], |running, plan, _| {
        running.allow.replace(plan.allow.patterns());
        Ok(())
    }),
    (&["origin_credentials"], |running, plan, _| {
        running.upstream.take_credentials(&plan.upstream);
        Ok(())
    }),
    (&["git_stale"], |running, plan, _| {
        running.upstream.take_stale_policy(&plan.upstream);
        Ok(())
    }),
    (&["log"], |running, plan, _| running.log.follow(plan.log.as_deref()).map_err(anyhow::Error::msg)),
    (&["client_bytes_per_second", "client_new_keys", "client_requests", "requests_max"], |running, plan, _| {
        running.limit_requests(plan);
        Ok(())
    }),
    (&["admin_token_file", "host_names", "webhook_secret_file"], |running, plan, secrets| {
        running.configure_access(plan, secrets);
        Ok(())
    }),
];

type Apply = fn(&Running, &Plan, &Secrets) -> anyhow::Result<()>;

/// Returns whether a change to this setting applies without a restart.
pub(super) fn is_reloadable(name: &str) -> bool {
    RELOADABLE.iter().any(|(names, _)| names.contains(&name))
}

/// Settings that name a file. They count as changed when its content changes.
const FILES: [&str; 7] = [
    "admin_token_file",
    "cluster_key_file",
    "origin_credentials",
    "tls_ca",
    "tls_cert",
    "tls_key",
    "webhook_secret_file",
];

/// The parts of a running node that can be changed.
pub(super) struct Running {
    pub(super) gateway: Gateway,
    pub(super) secrets: GatewaySecrets,
    /// The exposure at startup, because a new `--auth` or `--http` needs a restart.
    pub(super) exposure: Exposure,
    pub(super) node: Client,
    pub(super) allow: AllowList,
    pub(super) upstream: Upstream,
    pub(super) log: LogFilter,
    pub(super) access_log: Option<AccessLog>,
    /// Host names implied by the node's addresses.
    pub(super) names: Vec<String>,
}

impl Running {
    fn limit_requests(&self, plan: &Plan) {
        self.gateway.limit_requests(plan.requests_max);
        self.gateway.limit_clients(plan.client_requests, plan.client_new_keys);
        self.gateway.limit_client_bytes(plan.client_bytes_per_second);
    }

    /// Gives the gateway its secrets and names.
    fn configure_access(&self, plan: &Plan, secrets: &Secrets) {
        let names = self.names.iter().chain(&plan.host_names).cloned();
        self.secrets.configure(plan, secrets, names.collect());
    }

    /// Validates settings that are to replace those of this node.
    fn plan(&self, settings: Settings) -> Result<Plan, Failure> {
        let plan = Plan::of(settings)?;
        self.exposure.check(&plan.origin, &plan.upstream)?;
        Ok(plan)
    }

    /// Reads the files that grant rights. Each logs its own problems.
    fn reload_rights(&self) {
        self.secrets.reload();
        let _ = self.gateway.reload_rights();
    }
}

pub(super) struct Reloader {
    sources: Sources,
    log: LogFilter,
    running: OnceLock<Running>,
    snapshots: Mutex<Snapshots>,
}

/// The settings at startup and after the last reload.
struct Snapshots {
    started: toml::Table,
    applied: toml::Table,
}

impl Reloader {
    pub(super) fn new(sources: Sources, started: toml::Table, log: LogFilter) -> Arc<Self> {
        let snapshots = Mutex::new(Snapshots { applied: started.clone(), started });
        Arc::new(Self { sources, log, running: OnceLock::new(), snapshots })
    }

    /// Applies the initial secrets and limits, and enables reloading.
    pub(super) fn begin(&self, running: Running, plan: &Plan, secrets: &Secrets) {
        running.configure_access(plan, secrets);
        running.limit_requests(plan);
        let _ = self.running.set(running);
    }

    /// Reloads on every signal.
    pub(super) async fn reload_on(&self, signals: Arc<Notify>) {
        loop {
            signals.notified().await;
            let _ = self.reload().await;
        }
    }

    /// Applies changes of the admin token and the webhook secret.
    pub(super) async fn follow_secrets(&self) {
        if let Some(running) = self.running.get() {
            running.secrets.follow().await;
        }
    }

    /// Applies the origins' credentials whenever their file has changed, and then stayed the same for one interval.
    pub(super) async fn follow_credentials(&self) {
        const INTERVAL: Duration = Duration::from_secs(2);
        let Ok(options) = self.sources.read().map(|settings| settings.own.provider) else { return };
        let (Some(path), Some(running)) = (options.credentials_file(), self.running.get()) else { return };
        let mut seen = fs::read(path).ok();
        let mut applied = seen.clone();
        loop {
            tokio::time::sleep(INTERVAL).await;
            if std::mem::replace(&mut seen, fs::read(path).ok()) != seen || seen == applied {
                continue;
            }
            applied.clone_from(&seen);
            // Unlike a reload, this leaves other changes to the settings for later.
            let error = match self.sources.read().and_then(|settings| running.plan(settings)) {
                Ok(plan) => {
                    running.upstream.take_credentials(&plan.upstream);
                    info!(?path, "reloaded the credentials for origins");
                    continue;
                }
                Err(Failure::Usage(wrong)) => wrong,
                Err(Failure::Failed(error)) => format!("{error:#}"),
            };
            error!(error, "cannot reload the credentials for origins; keeping the previous ones");
        }
    }

    fn apply(&self) -> Result<Reloaded, Failure> {
        let mut snapshots = self.snapshots.lock().expect("no panic under this lock");
        let settings = self.sources.read()?;
        let table = table(&settings)?;
        let plan = match self.running.get() {
            Some(running) => running.plan(settings)?,
            None => Plan::of(settings)?,
        };
        let secrets = plan.secrets()?;
        let differing_from = |before: &toml::Table| -> BTreeSet<String> { differing(before, &table).collect() };
        let mut applied = Vec::new();
        let mut need_restart = differing_from(&snapshots.started);
        need_restart.retain(|name| !is_reloadable(name));
        let changed = differing_from(&snapshots.applied);
        for (names, apply) in RELOADABLE {
            let modified = names.iter().filter(|name| changed.contains(**name)).map(|name| (*name).to_owned());
            let before = applied.len();
            applied.extend(modified);
            if applied.len() > before
                && let Some(running) = self.running.get()
            {
                apply(running, &plan, &secrets)?;
            }
        }
        applied.sort_unstable();
        snapshots.applied = table;
        Ok(Reloaded { applied, need_restart: need_restart.into_iter().collect() })
    }
}

#[async_trait]
impl Control for Reloader {
    async fn reload(&self) -> Result<Reloaded, String> {
        self.running.get().and_then(|running| running.access_log.as_ref()).inspect(|log| log.reopen());
        let applied = self.apply();
        if let Some(running) = self.running.get() {
            running.reload_rights();
        }
        match applied {
            Ok(reloaded) => {
                info!(applied = ?reloaded.applied, need_restart = ?reloaded.need_restart, "reloaded the settings");
                Ok(reloaded)
            }
            Err(Failure::Usage(wrong)) => Err(wrong),
            Err(Failure::Failed(error)) => Err(format!("{error:#}")),
        }
        .inspect_err(|wrong| error!(wrong, "cannot reload the settings; none was changed"))
    }

    fn log(&self, filter: &str, lasts: Option<Duration>) -> Result<(), String> {
        self.log.replace(filter, lasts)?;
        info!(filter, ?lasts, "changed the log filter");
        Ok(())
    }
}

/// Returns a snapshot for detecting changes: all settings, with digests of the files they name. It contains secrets.
pub(super) fn table(settings: &Settings) -> Result<toml::Table, Failure> {
    let mut table = toml::Table::try_from(&settings.node).map_err(anyhow::Error::from)?;
    table.extend(toml::Table::try_from(&settings.own).map_err(anyhow::Error::from)?);
    if let Some(data) = &settings.own.data {
        let own = admin::token_file(data, settings.own.admin_token_file.as_deref())?;
        table.insert(FILES[0].to_owned(), own.display().to_string().into());
    }
    for name in FILES {
        if let Some(path) = table.get(name).and_then(|path| path.as_str()) {
            let content = fs::read(Path::new(path)).unwrap_or_default();
            let seen = format!("{path} {}", hex::encode(Sha256::digest(content)));
            table.insert(name.to_owned(), seen.into());
        }
    }
    Ok(table)
}

/// Lists the settings that differ.
fn differing<'a>(one: &'a toml::Table, other: &'a toml::Table) -> impl Iterator<Item = String> + 'a {
    let names: BTreeSet<&String> = one.keys().chain(other.keys()).collect();
    names.into_iter().filter(|name| one.get(*name) != other.get(*name)).cloned()
}
